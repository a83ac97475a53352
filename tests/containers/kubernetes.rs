//! Plays `examples/containers/kubernetes.yaml`: the kubelet, the Deployment's controller, and the Services.

use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::chown;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use support::{PATIENCE, poll};
use yaml_rust2::Yaml;

use crate::engine::{Container, Engine, Spec, example, list, text, words};
use crate::traffic::{Traffic, has_everything};

/// Kubernetes puts what tells pods apart after a name like this.
const LONG_NAME: &str = "storefront-checkout-production-php-web-7d9f8b6c54";

fn number(value: &Yaml) -> i64 {
    value.as_i64().unwrap_or_else(|| panic!("not a number: {value:?}"))
}

fn seconds(value: &Yaml) -> Duration {
    Duration::from_secs(number(value) as u64)
}

struct Kubernetes {
    objects: Vec<Yaml>,
    /// What the user has put in place of the Secret's line.
    secret: Option<String>,
    /// The pods that exist, ready or not.
    addresses: Mutex<Vec<Ipv4Addr>>,
    engine: Engine,
}

impl Kubernetes {
    fn new(secret: Option<String>) -> Self {
        Self { objects: example("kubernetes.yaml"), secret, addresses: Mutex::default(), engine: Engine::new() }
    }

    fn all(&self, kind: &str) -> impl Iterator<Item = &Yaml> {
        self.objects.iter().filter(move |object| text(&object["kind"]) == kind)
    }

    fn named(&self, kind: &str, name: &Yaml) -> &Yaml {
        self.all(kind).find(|object| object["metadata"]["name"] == *name).expect(kind)
    }

    fn deployment(&self) -> &Yaml {
        &self.all("Deployment").next().expect("a Deployment")["spec"]
    }

    fn pod(&self) -> &Yaml {
        &self.deployment()["template"]["spec"]
    }

    fn container(&self) -> &Yaml {
        &self.pod()["containers"][0]
    }

    /// Changes the pods, and the addresses of the headless Service.
    fn publish(&self, change: impl FnOnce(&mut Vec<Ipv4Addr>)) {
        let headless = self.all("Service").find(|it| it["spec"]["clusterIP"].as_str() == Some("None")).expect("one");
        assert_eq!(headless["spec"]["publishNotReadyAddresses"], Yaml::Boolean(true));
        let mut addresses = self.addresses.lock().expect("the addresses");
        change(&mut addresses);
        self.engine.set_names(addresses.iter().map(|address| (text(&headless["metadata"]["name"]), *address)));
    }

    fn mount(&self, mount: &Yaml, group: i64) -> (std::path::PathBuf, String) {
        let volume = list(&self.pod()["volumes"]).iter().find(|it| it["name"] == mount["name"]).expect("its volume");
        let (target, secret) = (text(&mount["mountPath"]), &volume["secret"]);
        if !volume["configMap"].is_badvalue() {
            let data = &self.named("ConfigMap", &volume["configMap"]["name"])["data"];
            (self.engine.file(text(&data[text(&mount["subPath"])]), 0o644), target.into())
        } else if !secret.is_badvalue() {
            let data = self.named("Secret", &secret["secretName"])["stringData"].as_hash().expect("a mapping");
            let (key, shipped) = data.front().expect("a key");
            let content = self.secret.as_deref().unwrap_or(text(shipped));
            let file = self.engine.file(content, number(&secret["defaultMode"]) as u32);
            chown(&file, None, Some(group as u32)).expect("its group");
            (file, format!("{target}/{}", text(key)))
        } else {
            assert!(!volume["emptyDir"].is_badvalue(), "{volume:?}");
            (self.engine.directory(0o777), target.into())
        }
    }

    fn create(&self) -> Container {
        let (address, security) = (self.engine.address(), &self.pod()["securityContext"]);
        let [user, group, of_volumes] = ["runAsUser", "runAsGroup", "fsGroup"].map(|name| number(&security[name]));
        let variable = |it: &Yaml| {
            let value = match text(&it["valueFrom"]["fieldRef"]["fieldPath"]) {
                "status.podIP" => address.to_string(),
                "spec.nodeName" => format!("machine-{}", address.octets()[3] % 3),
                other => panic!("unknown field {other}"),
            };
            (text(&it["name"]).to_owned(), value)
        };
        let spec = Spec {
            hostname: format!("{LONG_NAME}-{:05}", address.octets()[3]),
            user: Some((user, vec![group, of_volumes])),
            env: list(&self.container()["env"]).iter().map(variable).collect(),
            mounts: list(&self.container()["volumeMounts"]).iter().map(|it| self.mount(it, of_volumes)).collect(),
        };
        self.publish(|addresses| addresses.push(address));
        self.engine.run(&spec, address)
    }

