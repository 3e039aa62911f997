//! Endpoints that their `binding` attaches, without any command on the host.

use anyhow::{Result, ensure};
use fabric_tests::api;
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::lab::Lab;
use fabric_tests::netns::output;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Tenant, lan};
use fabric_tests::vm::{Vm, configure, reaches};
use serde_json::Value;

use super::{CLIENT, SERVER, without_fab3};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("a_bound_endpoint_is_attached_while_its_interface_exists", lifetime),
        step("a_standby_node_takes_a_bound_endpoint_with_its_first_frame", migration),
        step("a_binding_that_is_removed_during_a_restart_is_released", restart),
        step(
            "only_an_interface_that_is_replaced_during_a_restart_gets_a_new_time",
            replaced,
        ),
        step("a_binding_that_cannot_be_followed_has_a_condition", conditions),
    ]
}

/// A server with a binding, and a client on fab1.
struct Guests<'a> {
    tenant: Tenant<'a>,
    server: Vm<'a>,
    client: Vm<'a>,
}

impl<'a> Guests<'a> {
    fn create(lab: &'a Lab, domain: &'a str) -> Result<Self> {
        let tenant = Tenant::create(lab, domain, "allow", &[lan(""), CLIENT.endpoint("")])?;
        let (server, client) = (Vm::defined(tenant, SERVER)?, Vm::start(tenant, CLIENT, "fab1")?);
        configure(&server.netns, SERVER)?;
        Ok(Self { tenant, server, client })
    }

    fn bind(&self, nodes: &str) -> Result<()> {
        let binding = format!("binding: {{interface: {}, {nodes}}}", self.server.tap);
        self.tenant.apply(&[SERVER.endpoint(&binding)])
    }

    fn start_on(&self, host: &str) -> Result<()> {
        self.server.add_tap(host)?;
        self.server.plug(host)?;
        self.runs_on(host)
    }

    fn runs_on(&self, host: &str) -> Result<()> {
        self.attached_on(Some(host))?;
        reaches(&self.client.netns, &self.server.netns, &SERVER.addresses())
    }

    fn attached_on(&self, host: Option<&str>) -> Result<()> {
        eventually(format!("the server is attached on {host:?}"), || {
            let status = self.status()?;
            ensure!(status["attachment"]["name"].as_str() == host, "{status}");
            Ok(())
        })
    }

    fn shows(&self, text: &str) -> Result<()> {
        eventually("the condition appears", || {
            contains(&self.status()?["conditions"].to_string(), &[text])
        })
    }

    fn status(&self) -> Result<Value> {
        let mut endpoints = self.tenant.endpoints("fab1")?;
        endpoints.retain(|it| it["name"] == SERVER.name);
        ensure!(endpoints.len() == 1, "{endpoints:?}");
        Ok(endpoints[0]["status"].take())
    }
}

fn lifetime(lab: &Lab) -> Result<()> {
    let guests = Guests::create(lab, "bound")?;
    let server = &guests.server;
    guests.bind("node: FAB2.example.com")?;
    guests.shows(&format!("when interface {} exists on fab2", server.tap))?;
    guests.start_on("fab2")?;
    for action in [format!("attach --interface {}", server.tap), "detach".to_owned()] {
        let refusal = guests.tenant.ctl("fab2", &format!("endpoint {action} bound/server"));
        contains(&format!("{refusal:?}"), &["change its spec.binding"])?;
    }
    server.hypervisor.ip("link delete fab2")?;
    guests.attached_on(None)?;
    guests.start_on("fab2")?;
    // More moves than a manual attach may make in three minutes.
    server.add_tap("fab3")?;
    server.plug("fab3")?;
    for host in ["fab3", "fab2", "fab3", "fab2", "fab3"] {
        guests.bind(&format!("node: {host}"))?;
        guests.runs_on(host)?;
    }
    guests.tenant.apply(&[SERVER.endpoint("")])?;
    guests.attached_on(None)
}

fn migration(lab: &Lab) -> Result<()> {
    let guests = Guests::create(lab, "migrating")?;
    let server = &guests.server;
    let migrate = || {
        guests.bind("node: fab2, standbyNode: fab3")?;
        guests.runs_on("fab2")?;
        server.unplug("fab2")?;
        server.plug("fab3")?;
        eventually("the first frame moves the endpoint", || {
            server.send(&[server.rarp()])?;
            ensure!(guests.status()?["attachment"]["name"] == "fab3");
            Ok(())
        })?;
        guests.runs_on("fab3")
    };
    guests.bind("node: fab2")?;
    guests.start_on("fab2")?;
    server.add_tap("fab3")?;
    migrate()?;
    // The migration is aborted after the cutover.
    server.unplug("fab3")?;
    server.plug("fab2")?;
    guests.bind("node: fab2")?;
    guests.runs_on("fab2")?;
    migrate()?;
    let attachment = guests.status()?["attachment"].take();
    guests.bind("node: fab3")?;
    server.hypervisor.ip("link delete fab2")?;
    guests.runs_on("fab3")?;
    ensure!(guests.status()?["attachment"] == attachment, "it was attached again");
    Ok(())
}

fn restart(lab: &Lab) -> Result<()> {
    let guests = Guests::create(lab, "unbound")?;
    guests.bind("node: fab3")?;
    guests.start_on("fab3")?;
    without_fab3(lab, || {
        let manifest = "{kind: Endpoint, domain: unbound, name: server, spec: {network: lan, addresses: [10.1.0.11]}}";
        let socket = guests.tenant.socket("fab1");
        api::apply(&socket, manifest, DEADLINE)
    })?;
    guests.attached_on(None)
}

fn replaced(lab: &Lab) -> Result<()> {
    let guests = Guests::create(lab, "replugged")?;
    guests.bind("node: fab3")?;
    guests.start_on("fab3")?;
    let attached_at = guests.status()?["attached_at"].take();
    without_fab3(lab, || Ok(()))?;
    guests.runs_on("fab3")?;
    ensure!(guests.status()?["attached_at"] == attached_at);
    without_fab3(lab, || {
        guests.server.hypervisor.ip("link delete fab3")?;
        guests.server.add_tap("fab3")?;
        guests.server.plug("fab3")
    })?;
    eventually("the attachment has a later time", || {
        ensure!(guests.status()?["attached_at"].as_str() > attached_at.as_str());
        Ok(())
    })?;
    guests.runs_on("fab3")
}

fn conditions(lab: &Lab) -> Result<()> {
    let guests = Guests::create(lab, "misbound")?;
    let address = |verb| {
        let line = format!("ip address {verb} 198.51.100.9/32 dev {}", guests.server.tap);
        output(&lab.netns("fab2"), &line)
    };
    guests.bind("node: fab9")?;
    guests.shows("fab9, which is not a node")?;
    guests.server.add_tap("fab2")?;
    guests.server.plug("fab2")?;
    address("add")?;
    guests.bind("node: fab2")?;
    guests.shows("has the host's address 198.51.100.9")?;
    address("delete")?;
    guests.runs_on("fab2")?;
    eventually("the condition clears", || {
        let status = guests.status()?;
        ensure!(status["conditions"] == Value::Array(Vec::new()), "{status}");
        Ok(())
    })
}
