//! Managing tenants: roles, large applies and the everyday commands.

mod commands;
mod large;
mod owners;
mod provider;
mod roles;
mod routes;
mod shares;
mod shell;
mod watch;

use std::process::ExitCode;

use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::scenario::{on, step};

pub(crate) fn main() -> ExitCode {
    let steps = vec![
        step("every_route_checks_the_role", routes::check_every_operation),
        step("operation_ids_are_unique", routes::unique_ids),
        step("an_editor_cannot_apply_privileged_settings", roles::apply),
        step(
            "an_editor_cannot_delete_prune_or_roll_back_privileged_settings",
            roles::indirect,
        ),
        step("a_revoked_certificate_stays_revoked_on_every_node", roles::revoke),
        step("a_revocation_covers_a_concurrent_renewal", roles::revoke_in_partition),
        step("a_revocation_ends_a_running_capture", roles::revoke_during_capture),
        step("a_renewed_certificate_keeps_its_role", roles::renew),
        step("an_open_connection_ends_with_its_certificate", roles::open_connection),
        step("a_tenant_does_not_see_the_history_of_a_reused_name", roles::reused_name),
        step("an_editor_cannot_add_routes_to_a_host", roles::host_routes),
        step("control_characters_are_escaped_in_every_output", commands::escapes),
        step("a_directory_is_applied_compared_and_deleted", commands::directory),
        step("prune_deletes_only_unlisted_objects_of_the_domain", commands::prune),
        step("objects_fields_and_nodes_are_listed", commands::lists),
        step("alternative_command_spellings_work", commands::spellings),
        step("watch_prints_changes", commands::watch),
        step("a_watch_streams_the_changes_of_the_users_domains", watch::stream),
        step("a_watch_follows_one_policy_or_load_balancer", watch::single_objects),
        step("owners_share_a_domain_and_prune_only_their_own", owners::share),
        step("an_export_applies_unchanged", commands::export),
        step("an_unmatched_selector_warns", commands::selector),
        step("a_utf16_manifest_is_read", commands::utf16),
        step("a_large_apply_is_validated_before_it_is_written", large::apply),
        step("a_large_relabelling_never_allows_denied_traffic", large::relabel),
        step("a_line_wrapped_token_is_accepted", commands::token),
    ];
    on("tenants", || Lab::pair("tenants", Underlay::Ipv4), steps)
}

pub(crate) fn limits() -> ExitCode {
    let steps = vec![
        step("quotas_limit_a_domain_and_show_its_use", provider::quotas),
        step(
            "an_editor_cannot_remove_or_outrank_protected_objects",
            provider::protected,
        ),
        step("an_editor_uses_only_the_gateway_pool", provider::self_service),
        step(
            "two_nodes_choose_different_floating_addresses",
            provider::concurrent_allocation,
        ),
        step("a_tenant_cannot_exhaust_a_shared_resource", shares::fill_each),
    ];
    on("limits", || Lab::pair("limits", Underlay::Ipv4), steps)
}

/// A domain with the network `lan` and the endpoints `e0`, `e1`, …, all labelled with `app`.
pub(crate) fn manifest(domain: &str, endpoints: usize, app: &str) -> String {
    let endpoints = (0..endpoints).map(|n| {
        let spec = format!(
            "network: lan, addresses: [10.2.{}.{}], labels: {{app: {app}}}",
            n / 250,
            n % 250 + 2
        );
        document("Endpoint", domain, &format!("e{n}"), &spec)
    });
    format!("---\n{{kind: Domain, name: {domain}, spec: {{defaultPolicy: allow}}}}\n")
        + &document("Network", domain, "lan", "subnets: [10.2.0.0/16]")
        + &String::from_iter(endpoints)
}

fn document(kind: &str, domain: &str, name: &str, spec: &str) -> String {
    format!("---\n{{kind: {kind}, domain: {domain}, name: {name}, spec: {{{spec}}}}}\n")
}
