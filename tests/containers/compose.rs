//! Plays `examples/containers/compose.yaml`.

use std::time::Duration;

use yaml_rust2::Yaml;

use crate::engine::{Container, Engine, Spec, example, list, text, words};
use crate::traffic::{Traffic, has_everything};

fn seconds(value: &Yaml) -> Duration {
    Duration::from_secs(text(value).strip_suffix('s').and_then(|it| it.parse().ok()).expect("whole seconds"))
}

/// One service, with its volumes.
struct Service {
    name: String,
    spec: Spec,
    definition: Yaml,
}

impl Service {
    fn new(engine: &Engine, file: &Yaml, name: &str) -> Self {
        let own = &file["services"][name];
        let merged = [&own["<<"], own].into_iter().flat_map(|part| part.as_hash().expect("a mapping").clone());
        let definition = Yaml::Hash(merged.collect());
        let mut spec = Spec { hostname: text(&definition["hostname"]).into(), ..Spec::default() };
        for config in list(&definition["configs"]) {
            let content = text(&file["configs"][text(&config["source"])]["content"]);
            spec.mounts.push((engine.file(content, 0o444), text(&config["target"]).into()));
        }
        for secret in words(&definition["secrets"]) {
            spec.mounts.push((engine.file(&"5e".repeat(32), 0o600), format!("/run/secrets/{secret}")));
        }
        for (volume, target) in words(&definition["volumes"]).into_iter().filter_map(|it| it.split_once(':')) {
            assert_eq!(volume, name, "hosts must not share a volume");
            spec.mounts.push((engine.volume(target), target.into()));
        }
        Self { name: name.into(), spec, definition }
    }

    fn await_health(&self, container: &Container) {
        let check = &self.definition["healthcheck"];
        let ["CMD", command @ ..] = &words(&check["test"])[..] else { panic!("{check:?}") };
        container.await_probe(command, seconds(&check["interval"]), seconds(&check["timeout"]));
    }

    fn stop(&self, container: Container) {
        let log = container.stop(seconds(&self.definition["stop_grace_period"]));
        assert!(!log.contains("ERROR") && !log.contains("Warning"), "{log}");
    }
}

/// `docker compose up --wait`
fn up(engine: &Engine, services: &[Service]) -> Vec<Container> {
    let addresses: Vec<_> = services.iter().map(|service| (service.name.as_str(), engine.address())).collect();
    engine.set_names(addresses.clone());
    let all: Vec<_> = services.iter().zip(addresses).map(|(it, (_, address))| engine.run(&it.spec, address)).collect();
    std::thread::scope(|scope| {
        services.iter().zip(&all).for_each(|(it, one)| _ = scope.spawn(|| it.await_health(one)))
    });
    all
}

/// `docker compose down`
fn down(services: &[Service], containers: Vec<Container>) {
    std::thread::scope(|scope| services.iter().zip(containers).for_each(|(it, one)| _ = scope.spawn(|| it.stop(one))));
}

#[test]
fn the_hosts_keep_their_keys_when_each_is_recreated_and_over_down_and_up_in_namespaces() {
    let (engine, file) = (Engine::new(), example("compose.yaml").remove(0));
    let names = file["services"].as_hash().expect("services").keys();
    let services: Vec<Service> = names.map(|name| Service::new(&engine, &file, text(name))).collect();
    let mut containers = up(&engine, &services);
    assert_eq!(containers.len(), 3);

    let traffic = Traffic::start(containers.iter().map(|it| it.client.clone()).collect());
    for service in &services {
        let (old, address) = (containers.remove(0), engine.address());
        traffic.remove(&old.client);
        service.stop(old);
        let others = containers.iter().map(|it| (it.spec.hostname.as_str(), it.address));
        engine.set_names(others.chain([(service.name.as_str(), address)]));
        let new = engine.run(&service.spec, address);
        service.await_health(&new);
        traffic.add(&new.client);
        containers.push(new);
    }
    let total = traffic.finish();
    containers.iter().for_each(|it| has_everything(&it.client, total));

    down(&services, containers);
    let containers = up(&engine, &services);
    containers.iter().for_each(|it| has_everything(&it.client, total));
    down(&services, containers);
}
