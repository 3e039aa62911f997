//! Renders Kubernetes objects, and checks the result with Fabric's admission rules and its reference model.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "render/anchors.rs"]
mod anchors;
#[path = "../../../overlay/tests/lab/mod.rs"]
mod lab;
#[path = "render/policies.rs"]
mod policies;
#[path = "render/services.rs"]
mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use fabric_kube::cluster::{Change, Cluster, Source, Update};
use fabric_kube::domain::Stored;
use fabric_kube::pod::Pod;
use fabric_kube::render::{Rendered, Renderer};
use overlay::model::trace::{Path, Tracer, Tuple};
use overlay::view::View;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const OPERATORS_OBJECTS: &str = "
- {kind: Domain, name: k8s, spec: {}}
- {kind: Network, name: pods, spec: {vni: 1, subnets: [10.244.0.0/16, 'fd00:244::/64']}}
- {kind: Network, name: services, spec: {vni: 2, subnets: [10.96.0.0/16, 'fd00:96::/112'], allocateAddresses: false,
   routerAddresses: [10.96.0.0, 'fd00:96::']}}
- {kind: Router, name: core, spec: {networks: [pods, services]}}
- {kind: Gateway, name: out, spec: {router: core, mode: nat, nodes: [fab2], interface: ext0, snatAddresses: [203.0.113.10],
   nextHops: [203.0.113.1, '2001:db8:2::1'], addressPool: [203.0.113.16/30, '2001:db8:2::10/126']}}
";

/// A cluster, and a stand-in for the parts that store and attach what is rendered.
struct Site {
    cluster: Cluster,
    /// Fabric's objects, by kind and name.
    objects: BTreeMap<(String, String), Value>,
    rendered: BTreeMap<Source, Rendered>,
}

impl Site {
    fn new() -> Self {
        let mut site = Self {
            cluster: Cluster::new("pods"),
            objects: BTreeMap::new(),
            rendered: BTreeMap::new(),
        };
        let objects: Vec<Value> = serde_norway::from_str(OPERATORS_OBJECTS).unwrap();
        objects.into_iter().for_each(|it| site.store(it));
        site
    }

    /// With the nodes fab1 and fab2, at 192.0.2.1 and 192.0.2.2.
    fn with_nodes() -> Self {
        let mut site = Self::new();
        for number in 1..=2 {
            let addresses = json!([{"type": "InternalIP", "address": format!("192.0.2.{number}")}]);
            let name = format!("fab{number}.example.com");
            site.set(&json!({"kind": "Node", "metadata": {"name": name}, "status": {"addresses": addresses}}));
        }
        site
    }

    fn set(&mut self, object: &Value) {
        self.update(object, false);
    }

    fn update(&mut self, object: &Value, is_deleted: bool) {
        fn read<K: DeserializeOwned>(object: &Value, is_deleted: bool) -> Update<K> {
            let object = serde_json::from_value(object.clone()).unwrap();
            Update { object, is_deleted }
        }
        self.cluster.apply(match object["kind"].as_str().unwrap() {
            "Namespace" => Change::Namespace(read(object, is_deleted)),
            "Node" => Change::Node(read(object, is_deleted)),
            "Pod" => Change::Pod(read(object, is_deleted)),
            "NetworkPolicy" => Change::Policy(read(object, is_deleted)),
            "Service" => Change::Service(read(object, is_deleted)),
            "EndpointSlice" => Change::Slice(read(object, is_deleted)),
            other => panic!("{other}"),
        });
    }

    /// Adds a pod, with the endpoint that the CNI plugin would create.
    fn start(&mut self, object: &Value, addresses: &Value) {
        self.set(object);
        let pod = serde_json::from_value(object.clone()).unwrap();
        let Some(summary) = Pod::new(&pod) else { return };
        let host = object["spec"]["nodeName"].as_str().unwrap().split('.').next();
        let container = json!({"node": host, "id": "0", "interface": "eth0", "network": "fabric"});
        let spec = json!({
            "network": "pods", "addresses": addresses, "container": container, "description": Pod::description(&pod),
            "labels": summary.labels(BTreeSet::new).unwrap(),
        });
        self.store(json!({"kind": "Endpoint", "name": format!("pod-{}", self.objects.len()), "spec": spec}));
    }

    fn store(&mut self, mut object: Value) {
        let key = ["kind", "name"].map(|it| object[it].as_str().unwrap().to_owned());
        if key[0] != "Domain" {
            object["domain"] = "k8s".into();
        }
        if let Some(node) = object["spec"]["binding"]["node"].as_str() {
            let number = node.trim_start_matches("fab");
            object["spec"]["addresses"] = json!([format!("10.244.9.{number}"), format!("fd00:244::9:{number}")]);
            object["spec"]["owner"] = "kubernetes".into();
        }
        let mut stored: Stored = serde_json::from_value(object.clone()).unwrap();
        stored.status.addresses = serde_json::from_value(object["spec"]["addresses"].clone()).unwrap_or_default();
        if !matches!(&*key[0], "LoadBalancer" | "SecurityPolicy") {
            self.cluster.apply(Change::Fabric(stored.id.clone(), Some(stored)));
        }
        object.as_object_mut().unwrap().remove("version");
        self.objects.insert(key.into(), object);
    }

