//! Tests the reconciler with a real store and datapath, in private network and mount namespaces.

use std::process::Command;

use membership::id::Scope;
use membership::record::Body;
use membership::service::{self, FactWrite, IntentWrite, Membership};
use nix::sched::{CloneFlags, unshare};
use overlay::fact::{Attachment, Binding, Content as _};
use overlay::name::DomainName;

use super::*;

const OBJECTS: &str = "{kind: Domain, name: red}
---
{kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24], vni: 7}}
---
{kind: Endpoint, domain: red, name: vm, spec: {network: lan, addresses: [10.0.0.9], mac: '02:00:00:00:00:09'}}";

#[test]
fn an_undecodable_object_keeps_the_installed_state() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
    let isolated = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).unwrap();
        assert!(sh(
            "mount --make-rprivate / && mount -t tmpfs tmpfs /run && ip link set lo up"
        ));
        assert!(sh(
            "ip link add eth0 up type veth && ip link set veth0 up && ip address add 192.0.2.1/24 dev eth0"
        ));
        assert!(sh(
            "ip link add port0 type veth peer name guest0 && ip link set guest0 up"
        ));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(replace_each_object());
    });
    isolated.join().unwrap();
}

fn sh(script: &str) -> bool {
    Command::new("sh").args(["-c", script]).status().unwrap().success()
}

async fn replace_each_object() {
    let mut state = domain::DomainState::default();
    let (reconciler, red) = (reconciler().await, "red".parse::<DomainName>().unwrap());
    let (membership, scope) = (reconciler.membership.clone(), Scope::Domain(red.clone()));
    let write = async |key, body| {
        let writes = vec![IntentWrite { key, body }];
        membership.write_intent(scope.clone(), "test", writes).await.unwrap();
    };
    let documents = overlay::manifest::parse("test", OBJECTS).unwrap();
    let objects: Vec<_> = documents.into_iter().map(|document| document.object).collect();
    for object in &objects {
        write(object.key(), Some(object.spec.encode())).await;
    }
    let binding = Binding::Interface {
        name: "port0".parse().unwrap(),
    };
    let body = Attachment {
        counter: 1,
        binding,
        moves: Default::default(),
    }
    .encode()
    .ok();
    let attached = FactWrite {
        key: Attachment::key(&objects[2].name),
        body,
    };
    membership.write_facts(scope.clone(), vec![attached]).await.unwrap();
    let port_is_up = || sh("ip link show up | grep -q port0@");
    reconciler.run_job(&queue::Job::Vtep, &mut state).await.unwrap();
    reconciler.reconcile_domain(&red, &mut state).await.unwrap();
    for object in &objects {
        write(
            object.key(),
            Some(Body {
                version: 99,
                ..object.spec.encode()
            }),
        )
        .await;
        for _ in 0..3 {
            let error = reconciler.reconcile_domain(&red, &mut state).await.unwrap_err();
            assert!(
                error.starts_with(&format!("cannot decode {}", object.kind())),
                "{error}"
            );
            assert!(port_is_up(), "{error}");
        }
        write(object.key(), Some(object.spec.encode())).await;
        reconciler.reconcile_domain(&red, &mut state).await.unwrap();
    }
    write(objects[0].key(), None).await;
    reconciler.reconcile_domain(&red, &mut state).await.unwrap();
    assert!(!port_is_up(), "a real deletion removes the port");
    membership.shutdown().await;
}

async fn reconciler() -> Arc<Host> {
    let (listen, ipv4) = ("192.0.2.1:7790".parse().unwrap(), "192.0.2.1".parse().ok());
    let config = service::Config {
        data: "/run/data".into(),
        listen,
        advertise: Vec::new(),
        certificate_life: membership::pki::LEAF_LIFETIME,
        wire: membership::wire::Versions::SUPPORTED,
        intent: true,
    };
    service::init(&config, "one".parse().unwrap(), "lab".parse().unwrap())
        .await
        .unwrap();
    let quarantine = Quarantine::open(&config.data);
    let echo: service::CallHandler = Arc::new(|_, request| Box::pin(async { Ok(request) }));
    let membership = Membership::start(config, echo).await.unwrap();
    let kernel = datapath::Config {
        providers: Default::default(),
        bpffs: "/run/bpf".into(),
        node: membership.id(),
        ipv4,
        ipv6: None,
        port: 4789,
        geneve_port: 6081,
        strict_vxlan: false,
        connections: datapath::CONNECTIONS_MAX,
    };
    let datapath = Datapath::open(kernel).await.unwrap();
    let encryptor = Encryptor::open(&Default::default(), membership.id());
    let addresses = Addresses {
        advertise: vec![listen],
        ipv4,
        ipv6: None,
    };
    let parts = Parts {
        retained: Default::default(),
        views: ViewReader::new(membership),
        sender: datapath.services().unwrap().1.into(),
        datapath,
        paths: ProbeTargets::default(),
        encryptor,
        addresses,
        tunnel_port: 4789,
        metrics: WorkMetrics::default(),
        quarantine,
    };
    new(parts).0.host
}
