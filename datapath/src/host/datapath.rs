//! Opens the datapath of this host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datapath_common::Capacity;
use datapath_common::punt::PUNT_INTERFACE;
use membership::id::NodeId;
use overlay::name::DomainName;
use tracing::info;

use super::bgp::Bgp;
use super::edge::Edges;
use super::evpn::Shadows;
use super::reader::Reader;
use super::refresh::Refresh;
use super::reservations::Reservations;
use super::upgrade::Upgrade;
use super::vlans::Vlans;
use crate::bpf::attach::Stubs;
use crate::bpf::bpffs::{self, Pins};
use crate::bpf::expedited_rcu::ExpeditedRcu;
use crate::bpf::features::KernelFeatures;
use crate::bpf::load::{Loaded, load};
use crate::bpf::maps::set_incompatible_aside;
use crate::bpf::maps::state::MapState;
use crate::bpf::punt::Punts;
use crate::bpf::service::{PortId, ServiceReceiver, ServiceSender};
use crate::bpf::sizes::Sizing;
use crate::config::Config;
use crate::diff::diff;
use crate::diff::plan::Stations;
use crate::encryption::EncryptedTunnels;
use crate::encryption::source::SourceRule;
use crate::error::Error;
use crate::function::Functions;
use crate::function::steps::Steps;
use crate::lower::LocalVtep;
use crate::monitor::dns::DnsAnswers;
use crate::monitor::poll::Monitors;
use crate::port::provider::Providers;
use crate::port::setup::Ports;
use crate::sys::events::ALL;
use crate::sys::links::{is_unfinished, owner_of};
use crate::sys::netlink::{Link, Netlink};
use crate::table::ids::Name;
use crate::underlay::interfaces::{Underlay, UnderlayMtu};

/// The loaded and attached programs and maps of this host. Forwarding continues after it is dropped.
#[derive(Debug)]
pub struct Datapath {
    pub(crate) node: NodeId,
    pub(crate) local: LocalVtep,
    pub(super) kernel: KernelFeatures,
    pub(crate) capacity: Capacity,
    pub(crate) stubs: Stubs,
    pub(crate) state: MapState,
    /// The hitless upgrade from another build.
    pub(crate) upgrade: Upgrade,
    pub(crate) functions: Functions,
    pub(crate) steps: Steps,
    pub(crate) ports: Ports,
    pub(crate) edges: Edges,
    pub(crate) bgp: Bgp,
    pub(super) vlans: Vlans,
    pub(super) wireguard_source: SourceRule,
    pub(crate) shadows: Shadows,
    /// The local FDB entries of each domain whose last update succeeded, for incremental updates.
    pub(crate) local_stations: BTreeMap<DomainName, Stations>,
    pub(crate) netlink: Netlink,
    /// The host's interfaces, which `links` keeps up to date.
    pub(crate) links: BTreeMap<u32, Link>,
    pub(crate) underlay: Underlay,
    pub(crate) encryption: EncryptedTunnels,
    pub(crate) monitors: Monitors,
    pub(super) reader: Reader,
    pub(super) dns: Arc<DnsAnswers>,
    pub(super) reservations: Reservations,
    pub(crate) refresh: Refresh,
}

impl Datapath {
    /// Loads the programs onto the pinned maps, reads back the installed state, invalidates the flow cache, and
    /// attaches to the underlay interfaces. Call this and all other methods from a tokio runtime in the host's network
    /// namespace.
    ///
    /// If a build with another map layout is active, it keeps forwarding: apply every domain, then call
    /// [`Datapath::take_over`].
    pub async fn open(config: Config) -> Result<Self, Error> {
        let kernel = KernelFeatures::probe()?;
        if bpffs::ensure_mounted(&config.bpffs)? {
            info!(path = %config.bpffs.display(), "mounted a bpf file system");
        }
        let pins = Pins::new(&config.bpffs, config.node);
        ExpeditedRcu::disable_leftover(&pins);
        let capacity = Capacity(config.connections);
        let sizing = Sizing::of_host(capacity, &pins);
        set_incompatible_aside(&pins, sizing)?;
        let local = LocalVtep {
            ipv4: config.ipv4,
            ipv6: config.ipv6,
            port: config.port,
            geneve_port: config.geneve_port,
            strict_vxlan: config.strict_vxlan,
        };
        let Loaded { maps, ebpf } = load(&pins, &kernel, local, sizing)?;
        let upgrade = Upgrade::begin(&pins)?;
        let mut datapath = Self {
            node: config.node,
            local,
            reader: Reader::new(maps.handles.clone(), pins.clone()),
            dns: DnsAnswers::open(maps.handles.clone())?.into(),
            steps: Steps::open(&ebpf, &maps, &pins)?,
            stubs: Stubs {
                ebpf,
                node: config.node,
                pins,
                mechanism: kernel.mechanism(),
                programs_id: maps.programs_id,
                attached: BTreeSet::new(),
            },
            kernel,
            capacity,
            state: MapState::read(maps)?,
            upgrade,
            functions: Functions::default(),
            ports: Ports {
                providers: Providers(config.providers),
                ..Ports::default()
            },
            edges: Edges::default(),
            bgp: Bgp::default(),
            vlans: Vlans::default(),
            wireguard_source: SourceRule::default(),
            shadows: Shadows::default(),
            local_stations: BTreeMap::new(),
            netlink: Netlink::connect()?,
            links: BTreeMap::new(),
            underlay: Underlay::default(),
            encryption: EncryptedTunnels::default(),
            monitors: Monitors::default(),
            reservations: Reservations::default(),
            refresh: Refresh::subscribe()?,
        };
        datapath.clean_up()?;
        for unfinished in datapath.netlink.links().await?.values() {
            if is_unfinished(unfinished, datapath.node) {
                datapath.netlink.delete(unfinished).await?;
            }
        }
        datapath.links = datapath.netlink.links().await?;
        datapath.adopt_shadows();
        datapath.activate_unless_upgrading()?;
        datapath.device_setup().reconcile(true).await?;
        datapath.refresh.pending = ALL;
        datapath.sync_with_kernel().await?;
        // The caller applies all domains after opening anyway.
        datapath.refresh.changed = false;
        datapath.publish_status();
        Ok(datapath)
    }

