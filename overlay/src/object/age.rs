//! Tracks how long an object has held its exclusive resources: VNI, addresses and subnets.
//!
//! If two objects acquire the same resource concurrently, the older one keeps it. An edit must not reset that age, so a
//! version that acquires nothing new carries the earlier timestamp forward.

use membership::hlc::Stamp;
use membership::record::{Body, Intent};

use super::body::{carried_age, encode_with_age};
use super::{EndpointSpec, Kind, NetworkSpec, Spec};
pub use crate::compat::object_age::*;

/// When the object acquired its resources: the version's timestamp, or an earlier one carried in its body.
#[must_use]
pub fn acquired_at(version: &Intent) -> Stamp {
    let can_keep = matches!(
        Kind::of_key(&version.key),
        Some((Kind::Network | Kind::Endpoint | Kind::Gateway, _))
    );
    let kept = version.body.as_ref().filter(|_| can_keep).and_then(carried_age);
    kept.map_or(version.stamp, |since| since.min(version.stamp))
}

/// Returns the body to write in place of the `replaced` versions. If it acquires no new resource, it carries the oldest
/// of their timestamps. Reading such a body requires wire version 2.
pub fn carry_age_forward<'a>(replaced: impl IntoIterator<Item = &'a Intent>, kind: Kind, body: Body) -> Body {
    let Ok(spec) = Spec::decode(kind, &body) else {
        return body;
    };
    let had = replaced.into_iter().filter(|version| {
        let before = version.body.as_ref().map(|body| Spec::decode(kind, body));
        matches!(before, Some(Ok(before)) if acquires_nothing_new(&before, &spec))
    });
    match had.map(acquired_at).min() {
        Some(since) => encode_with_age(since, &spec),
        None => spec.encode(),
    }
}

/// Whether `before` already held every exclusive resource of `after`.
fn acquires_nothing_new(before: &Spec, after: &Spec) -> bool {
    match (before, after) {
        (Spec::Network(before), Spec::Network(after)) => network_acquires_nothing(before, after),
        (Spec::Endpoint(before), Spec::Endpoint(after)) => endpoint_acquires_nothing(before, after),
        (Spec::Gateway(before), Spec::Gateway(after)) => after
            .external_prefixes()
            .all(|(_, new)| before.external_prefixes().any(|(_, old)| old.contains(&new))),
        // For other kinds, every edit resets the age.
        _ => false,
    }
}

fn network_acquires_nothing(before: &NetworkSpec, after: &NetworkSpec) -> bool {
    before.vni == after.vni
        && before.vlan() == after.vlan()
        && after.subnets.iter().all(|subnet| before.subnets.contains(subnet))
}

fn endpoint_acquires_nothing(before: &EndpointSpec, after: &EndpointSpec) -> bool {
    before.network == after.network
        && before.mac == after.mac
        && after.addresses.iter().all(|address| before.addresses.contains(address))
        && after.allowed_addresses.is_subset(&before.allowed_addresses)
}

#[cfg(test)]
mod tests {
    use membership::id::NodeId;
    use membership::record::{Dot, VersionVector};

    use super::*;
    use crate::manifest;

    fn version(millis: u64, kind: Kind, body: Body) -> Intent {
        let name = "x".parse().unwrap();
        Intent {
            scope: membership::id::Scope::Domain("red".parse().unwrap()),
            key: kind.key(&name),
            dot: Dot {
                writer: NodeId::of_key(&[1; 32]),
                counter: millis,
            },
            context: VersionVector::default(),
            stamp: Stamp { millis, logical: 0 },
            author: "alice".into(),
            body: Some(body),
        }
    }

    /// Writes the specs as successive versions, checks that each decodes, and returns the last one's `since` time.
    fn edited(kind: Kind, specs: &[&str]) -> u64 {
        let mut last: Option<Intent> = None;
        for (spec, millis) in specs.iter().zip(1..) {
            let text = format!("{{kind: {kind}, domain: red, name: x, spec: {spec}}}");
            let spec = manifest::parse("test", &text).unwrap().remove(0).object.spec;
            let body = carry_age_forward(&last, kind, spec.encode());
            assert_eq!(Spec::decode(kind, &body), Ok(spec));
            last = Some(version(millis, kind, body));
        }
        acquired_at(&last.unwrap()).millis
    }

    #[test]
    fn only_a_new_vni_or_subnet_resets_network_age() {
        let first = "{subnets: [10.0.0.0/24], vni: 7}";
        let mtu = "{subnets: [10.0.0.0/24], vni: 7, mtu: 1400}";
        let flood = "{subnets: [10.0.0.0/24], vni: 7, unknownUnicast: flood}";
        assert_eq!(edited(Kind::Network, &[first, mtu, flood]), 1);
        assert_eq!(edited(Kind::Network, &[first, "{subnets: [10.0.0.0/24], vni: 8}"]), 2);
        let more = "{subnets: [10.0.0.0/24, 10.0.1.0/24], vni: 7}";
        assert_eq!(edited(Kind::Network, &[first, more, first]), 2);
    }

    #[test]
    fn only_a_new_address_resets_endpoint_age() {
        let first = "{network: lan, mac: '02:00:00:00:00:01', addresses: [10.0.0.5]}";
        let labels = "{network: lan, mac: '02:00:00:00:00:01', addresses: [10.0.0.5], labels: {a: b}}";
        let more = "{network: lan, mac: '02:00:00:00:00:01', addresses: [10.0.0.5, 10.0.0.6]}";
        assert_eq!(edited(Kind::Endpoint, &[first, labels, labels]), 1);
        assert_eq!(edited(Kind::Endpoint, &[first, more]), 2);
    }

    #[test]
    fn carried_timestamp_is_capped_at_write_time() {
        let spec = Spec::Network(NetworkSpec {
            provider: None,
            description: Default::default(),
            subnets: vec!["10.0.0.0/24".parse().unwrap()].try_into().unwrap(),
            vni: None,
            mtu: None,
            unknown_unicast: Default::default(),
            dhcp: None,
            dns: None,
            multicast_rate: None,
            intercept_dns: false,
            router_addresses: Default::default(),
            allocation_ranges: Default::default(),
            allocate_addresses: true,
            unrouted_subnets: Default::default(),
            evpn: None,
            metadata: None,
            owner: None,
        });
        let later = Stamp { millis: 9, logical: 0 };
        assert_eq!(
            acquired_at(&version(5, Kind::Network, encode_with_age(later, &spec))).millis,
            5
        );
    }
}
