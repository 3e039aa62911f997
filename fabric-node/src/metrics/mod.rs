//! The node's metrics in OpenMetrics format.
//!
//! Most values are read at scrape time from the same sources as `status`, `peers` and `drops`. Only [`WorkMetrics`] is
//! accumulated here.
//!
//! Names begin with `fabric_`. Times are in seconds and ratios range from 0 to 1. A label that does not apply is empty.

mod chains;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use membership::id::Scope;
use overlay::forwarding::backends::BackendState;
use overlay::forwarding::edge::Edge;
use overlay::name::DomainName;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::api::reports::Report;
use crate::api::types::encryption::PeerEncryption;
use crate::api::types::{Audit, Direction, Drop, Path, Peer, PeerState, QuotaUsage, Status};

/// Metrics of the reconciler and the flow log since startup. Clones share their counters.
#[derive(Debug, Clone)]
pub(crate) struct WorkMetrics {
    compile: Histogram,
    apply: Histogram,
    operations: Counter,
    /// Records of the flow log.
    pub(crate) flows_logged: Counter,
    pub(crate) flows_lost: Counter,
}

impl Default for WorkMetrics {
    fn default() -> Self {
        // From 0.1 ms to 6.5 s.
        let buckets = || exponential_buckets(0.0001, 4.0, 9);
        Self {
            compile: Histogram::new(buckets()),
            apply: Histogram::new(buckets()),
            operations: Counter::default(),
            flows_logged: Counter::default(),
            flows_lost: Counter::default(),
        }
    }
}

impl WorkMetrics {
    /// Measures a compilation.
    pub(crate) fn time_compile<R>(&self, compile: impl FnOnce() -> R) -> R {
        let begun = Instant::now();
        let made = compile();
        self.compile.observe(begun.elapsed().as_secs_f64());
        made
    }

    /// Records an update of the datapath.
    pub(crate) fn record_apply(&self, took: Duration, operations: usize) {
        self.apply.observe(took.as_secs_f64());
        self.operations.inc_by(u64::try_from(operations).unwrap_or(u64::MAX));
    }

    fn register(&self, registry: &mut Registry) {
        let (compile, apply) = (self.compile.clone(), self.apply.clone());
        let help = "Time to compile a changed domain";
        registry.register("compile_seconds", help, compile);
        let help = "Time to apply a domain to the datapath";
        registry.register("apply_seconds", help, apply);
        let help = "Map operations performed to apply domains";
        registry.register("operations", help, self.operations.clone());
        registry.register(
            "flow_log_records",
            "Records written to the flow log",
            self.flows_logged.clone(),
        );
        registry.register(
            "flow_log_lost",
            "Records that could not be buffered or written",
            self.flows_lost.clone(),
        );
    }
}

/// A snapshot of the node's state for one scrape.
#[derive(Debug)]
pub(crate) struct Scrape {
    pub(crate) status: Status,
    pub(crate) drops: Vec<Drop>,
    pub(crate) peers: Vec<Peer>,
    pub(crate) users: BTreeMap<membership::id::Label, membership::pki::User>,
    /// The number of objects and of facts in each scope.
    pub(crate) records: BTreeMap<Scope, (usize, usize)>,
    pub(crate) quotas: BTreeMap<DomainName, Vec<QuotaUsage>>,
    pub(crate) gateways: Vec<Report>,
    pub(crate) steps: Vec<datapath::StepReport>,
    pub(crate) edges: BTreeMap<DomainName, Arc<Edge>>,
}

impl Scrape {
    /// Encodes all metrics as OpenMetrics text.
    pub(crate) fn text(self, work: &WorkMetrics) -> Result<String, fmt::Error> {
        let mut registry = Registry::with_prefix("fabric");
        work.register(&mut registry);
        registry.register_collector(Box::new(Arc::new(self)));
        let mut text = String::new();
        encode(&mut text, &registry)?;
        Ok(text)
    }

    fn node(&self, page: &mut MetricWriter<'_>) -> fmt::Result {
        let node = &self.status.node;
        let labels = [("id", &*node.id), ("name", &*node.name), ("version", &*node.version)];
        page.gauges("node", "This node; always 1", [(labels, 1.0)])?;
        let up = node.uptime_s as f64;
        page.gauge("uptime_seconds", "Time since the daemon started", up)?;
        let left = node.certificate_left_s as f64;
        page.gauge(
            "certificate_left_seconds",
            "Time until this node's certificate expires",
            left,
        )?;
        let alarms = self.status.alarms.len() as f64;
        page.gauge("alarms", "Alarms shown by `fabricctl status`", alarms)?;
        let names = std::collections::BTreeSet::from_iter(self.status.alarms.iter().map(|alarm| alarm.name.as_str()));
        page.gauges(
            "alarm",
            "1 for each active alarm",
            names.into_iter().map(|name| ([("name", name)], 1.0)),
        )?;
        let now = crate::wallclock::since_epoch();
        let users = self.users.iter().map(|(name, user)| {
            (
                [("user", name.as_str())],
                user.not_after.saturating_sub(now).as_secs_f64(),
            )
        });
        page.gauges(
            "user_certificate_left_seconds",
            "Time until a user's last certificate expires",
            users,
        )?;
        if let Some(encryption) = &self.status.encryption {
            let epoch = encryption.epoch.unwrap_or_default() as f64;
            page.gauge(
                "encryption_epoch",
                "Epoch of this node's newest tunnel key; 0 if it has none",
                epoch,
            )?;
        }
        let events = self.status.counters.iter();
        let events = events.map(|(name, count)| ([("event", &**name)], *count));
        page.counters("events", "Membership and API events since startup", events)
    }

