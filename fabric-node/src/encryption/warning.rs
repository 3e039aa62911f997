//! Warns of the MTU that a domain loses when it becomes encrypted.

use std::collections::BTreeMap;

use overlay::admission::Change;
use overlay::catalogue::Contents;
use overlay::fact::Binding;
use overlay::name::Mtu;
use overlay::object::Spec;
use overlay::view::View;

/// The most guests that a warning names.
const NAMED_MAX: usize = 50;
const IPV6_MTU_MIN: u16 = 1280;

/// One warning for each network whose running guests, or whose own `mtu`, exceed what encrypted tunnels carry. Fabric
/// sets the MTU of namespaces itself.
pub(crate) fn lowered_mtus(before: &Contents, changes: &[Change], view: impl FnOnce() -> Option<View>) -> Vec<String> {
    let was_clear = before.spec.as_ref().is_some_and(|it| it.encryption.is_none());
    let encrypts = |change: &Change| matches!(&change.object.spec, Spec::Domain(it) if !it.encryption.is_none());
    let Some(view) = (was_clear && changes.iter().any(encrypts)).then(view).flatten() else {
        return Vec::new();
    };
    let Some(underlay) = view.hosts.values().map(|it| it.underlay_mtu).min() else {
        return Vec::new();
    };
    let carried = Mtu::for_underlay(underlay.saturating_sub(Mtu::ENCRYPTION_OVERHEAD));
    let changed = BTreeMap::from_iter(changes.iter().filter_map(|it| match &it.object.spec {
        Spec::Network(spec) => Some((&it.object.name, spec)),
        _ => None,
    }));
    let mut warnings = Vec::new();
    for (network, (spec, _)) in before.networks.iter().filter(|(_, (spec, _))| spec.provider.is_none()) {
        let needed = IPV6_MTU_MIN + Mtu::TUNNEL_OVERHEAD + Mtu::ENCRYPTION_OVERHEAD;
        if underlay < needed
            && changed
                .get(network)
                .unwrap_or(&spec)
                .subnets
                .iter()
                .any(|subnet| subnet.ipv6().is_some())
        {
            warnings.push(format!("IPv6 may stop working in network {network}: with encryption it needs an underlay MTU of {needed}, but the smallest is {underlay}"));
        }
        if let Some(mtu) = changed
            .get(network)
            .unwrap_or(&spec)
            .mtu
            .filter(|it| it.get() > carried.get())
        {
            warnings.push(format!(
                "network {network} has mtu {mtu}, but encrypted tunnels carry {carried}: lower it or remove the field"
            ));
        }
        let guests = view.endpoints.iter().filter(|(_, it)| {
            let binding = it.attachment.as_ref().map(|(_, attachment)| &attachment.binding);
            it.spec.network == *network && matches!(binding, Some(Binding::Interface { .. }))
        });
        let mut names = Vec::from_iter(guests.map(|(name, _)| name.to_string()));
        let old = spec.mtu.unwrap_or_else(|| Mtu::for_underlay(underlay));
        if old.get() > carried.get() && !names.is_empty() {
            if names.len() > NAMED_MAX {
                let more = names.split_off(NAMED_MAX).len();
                names.push(format!("and {more} more"));
            }
            warnings.push(format!(
                "encryption lowers the MTU of network {network} from {old} to {carried}. Until they renew their DHCP \
                 lease or are reconfigured, these running guests may lose larger datagrams: {}",
                names.join(", ")
            ));
        }
    }
    warnings
}
