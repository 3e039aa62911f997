//! The rules for networks that use EVPN.

use super::Check;
use super::refusal::Rule;
use crate::object::{DomainSpec, NetworkSpec};

const NEEDS_PLAIN_VXLAN: &str = "EVPN works neither with Geneve nor with `encryption: required`";

impl Check<'_> {
    pub(super) fn evpn(&mut self, index: usize, given: &NetworkSpec) {
        let Some(evpn) = &given.evpn else { return };
        let (path, why) = if given.vni.is_none() {
            ("spec.vni", "EVPN needs the VNI that the switches use")
        } else if self.after.spec.as_ref().is_some_and(|it| !it.permits_evpn()) {
            ("spec.evpn", NEEDS_PLAIN_VXLAN)
        } else if evpn.vteps.is_empty() {
            ("spec.evpn.vteps", "list the tunnel addresses of the switches")
        } else if evpn.vteps.iter().any(|it| it.net().addr().is_ipv6()) {
            ("spec.evpn.vteps", "VTEPs must have IPv4 addresses")
        } else if evpn.accept.is_empty() {
            ("spec.evpn.accept", "list the addresses that external machines may use")
        } else if !evpn.dhcp_servers.iter().all(|server| evpn.accepts(*server)) {
            ("spec.evpn.dhcpServers", "`accept` must include each server")
        } else if !evpn.dhcp_servers.is_empty() && given.dhcp.as_ref().is_some_and(|dhcp| dhcp.enabled) {
            ("spec.evpn.dhcpServers", "it excludes `dhcp`")
        } else {
            return;
        };
        self.refuse(index, path, Rule::Inconsistent(why.to_owned()));
    }

    pub(super) fn stretched_domain(&mut self, index: usize, given: &DomainSpec) {
        let stretched = self.after.networks.iter().find(|(_, (it, _))| it.evpn.is_some());
        if let Some((name, _)) = stretched.filter(|_| !given.permits_evpn()) {
            let why = format!("Network {name} has `evpn`, and {NEEDS_PLAIN_VXLAN}");
            self.refuse(index, "spec", Rule::Inconsistent(why));
        }
    }
}