    fn traffic(&self, page: &mut MetricWriter<'_>) -> fmt::Result {
        let of = |drop: &'_ Drop| {
            let (domain, endpoint) = (drop.domain.clone(), drop.endpoint.clone());
            [domain.unwrap_or_default(), endpoint.unwrap_or_default()]
        };
        let names: Vec<[String; 2]> = self.drops.iter().map(of).collect();
        let lines = || {
            self.drops.iter().zip(&names).map(|(drop, [domain, endpoint])| {
                let labels = [
                    ("domain", &**domain),
                    ("endpoint", &**endpoint),
                    ("reason", &*drop.reason),
                ];
                (labels, drop)
            })
        };
        let packets = lines().map(|(labels, drop)| (labels, drop.packets));
        page.counters("dropped_packets", "Packets that were dropped", packets)?;
        let bytes = lines().map(|(labels, drop)| (labels, drop.bytes));
        page.counters("dropped_bytes", "Bytes of packets that were dropped", bytes)?;
        self.audits(page)?;
        let counts = &self.status.datapath.connections;
        let states = [("established", counts.established), ("half_open", counts.half_open)];
        let states = states.map(|(state, count)| ([("state", state)], count as f64));
        page.gauges("connections", "Connections in the datapath, up to 10 s old", states)?;
        let help = "Established connections that conntrack holds";
        page.gauge("connections_capacity", help, counts.capacity.into())?;
        let help = "Use of the fullest conntrack quota of any domain or endpoint";
        page.gauge("connections_quota_ratio", help, f64::from(counts.quota_percent) / 100.0)?;
        let flows = counts.flows as f64;
        page.gauge("flows", "Flow cache entries", flows)?;
        let help = "Connections that found the table of established ones full";
        page.counter("connections_full", help, counts.full)?;
        let help = "VXLAN packets whose reserved bits were set and ignored";
        page.counter("vxlan_reserved_ignored", help, self.status.datapath.vxlan_reserved)
    }

    fn audits(&self, page: &mut MetricWriter<'_>) -> fmt::Result {
        let rules: Vec<String> = self.status.audits.iter().map(|audit| audit.rule.to_string()).collect();
        let lines = || {
            self.status.audits.iter().zip(&rules).map(|(audit, rule)| {
                let Audit { domain, policy, .. } = audit;
                let list = match audit.direction {
                    Direction::Ingress => "ingress",
                    Direction::Egress => "egress",
                };
                let labels = [
                    ("domain", &**domain),
                    ("policy", &**policy),
                    ("list", list),
                    ("rule", &**rule),
                ];
                (labels, audit)
            })
        };
        let packets = lines().map(|(labels, audit)| (labels, audit.packets));
        page.counters("audited_packets", "Packets that audit rules counted", packets)?;
        let bytes = lines().map(|(labels, audit)| (labels, audit.bytes));
        page.counters("audited_bytes", "Bytes of packets that audit rules counted", bytes)
    }

    fn peers(&self, page: &mut MetricWriter<'_>) -> fmt::Result {
        let state = |peer: &Peer| match peer.state {
            PeerState::Live => "live",
            PeerState::Suspect => "suspect",
            PeerState::Dead => "dead",
        };
        let label = |peer: &'_ Peer| (peer.id.clone(), peer.name.clone());
        let names: Vec<(String, String)> = self.peers.iter().map(label).collect();
        let all = || {
            self.peers
                .iter()
                .zip(&names)
                .map(|(peer, (id, name))| ([("id", &**id), ("name", &**name)], peer))
        };
        let live = all().map(|([id, name], peer)| ([id, name, ("state", state(peer))], 1.0));
        page.gauges("peer", "Peers by gossip state; always 1", live)?;
        let probed = || all().filter(|(_, peer)| peer.path != Path::Unknown);
        let up = probed().map(|(labels, peer)| (labels, f64::from(u8::from(peer.path == Path::Up))));
        page.gauges(
            "path_up",
            "Whether the path to a node is up, of those that are probed",
            up,
        )?;
        let encrypted =
            all().filter_map(|(labels, peer)| Some((labels, f64::from(peer.encryption? == PeerEncryption::Encrypted))));
        page.gauges(
            "peer_encrypted",
            "Whether the encrypted tunnel to a node works, if this node uses encryption",
            encrypted,
        )?;
        let loss = all().filter_map(|(labels, peer)| Some((labels, f64::from(peer.loss_percent?) / 100.0)));
        page.gauges("path_loss_ratio", "Share of the last 64 probes that were lost", loss)?;
        let rtt = all().filter_map(|(labels, peer)| Some((labels, peer.rtt_us? as f64 / 1e6)));
        page.gauges(
            "peer_rtt_seconds",
            "Round-trip time, of the path where it is probed, else of the mesh",
            rtt,
        )?;
        let left = all().filter_map(|(labels, peer)| Some((labels, peer.certificate_left_s? as f64)));
        page.gauges(
            "peer_certificate_left_seconds",
            "Time until a node's certificate expires",
            left,
        )?;
        let mtu = all().filter_map(|(labels, peer)| Some((labels, f64::from(peer.path_mtu?))));
        page.gauges(
            "path_mtu_bytes",
            "Largest IP packet that the path carries both ways",
            mtu,
        )
    }

    fn domains(&self, page: &mut MetricWriter<'_>) -> fmt::Result {
        let scopes: Vec<(String, (usize, usize))> = self
            .records
            .iter()
            .map(|(scope, count)| (scope.to_string(), *count))
            .collect();
        let records = scopes.iter().flat_map(|(scope, (objects, facts))| {
            let line = |class, count: usize| ([("scope", &**scope), ("class", class)], count as f64);
            [line("object", *objects), line("fact", *facts)]
        });
        page.gauges("records", "Records that this node holds", records)?;
        let domains = self.status.domains.iter();
        let lines = domains.flat_map(|domain| {
            let line = |state, count: usize| ([("domain", &*domain.name), ("state", state)], count as f64);
            [
                line("known", domain.endpoints),
                line("attached", domain.attached),
                line("here", domain.here),
            ]
        });
        page.gauges("endpoints", "Endpoints of a domain", lines)?;
        let domains = self.status.domains.iter();
        let programmed = domains.map(|domain| ([("domain", &*domain.name)], f64::from(u8::from(domain.programmed))));
        let help = "Whether a domain's stored state is applied to this node's datapath";
        page.gauges("domain_programmed", help, programmed)
    }

    fn quotas(&self, page: &mut MetricWriter<'_>) -> fmt::Result {
        let all = self.quotas.iter().flat_map(|(domain, all)| {
            all.iter()
                .map(move |it| ([("domain", domain.as_str()), ("resource", &*it.resource)], it))
        });
        let used = all.clone().map(|(labels, it)| (labels, it.used as f64));
        page.gauges(
            "domain_quota_used",
            "Use of a domain's quota; of connections, on this node",
            used,
        )?;
        page.gauges(
            "domain_quota_limit",
            "A domain's quota",
            all.map(|(labels, it)| (labels, it.limit.into())),
        )
    }

    fn edge(&self, page: &mut MetricWriter<'_>) -> fmt::Result {
        let gateways = self
            .gateways
            .iter()
            .map(|it| ([("domain", it.domain.as_str()), ("gateway", it.gateway.as_str())], it));
        let active = gateways.clone().map(|(labels, it)| (labels, f64::from(it.announces)));
        page.gauges("gateway_active", "Whether this node is the active gateway", active)?;
        let ports = gateways.flat_map(|([domain, gateway], it)| {
            it.ports
                .iter()
                .map(move |it| ([domain, gateway, ("endpoint", &*it.endpoint)], it))
        });
        page.gauges(
            "nat_ports_used",
            "SNAT ports of open connections",
            ports.clone().map(|(labels, it)| (labels, it.used as f64)),
        )?;
        page.gauges(
            "nat_ports_allocated",
            "SNAT ports in port blocks",
            ports.map(|(labels, it)| (labels, it.allocated as f64)),
        )?;
        let balancers = self
            .edges
            .iter()
            .flat_map(|(domain, edge)| edge.health.backends(edge).into_iter().map(move |it| (domain, it)));
        let backends = balancers.flat_map(|(domain, (name, backends))| {
            BackendState::ALL.map(|state| {
                let labels = [
                    ("domain", domain.as_str()),
                    ("load_balancer", name.as_str()),
                    ("state", state.as_str()),
                ];
                (labels, backends.iter().filter(|it| it.state == state).count() as f64)
            })
        });
        page.gauges(
            "load_balancer_backends",
            "Backends that this node can use, by state",
            backends,
        )
    }
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = MetricWriter(encoder);
        self.node(&mut page)?;
        self.domains(&mut page)?;
        self.quotas(&mut page)?;
        self.traffic(&mut page)?;
        self.edge(&mut page)?;
        chains::write(&self.steps, &mut page)?;
        self.peers(&mut page)
    }
}