    /// Whether a domain may have map entries or a veth on this host.
    #[must_use]
    pub fn may_have(&self, domain: &DomainName) -> bool {
        let name = Name {
            domain: domain.clone(),
            endpoint: None,
        };
        let mut owners = self.links.values().filter_map(|link| owner_of(link, self.node));
        self.state.ids.id(&name).is_some() || owners.any(|(of, _)| of == *domain)
    }

    /// The domains that have map entries or a veth on this host, sorted by name.
    #[must_use]
    pub fn domains(&self) -> Vec<DomainName> {
        let tables = self.state.installed.tables();
        let segments = tables.segments.values().map(|segment| segment.domain);
        let numbers: BTreeSet<u32> = segments.chain(tables.ports.values().map(|port| port.domain)).collect();
        let installed = numbers.iter().filter_map(|number| self.state.ids.name(*number));
        let owners = self.links.values().filter_map(|link| owner_of(link, self.node));
        let domains = installed.map(|name| name.domain.clone());
        domains
            .chain(owners.map(|(domain, _)| domain))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    /// Opens the punt channel, which stays active until it is dropped.
    #[deprecated = "use `Datapath::services`"]
    #[expect(deprecated, reason = "it opens the deprecated channel")]
    pub fn punts(&mut self) -> Result<Punts, Error> {
        Punts::open(&mut self.stubs.ebpf, PUNT_INTERFACE)
    }

    /// Opens the channel for DHCP, DNS, migration and learning. It reads the same ring as [`Self::punts`], so use only
    /// one.
    pub fn services(&self) -> Result<(ServiceReceiver, ServiceSender), Error> {
        Ok((ServiceReceiver::open(&self.stubs.ebpf)?, self.service_sender()?))
    }

    pub(crate) fn service_sender(&self) -> Result<ServiceSender, Error> {
        let settings = self.state.maps.settings()?.ok_or(Error::Part("SETTINGS"))?;
        ServiceSender::open(&self.stubs.ebpf, settings.mark, self.reader.service_drops.clone())
    }

    /// The port that is programmed on an interface.
    #[must_use]
    pub fn port_id(&self, ifindex: u32) -> Option<PortId> {
        let port = self.state.installed.tables().ports.get(&ifindex)?;
        Some(PortId {
            domain: port.domain,
            endpoint: port.endpoint,
            ifindex,
        })
    }

    /// The MTU of the interfaces that tunnel packets leave through, or would if there were peers. Fails with
    /// [`Error::Address`] if no interface has a local tunnel address.
    pub fn underlay_mtu(&self) -> Result<UnderlayMtu, Error> {
        self.underlay.mtu.map_err(Error::Address)
    }

    /// Removes orphaned entries and those of unknown domains. Also invalidates the flow cache, because the last daemon
    /// may have crashed between a change and its generation increment.
    fn clean_up(&mut self) -> Result<(), Error> {
        let sound = self.state.installed.tables().without_orphans(&self.state.ids);
        let operations = diff(self.state.installed.tables(), &sound);
        self.state.apply(&operations)?;
        self.state.maps.bump_all()?;
        self.find_functions()?;
        self.state
            .maps
            .remove_traffic_state(|domain| self.state.ids.name(domain).is_none())?;
        let sets: BTreeSet<u32> = sound.rules.keys().map(|key| key.set).collect();
        self.state.maps.retain_audits(&sets)
    }
}

#[cfg(test)]
mod tests {
    use overlay::forwarding::Forwarding;

    use super::*;

    /// The futures must be `Send`, because the daemon may poll them on any runtime thread.
    #[test]
    fn datapath_futures_are_send() {
        fn sendable<T: Send>(_: fn(&'static mut Datapath, &'static Forwarding) -> T) {}
        sendable(|datapath, wanted| datapath.apply(wanted));
        sendable(|datapath, _| datapath.changed());
        sendable(|datapath, wanted| datapath.remove(&wanted.domain));
        sendable(|_, _| {
            Datapath::open(Config {
                providers: Default::default(),
                bpffs: "/".into(),
                node: NodeId::of_key(&[1; 32]),
                ipv4: None,
                ipv6: None,
                port: 1,
                geneve_port: 2,
                strict_vxlan: false,
                connections: 1,
            })
        });
        sendable(|_, _| crate::purge("/".as_ref(), NodeId::of_key(&[1; 32])));
    }
}
