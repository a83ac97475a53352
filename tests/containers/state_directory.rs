//! Where a server that is not root keeps its snapshot.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use support::fpm::becomes;
use support::{PATIENCE, poll};

use crate::engine::{Container, Engine, Spec, sh};

const STATE: &str = "/var/lib/ephpm_kv";
/// A user that the image does not know, as in OpenShift.
const USER: i64 = 54_321;

/// A server whose state directory only root may write, and whose `/var/tmp` lasts.
struct Server {
    state: PathBuf,
    temporary: PathBuf,
    engine: Engine,
}

impl Server {
    fn new() -> Self {
        let engine = Engine::new();
        Self { state: engine.directory(0o755), temporary: engine.directory(0o1777), engine }
    }

    fn start(&self) -> Container {
        run(&self.engine, USER, vec![(self.state.clone(), STATE.into()), (self.temporary.clone(), "/var/tmp".into())])
    }

    fn set_writable(&self, is_writable: bool) {
        let mode = if is_writable { 0o1777 } else { 0o700 };
        fs::set_permissions(&self.state, Permissions::from_mode(mode)).expect("permissions");
    }

    /// Starts it, counts once, and stops it. Returns the count and the warnings.
    fn count(&self) -> (i64, Vec<String>) {
        let container = self.start();
        let count = container.client.eval("ephpm_kv_incr('n')").parse().expect("a count");
        (count, stop(container))
    }
}

fn run(engine: &Engine, user: i64, mounts: Vec<(PathBuf, String)>) -> Container {
    engine
        .run(&Spec { hostname: "web".into(), user: Some((user, vec![0])), mounts, ..Spec::default() }, engine.address())
}

fn stop(container: Container) -> Vec<String> {
    let log = container.stop(Duration::from_secs(10));
    log.lines().filter(|line| line.contains("ephpm_kv.snapshot")).map(str::to_owned).collect()
}

fn files(dir: &Path) -> String {
    sh(&format!("find {} -mindepth 1", dir.display()))
}

#[test]
fn any_user_of_the_image_has_a_private_snapshot_in_namespaces() {
    let engine = Engine::new();
    let volume = engine.volume(STATE);
    for (user, count) in [(USER, "1"), (33, "1"), (USER, "2")] {
        let container = run(&engine, user, vec![(volume.clone(), STATE.into())]);
        assert_eq!(container.client.eval("ephpm_kv_incr('n')"), count);
        let reach = format!(
            "find {STATE} -mindepth 1 -maxdepth 1 ! -uid {user} \\( -readable -o -exec mv {{}} {{}}2 \\; \\) -print"
        );
        assert_eq!(container.exec(&["sh", "-c", &reach]).stdout, b"", "it reads or renames another user's directory");
        assert_eq!(stop(container), [""; 0]);
    }
}

#[test]
fn a_fallback_warns_once_and_its_snapshot_moves_when_it_can_in_namespaces() {
    let server = Server::new();
    let (count, warnings) = server.count();
    let told =
        ["is in /var/tmp/ephpm_kv-", "keys are lost when", "User 54321 cannot use /var/lib/ephpm_kv", "write access"];
    assert!(count == 1 && warnings.len() == 1 && told.iter().all(|it| warnings[0].contains(it)), "{warnings:?}");
    server.set_writable(true);
    assert_eq!([server.count(), server.count()], [(2, vec![]), (3, vec![])]);
    assert_eq!(files(&server.temporary), "");

    // If both places have a snapshot, the newer one counts.
    for (age, expected) in [("now", 2), ("yesterday", 3)] {
        server.set_writable(false);
        assert_eq!(server.count().0, 1);
        sh(&format!("touch -d {age} {}/*/data/snapshot", server.temporary.display()));
        server.set_writable(true);
        assert_eq!((server.count(), files(&server.temporary)), ((expected, vec![]), String::new()));
    }
}

#[test]
fn a_reload_leaves_the_snapshot_with_its_running_node_in_namespaces() {
    let server = Server::new();
    let container = server.start();
    container.client.eval("ephpm_kv_incr('n')");
    becomes(&container.client, "ephpm_kv_info()['node_pid'] > 0", "true");
    server.set_writable(true);
    container.exec(&["sh", "-c", "kill -USR2 1"]);
    poll("the reload", PATIENCE, || {
        (container.log().matches("ready to handle").count() == 2).then_some(()).ok_or(container.log())
    });
    assert_eq!(container.client.eval("ephpm_kv_incr('n')"), "2");
    let warnings = stop(container);
    assert!(warnings.len() == 2 && warnings[1].contains("The next start tries again"), "{warnings:?}");
    assert_eq!(server.count(), (3, vec![]));
}

#[test]
fn another_users_directory_in_var_tmp_is_not_loaded_in_namespaces() {
    let server = Server::new();
    server.count();
    let mut paths = fs::read_dir(&server.temporary).expect("a directory").flatten().map(|entry| entry.path());
    let private = paths.find(|path| path.is_dir()).expect("the fallback");
    chown(&private, Some(33), None)
        .and_then(|()| fs::set_permissions(&private, Permissions::from_mode(0o777)))
        .expect("it");
    server.set_writable(true);
    assert_eq!(server.count(), (1, vec![]));
}
