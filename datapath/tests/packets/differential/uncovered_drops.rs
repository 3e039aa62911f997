//! The drop reasons that the differential test does not cover, each with an explanation and the test that does cover
//! it.

use std::collections::BTreeSet;

use datapath_common::Reason;
use overlay::model;

/// A drop reason, why it is not compared, the source of the file that tests it, and the test's name.
type Row = (Reason, &'static str, &'static str, &'static str);

const ELSEWHERE: [Row; 26] = [
    (
        Reason::NoProvider,
        "the model has no interfaces",
        include_str!("provider.rs"),
        "provider_network_forwards_like_the_model",
    ),
    encryption(Reason::NoEncryption),
    encryption(Reason::NotEncrypted),
    (
        Reason::ConnectionQuota,
        "the model does not count connections",
        include_str!("../../../../tests/scenarios/tenants/provider.rs"),
        "quotas",
    ),
    (
        Reason::StaleConnection,
        "the daemon ends connections",
        include_str!("../../../../tests/scenarios/services/endings.rs"),
        "deletions",
    ),
    (
        Reason::ChainTransit,
        "chains are not modelled",
        include_str!("../../../../tests/scenarios/chains/appliances.rs"),
        "unsolicited",
    ),
    (
        Reason::NoGateway,
        "the model knows no next hops",
        include_str!("nat/mod.rs"),
        "programs_translate_like_the_model",
    ),
    nat(Reason::PortsExhausted),
    nat(Reason::NoTranslation),
    nat(Reason::NoBackend),
    nat(Reason::SourceRange),
    nat(Reason::GatewaySource),
    nat(Reason::GatewayDestination),
    (
        Reason::Standby,
        "the model has no punts",
        include_str!("../punts.rs"),
        "standby_port_punts_and_forwards_nothing",
    ),
    (
        Reason::ServiceMalformed,
        "the daemon counts it",
        include_str!("../../../../fabric-node/src/services/tests.rs"),
        "dhcp4_requests_are_acknowledged_only_for_the_own_address",
    ),
    (
        Reason::ServiceRefused,
        "the daemon counts it",
        include_str!("../../../../fabric-node/src/services/tests.rs"),
        "dhcp4_requests_are_acknowledged_only_for_the_own_address",
    ),
    (
        Reason::ServiceBusy,
        "the daemon counts it",
        include_str!("../../../../fabric-node/src/services/tests.rs"),
        "a_full_queue_does_not_delay_other_endpoints",
    ),
    (
        Reason::Kernel,
        "needs a GSO packet that the kernel rejects, a lack of memory, or a copy to a missing interface",
        include_str!("../encapsulation.rs"),
        "kernel_encapsulation_failure_is_counted",
    ),
    (
        Reason::NoProgram,
        "an empty program slot is not part of a domain's state",
        include_str!("../hooks.rs"),
        "stub_without_program_drops_only_workload_packets",
    ),
    (
        Reason::Function,
        "the model has no functions; `functions.rs` predicts their drops separately",
        include_str!("../chain.rs"),
        "any_return_value_means_next_drop_or_failure",
    ),
    (
        Reason::FunctionFailed,
        "functions are not modelled",
        include_str!("../chain.rs"),
        "missing_function_follows_its_fail_mode",
    ),
    (
        Reason::DeviceReceive,
        "it comes from interface counters, not from a program",
        include_str!("../../../src/monitor/link_drops.rs"),
        "drops_accumulate_across_replaced_interfaces",
    ),
    (
        Reason::DeviceTransmit,
        "it comes from interface counters, not from a program",
        include_str!("../../namespaces/device.rs"),
        "kernel_drops_on_interface_are_counted_per_endpoint",
    ),
    (
        Reason::Unsegmentable,
        "BPF_PROG_TEST_RUN cannot create encapsulated GSO packets",
        include_str!("../../wire/carriers.rs"),
        "nested_tunnel_gso_packets_are_dropped_without_device",
    ),
    (
        Reason::OtherAddress,
        "BPF_PROG_TEST_RUN cannot create packets decapsulated by a tunnel device",
        include_str!("../../wire/carriers.rs"),
        "vxlan_device_packets_are_validated",
    ),
    (
        Reason::ProbeRate,
        "its token bucket refills in real time, which the test cannot stop",
        include_str!("../probes.rs"),
        "probe_replies_are_rate_limited_per_peer",
    ),
];

const fn encryption(reason: Reason) -> Row {
    (
        reason,
        "the model has no WireGuard devices",
        include_str!("../../namespaces/encryption.rs"),
        "encrypted_tunnels_fail_closed_and_rotate_over_ipv4",
    )
}

const fn nat(reason: Reason) -> Row {
    (
        reason,
        "compared with `model::nat`",
        include_str!("nat/mod.rs"),
        "programs_translate_like_the_model",
    )
}

#[test]
fn every_drop_reason_is_compared_or_tested_elsewhere() {
    let compared: BTreeSet<&str> = model::Reason::ALL.iter().map(|reason| reason.name()).collect();
    let elsewhere: BTreeSet<&str> = ELSEWHERE.iter().map(|(reason, ..)| reason.name()).collect();
    let both: Vec<_> = compared.intersection(&elsewhere).collect();
    assert!(both.is_empty(), "both compared and listed in ELSEWHERE: {both:?}");
    let all: BTreeSet<&str> = Reason::ALL.iter().map(|reason| reason.name()).collect();
    let known: BTreeSet<&str> = compared.union(&elsewhere).copied().collect();
    assert_eq!(known, all);
    for (reason, why, file, test) in ELSEWHERE {
        assert!(!why.is_empty());
        assert!(
            file.contains(&format!("fn {test}(")),
            "the test {test} for {} does not exist",
            reason.name()
        );
    }
}
