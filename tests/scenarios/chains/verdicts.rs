//! What a third-party function can do and see. `stamp/function.c` explains the messages.

use anyhow::{Context as _, Result, ensure};
use fabric_tests::lab::Lab;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{ingress, object};

use super::site::{CLIENT, ENDS, SERVER, Site, chain, refused};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("verdicts_apply_across_hosts", |lab| {
            verdicts(&Site::start(lab, "across")?)
        }),
        step("verdicts_apply_over_geneve", geneve),
        step("verdicts_apply_within_a_host", |lab| {
            verdicts(&Site::with(lab, "within", "fab3", "vxlan")?)
        }),
        step("chains_run_in_name_order_and_replies_in_reverse", order),
        step("function_sees_neither_other_domains_nor_denied_packets", isolation),
        step("status_and_metrics_add_up_over_hosts", status),
    ]
}

fn verdicts(site: &Site<'_>) -> Result<()> {
    site.publish("'1'")?;
    for prepare in [Site::verify_checksums, Site::disable_offloads] {
        prepare(site)?;
        for end in ENDS {
            site.chain(end, "{function: stamp}")?;
            edits(site).context(end.1)?;
            replies(site).context(end.1)?;
            site.blocks("drop.", "function").context(end.1)?;
            site.check_connectivity().context(end.1)?;
        }
    }
    Ok(())
}

/// Tests verdicts over Geneve, except replies with a payload to remote senders, which may need the kernel's Geneve module.
fn geneve(lab: &Lab) -> Result<()> {
    let site = Site::with(lab, "geneve", "fab2", "geneve")?;
    site.publish("'1'")?;
    site.verify_checksums()?;
    site.egress("{function: stamp}")?;
    edits(&site)?;
    client_gets_replies(&site)?;
    site.chain(ENDS[1], "{function: stamp}")?;
    resets(&site)?;
    site.check_connectivity()
}

fn edits(site: &Site<'_>) -> Result<()> {
    site.connections()?.iter().try_for_each(|connection| {
        connection.request("edit....", "edit.a11")?;
        connection.respond("edit.....", "edit.a12.")?;
        connection.request("done.", "done.")?;
        connection.request("drop.", "drop.")?;
        connection.respond("edit....", "edit....")
    })
}

fn client_gets_replies(site: &Site<'_>) -> Result<()> {
    for connection in site.connections()? {
        connection.client.send("ping.")?;
        connection.client.receives("pong from stamp")?;
    }
    Ok(())
}

fn replies(site: &Site<'_>) -> Result<()> {
    client_gets_replies(site)?;
    for connection in site.tcp()? {
        connection.client.send("ping.")?;
        refused(connection.server.receive(), "reset")?;
    }
    for flow in site.udp()? {
        flow.client.send(&format!("ping{:.<1000}", ""))?;
        flow.client.receives("pong from stamp")?;
        flow.request("hello", "hello")?;
        flow.server.send("ping.")?;
        flow.server.receives("pong from stamp")?;
    }
    resets(site)
}

fn resets(site: &Site<'_>) -> Result<()> {
    site.tcp()?.iter().try_for_each(|connection| {
        connection.client.send("quit.")?;
        refused(connection.client.receive(), "reset")?;
        refused(connection.server.receive(), "reset")
    })
}

/// All steps write to the same bytes, so the receiver sees the last step's tag.
fn order(lab: &Lab) -> Result<()> {
    let site = Site::stamped(lab, "order")?;
    let tagged = |tag| format!("{{function: stamp, config: {{tag: {tag}}}}},");
    site.tenant.apply(&[chain(
        "second",
        (CLIENT, "both"),
        &(tagged('b').repeat(6) + &tagged('c')),
    )])?;
    for connection in site.connections()? {
        connection.request("edit....", "edit.c11")?;
        connection.respond("edit....", "edit.a12")?;
    }
    // Flows that the server opens skip the egress chain.
    for flow in site.udp()? {
        flow.respond("edit....", "edit.c11")?;
        flow.request("edit....", "edit.b12")?;
    }
    site.tenant.apply(&[chain("third", ENDS[0], &tagged('d'))])?;
    site.shows("endpoint client", "TooManySteps")?;
    site.blocks("hello", "function_failed")
}

fn isolation(lab: &Lab) -> Result<()> {
    let (site, other) = (Site::stamped(lab, "ours")?, Site::start(lab, "theirs")?);
    other.delivers("edit....", "edit....")?;
    site.reports("0/counters/edited", 0)?;
    refused(other.egress("{function: stamp}"), "stamp")?;

    site.chain((SERVER, "both"), "{function: stamp}")?;
    let flows = site.udp()?;
    flows.iter().try_for_each(|flow| flow.request("done.", "done."))?;
    site.tenant.apply(&[ingress("{action: deny}")])?;
    site.blocks("edit....", "policy")?;
    for flow in flows {
        site.drops("policy", || flow.client.send("hello"))?;
        flow.server.is_silent()?;
    }
    site.reports("0/counters/edited", 0)
}

fn status(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "status")?;
    site.publish("'1'")?;
    site.tenant
        .apply(&[object("Chain", "main", "appliesTo: {}, steps: [{function: stamp}]")])?;
    site.delivers("edit....", "edit.a11")?;
    site.blocks("drop.", "function")?;
    for flow in site.udp()? {
        (0..500).try_for_each(|_| flow.request("hello", "hello"))?;
    }
    site.reports("0/name", "stamp")?;
    site.reports("0/counters/edited", 4)?;
    site.reports("0/drops", 2)?;
    site.reports("0/failures", 0)?;
    site.shows("chain main", "edited")?;
    // The guests also send a few multicast frames.
    ensure!((Some(2006)..Some(2050)).contains(&site.status("0/packets")?.as_u64()));
    ensure!(site.status("0/nanoseconds")?.as_f64() > Some(0.0));
    for (name, label, range) in [
        ("packets", "chain=\"main\"", 2006.0..=2050.0),
        ("drops", "step=\"0\"", 2.0..=2.0),
        ("counter", "counter=\"edited\"", 4.0..=4.0),
        ("samples", "name=\"stamp\"", 1.0..=200.0),
        ("sampled_seconds", "", 1e-9..=10.0),
    ] {
        let value = site.metric(&format!("fabric_chain_{name}_total"), label)?;
        ensure!(range.contains(&value), "{name} is {value}");
    }
    Ok(())
}