    fn await_probes(&self, pod: &Container) {
        let (probe, port) =
            (&self.container()["readinessProbe"], &self.container()["livenessProbe"]["tcpSocket"]["port"]);
        let command = words(&probe["exec"]["command"]);
        pod.await_probe(&command, seconds(&probe["periodSeconds"]), seconds(&probe["timeoutSeconds"]));
        TcpStream::connect((pod.address, number(port) as u16)).expect("the liveness probe");
    }

    /// `leave_service` runs after the hook: the load balancer learns of the deletion as late as it may.
    fn delete(&self, pod: Container, leave_service: impl FnOnce(&Container)) {
        let (begun, address) = (Instant::now(), pod.address);
        assert!(pod.exec(&words(&self.container()["lifecycle"]["preStop"]["exec"]["command"])).status.success());
        leave_service(&pod);
        let log = pod.stop(seconds(&self.pod()["terminationGracePeriodSeconds"]).saturating_sub(begun.elapsed()));
        assert!(!log.contains("ERROR") && !log.contains("Warning"), "{log}");
        self.publish(|addresses| addresses.retain(|it| *it != address));
    }
}

#[test]
fn a_rollout_under_load_loses_nothing_in_namespaces() {
    let cluster = &Kubernetes::new(Some("5e".repeat(32)));
    let (deployment, labels) = (cluster.deployment(), &cluster.deployment()["template"]["metadata"]["labels"]);
    let budget = &cluster.all("PodDisruptionBudget").next().expect("a budget")["spec"];
    assert!(cluster.all("Service").all(|service| service["spec"]["selector"] == *labels));
    assert!([deployment, budget].iter().all(|it| it["selector"]["matchLabels"] == *labels));
    let update = &deployment["strategy"]["rollingUpdate"];
    assert_eq!([&update["maxSurge"], &update["maxUnavailable"], &budget["maxUnavailable"]].map(number), [1, 0, 1]);
    let spread = &cluster.pod()["topologySpreadConstraints"][0];
    assert!(spread["labelSelector"]["matchLabels"] == *labels && text(&spread["whenUnsatisfiable"]) == "DoNotSchedule");

    let old: Vec<Container> = (0..number(&deployment["replicas"])).map(|_| cluster.create()).collect();
    std::thread::scope(|scope| old.iter().for_each(|pod| _ = scope.spawn(|| cluster.await_probes(pod))));
    let traffic = Traffic::start(old.iter().map(|pod| pod.client.clone()).collect());
    let new: Vec<Container> = std::thread::scope(|scope| {
        let replace = |old: Container| {
            let new = cluster.create();
            cluster.await_probes(&new);
            traffic.add(&new.client);
            std::thread::sleep(seconds(&deployment["minReadySeconds"]));
            // The controller does not wait for a terminating pod.
            scope.spawn(|| cluster.delete(old, |pod| traffic.remove(&pod.client)));
            new
        };
        old.into_iter().map(replace).collect()
    });
    let total = traffic.finish();
    new.iter().for_each(|pod| has_everything(&pod.client, total));
    let zones = new[0].client.eval("array_column(ephpm_kv_hosts(), 'zone')");
    assert!((0..3).all(|machine| zones.contains(&format!("machine-{machine}"))), "{zones}");
    std::thread::scope(|scope| new.into_iter().for_each(|pod| _ = scope.spawn(|| cluster.delete(pod, |_| ()))));
}

#[test]
fn no_pod_is_ready_with_the_secret_as_it_is_shipped_in_namespaces() {
    let cluster = Kubernetes::new(None);
    let pod = cluster.create();
    pod.client.eval("ephpm_kv_incr('n')");
    poll("the reason", PATIENCE, || pod.log().contains("holds no secrets").then_some(()).ok_or(pod.log()));
    let probe = pod.exec(&words(&cluster.container()["readinessProbe"]["exec"]["command"]));
    assert_eq!(probe.status.code(), Some(1), "{probe:?}");
}
