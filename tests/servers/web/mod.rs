//! Adds web servers and an HTTP client to the test support of `tests/cluster` and `tests/fpm`.

pub mod facts;
pub mod http;
pub mod server;

use server::{Kind, WebServer};
use support::fpm::client::Client;
use support::fpm::master::Plan;
use support::fpm::ready;

/// Starts a server of this kind for each plan and waits until each host is ready and sees all.
pub fn start_all(kind: Kind, plans: &[Plan]) -> Vec<WebServer> {
    let servers: Vec<WebServer> = plans.iter().map(|plan| WebServer::start(kind, plan)).collect();
    ready(&clients(&servers), plans.len());
    servers
}

/// One client for each server.
pub fn clients(servers: &[WebServer]) -> Vec<Client> {
    servers.iter().map(WebServer::client).collect()
}