/// Writes metric families to the response.
struct MetricWriter<'a>(DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    fn counter(&mut self, name: &str, help: &str, count: u64) -> fmt::Result {
        let line = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(count).encode(line)
    }

    fn gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        let line = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(value).encode(line)
    }

    fn counters<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        lines: impl IntoIterator<Item = ([(&'l str, &'l str); N], u64)>,
    ) -> fmt::Result {
        let lines = lines
            .into_iter()
            .map(|(labels, count)| (labels, ConstCounter::new(count)));
        self.family(name, help, MetricType::Counter, lines)
    }

    fn gauges<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        lines: impl IntoIterator<Item = ([(&'l str, &'l str); N], f64)>,
    ) -> fmt::Result {
        let lines = lines
            .into_iter()
            .map(|(labels, value)| (labels, ConstGauge::new(value)));
        self.family(name, help, MetricType::Gauge, lines)
    }

    fn family<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        lines: impl Iterator<Item = ([(&'l str, &'l str); N], impl EncodeMetric)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        for (labels, value) in lines {
            value.encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T: serde::de::DeserializeOwned>(golden: &str) -> T {
        serde_json::from_str(golden).expect("a valid golden file")
    }

    fn scrape() -> Scrape {
        Scrape {
            users: BTreeMap::new(),
            status: read(include_str!("../../tests/golden/status.json")),
            drops: read(include_str!("../../tests/golden/drops.json")),
            peers: read(include_str!("../../tests/golden/peers.json")),
            quotas: [(
                "red".parse().expect("a label"),
                vec![read(r#"{"resource": "rules", "used": 3, "limit": 9}"#)],
            )]
            .into(),
            records: [
                (Scope::System, (0, 2)),
                (Scope::Domain("red".parse().expect("a label")), (5, 3)),
            ]
            .into(),
            gateways: Vec::new(),
            edges: BTreeMap::new(),
            steps: Default::default(),
        }
    }

    #[test]
    fn all_metrics_are_encoded() {
        let work = WorkMetrics::default();
        work.record_apply(Duration::from_millis(2), 7);
        let text = scrape().text(&work).expect("the metrics are encoded");
        for line in [
            r#"fabric_dropped_packets_total{domain="red",endpoint="web-1",reason="source_mac"} 3"#,
            r#"fabric_dropped_bytes_total{domain="",endpoint="",reason="unknown_vtep"} 60"#,
            r#"fabric_audited_packets_total{domain="red",policy="web",list="ingress",rule="1"} 5"#,
            r#"fabric_connections{state="established"} 7.0"#,
            r#"fabric_connections{state="half_open"} 2.0"#,
            "fabric_flows 11.0",
            "fabric_connections_full_total 0",
            "fabric_vxlan_reserved_ignored_total 3",
            r#"fabric_peer{id="bbbbbbbbbbbb",name="h2",state="live"} 1.0"#,
            r#"fabric_path_up{id="cccccccccccc",name="h3"} 1.0"#,
            r#"fabric_path_loss_ratio{id="cccccccccccc",name="h3"} 0.02"#,
            r#"fabric_peer_rtt_seconds{id="cccccccccccc",name="h3"} 0.000087"#,
            r#"fabric_path_mtu_bytes{id="cccccccccccc",name="h3"} 1500.0"#,
            "fabric_certificate_left_seconds 5184000.0",
            r#"fabric_peer_certificate_left_seconds{id="bbbbbbbbbbbb",name="h2"} 5184000.0"#,
            r#"fabric_records{scope="red",class="object"} 5.0"#,
            r#"fabric_endpoints{domain="red",state="here"} 1.0"#,
            r#"fabric_domain_programmed{domain="red"} 1.0"#,
            r#"fabric_events_total{event="links_up"} 2"#,
            "fabric_operations_total 7",
            "fabric_apply_seconds_count 1",
            "fabric_compile_seconds_count 0",
        ] {
            assert!(text.lines().any(|found| found == line), "no {line} in\n{text}");
        }
        assert!(
            !text.contains("fabric_path_up{id=\"bbbbbbbbbbbb\""),
            "an unprobed peer has no path metric:\n{text}"
        );
        assert!(text.ends_with("# EOF\n"), "{text}");
    }

    #[test]
    fn label_values_are_escaped() {
        let mut input = scrape();
        input.drops[0].endpoint = Some("a\"} 1\nb\\".to_owned());
        let text = input.text(&WorkMetrics::default()).expect("the metrics are encoded");
        assert!(text.contains(r#"endpoint="a\"} 1\nb\\""#), "{text}");
    }
}