    /// Renders only the outdated sources, as the controller does, and checks that this has left no other outdated.
    fn settle(&mut self) {
        while !self.cluster.outdated.is_empty() {
            fabric_kube::pool::assign(&mut self.cluster);
            for source in std::mem::take(&mut self.cluster.outdated) {
                let rendered = Renderer::new(&self.cluster).render(&source);
                let previous = self.rendered.insert(source, rendered.clone()).unwrap_or_default();
                for object in previous.objects.into_iter().filter(|it| it.version.is_none()) {
                    self.objects.remove(&(object.id.kind, object.id.name));
                }
                rendered.objects.iter().for_each(|it| self.store(it.manifest("k8s")));
            }
        }
        for (source, rendered) in &self.rendered {
            assert_eq!(Renderer::new(&self.cluster).render(source), *rendered, "{source:?}");
        }
    }

    fn problems(&mut self) -> String {
        self.settle();
        Vec::from_iter(self.rendered.values().flat_map(|it| it.problems.iter().cloned())).join("\n")
    }

    fn model(&mut self) -> Model {
        self.settle();
        let (mut objects, mut attachments) = (Vec::from_iter(self.objects.values().cloned()), Vec::new());
        admit(&objects);
        for (index, object) in objects.iter_mut().enumerate() {
            object["stamp"] = 1.into();
            if object["kind"] == "Endpoint" {
                object["spec"]["mac"] = format!("02:00:00:00:00:{index:02x}").into();
                let (name, spec) = (&object["name"], &object["spec"]);
                attachments.push(match spec.get("binding") {
                    Some(binding) => json!({"endpoint": name, "counter": 1, "host": binding["node"]}),
                    None => {
                        json!({"endpoint": name, "counter": 1, "host": spec["container"]["node"], "interface": name})
                    }
                });
            }
        }
        let hosts = json!({"fab1": {"ipv4": "192.0.2.1"}, "fab2": {"ipv4": "192.0.2.2"}});
        let input = json!({"domain": "k8s", "hosts": hosts, "objects": objects, "attachments": attachments});
        let input = lab::Input::read(
            &input
                .to_string()
                .replace("\"fab1\"", "\"faba\"")
                .replace("\"fab2\"", "\"fabb\""),
        );
        let (intents, facts) = (input.intents(), input.facts());
        let cluster = overlay::cluster::Cluster::of(input.names(), &facts, &intents, &|_| Some(1));
        Model(Tracer::new(
            View::of(&input.domain, &intents, &facts, &cluster, &|_| Some(1)).unwrap(),
        ))
    }
}

/// Panics unless Fabric accepts the objects.
fn admit(objects: &[Value]) {
    let text = Vec::from_iter(objects.iter().map(Value::to_string)).join("\n---\n");
    let documents =
        overlay::manifest::parse("rendered", &text).unwrap_or_else(|errors| panic!("{}\n{text}", errors[0]));
    let objects = Vec::from_iter(documents.into_iter().map(|it| it.object));
    for verdict in overlay::admission::admit(&Default::default(), &objects).into_values() {
        assert_eq!(verdict.err(), None);
    }
}

struct Model(Tracer);

impl Model {
    /// `port` is like `tcp/80`.
    fn paths(&self, source: &str, destination: &str, port: &str) -> Vec<Path> {
        let (protocol, number) = port.split_once('/').unwrap();
        let address = |text: &str, port| SocketAddr::new(text.parse::<IpAddr>().unwrap(), port);
        let tuple = Tuple {
            protocol: if protocol == "udp" { 17 } else { 6 },
            source: address(source, 40_000),
            destination: address(destination, number.parse().unwrap()),
        };
        self.0.paths(tuple, None)
    }

    /// The addresses and ports that get such connections.
    fn servers(&self, source: &str, destination: &str, port: &str) -> String {
        let delivered = self
            .paths(source, destination, port)
            .into_iter()
            .filter(|it| it.reason.is_none());
        Vec::from_iter(BTreeSet::from_iter(
            delivered.map(|it| it.tuple.destination.to_string()),
        ))
        .join(" ")
    }

    fn connects(&self, source: &str, destination: &str, port: &str) -> bool {
        !self.servers(source, destination, port).is_empty()
    }
}

#[test]
fn pods_reach_their_node_except_on_its_node_ports() {
    for (range, expected) in [(80..=32767, json!(["1-79", "32768-65535"])), (1..=65535, Value::Null)] {
        let mut site = Site::with_nodes();
        site.cluster.node_port_range = Some(range);
        site.settle();
        let rule = &site.rendered[&Source::Node("fab1.example.com".into())].objects[1].spec["egress"][0];
        assert_eq!(rule["ports"], expected);
        assert_eq!(rule["protocol"] == "icmp", expected.is_null());
    }
}

fn pod(namespace: &str, name: &str, node: &str, labels: &Value, ports: &Value) -> Value {
    json!({
        "kind": "Pod",
        "metadata": {"namespace": namespace, "name": name, "labels": labels},
        "spec": {"nodeName": format!("{node}.example.com"), "containers": [{"name": "main", "ports": ports}]},
    })
}

fn yaml(text: &str) -> Value {
    serde_norway::from_str(text).unwrap()
}

fn read(file: &str) -> Value {
    let path = format!("{}/../../tests/kubernetes/{file}", env!("CARGO_MANIFEST_DIR"));
    serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
