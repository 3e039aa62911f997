//! The table of pinned maps. Pinning, read-back, writes and drift checks are generated from a map's row.

use std::collections::BTreeMap;

use aya::Pod;
use aya::maps::lpm_trie::Key as TrieKey;
use datapath_common as abi;

use super::ids::EncodedName;

/// Passes the table to another macro.
macro_rules! map_table {
    ($generate:ident) => {
        $generate! {
            // Lowered from the domains: field of `Tables`, variant of `Key` and `Entry`, map name, key and value.
            desired {
                /// Interface index → sender.
                ports Port "PORTS": u32 => abi::Port;
                /// The FDB.
                stations Station "STATIONS": abi::StationKey => abi::Station;
                /// IP address → owner.
                neighbours Neighbour "NEIGHBOURS": abi::NeighbourKey => abi::Neighbour;
                /// Allowed source prefixes.
                prefixes Prefix "PREFIXES": Prefix<abi::PrefixKey> => abi::Neighbour;
                /// VNI → network.
                segments Segment "SEGMENTS": u32 => abi::Segment;
                /// Rule sets and function chains of each domain.
                domains Domain "DOMAINS": u32 => abi::Domain;
                /// The selector groups of each identity, by rule set.
                groups Groups "GROUPS": abi::GroupsKey => abi::GroupList;
                /// Policy rules, by set and subject.
                rules Rule "RULES": abi::RuleKey => abi::IndexedRule;
                /// The prefixes of policy rules, by set and subject.
                rule_prefixes RulePrefix "RULE_PREFIXES": Prefix<abi::RouteKey> => abi::PrefixPeer;
                /// Routes, by router.
                routes Route "ROUTES": Prefix<abi::RouteKey> => abi::Route;
                /// Next hops, by set.
                hops Hop "HOPS": abi::MemberKey => abi::Hop;
                /// Recipients of BUM frames, by set.
                floods Flood "FLOODS": abi::MemberKey => abi::FloodTarget;
                /// Tunnels, shared by all domains.
                peers Peer "PEERS": u32 => abi::Peer;
                /// Accepted outer source addresses, shared by all domains.
                vteps Vtep "VTEPS": abi::Address => u32;
                /// VNI → gateway.
                gateways Gateway "GATEWAYS": u32 => abi::gateway::Gateway;
                /// External addresses.
                externals External "EXTERNALS": Prefix<abi::RouteKey> => abi::gateway::External;
                /// Inner address → floating IP.
                floating Floating "FLOATING": abi::nat::NatKey => abi::Address;
                /// SNAT ports of local endpoints.
                port_blocks PortBlock "PORT_BLOCKS": abi::nat::BlockKey => abi::nat::PortBlock;
                /// Port block → the FDB entry that owns it.
                port_owners PortOwner "PORT_OWNERS": abi::nat::NatKey => abi::StationKey;
                /// Load balancers.
                services Service "SERVICES": abi::nat::NatKey => abi::nat::Service;
                /// Service and backend → port.
                service_backends ServiceBackend "SERVICE_BACKENDS": abi::nat::ServiceKey => u32;
                /// The clients that a service admits.
                source_ranges SourceRange "SOURCE_RANGES": Prefix<abi::nat::ServiceKey> => u32;
                /// Local addresses that gateway nodes may choose as backends.
                backends Backend "BACKENDS": abi::nat::NatKey => abi::Address;
                /// The hosts that a gateway node asks for a connection.
                search_hosts SearchHost "SEARCH_HOSTS": abi::nat::NatKey => u32;
                /// Domain → its ports in mode `host`.
                host_shares HostShare "HOST_SHARES": u32 => abi::nat::HostShare;
                /// The host's routes and the nodes' addresses, shared by all domains.
                host_routes HostRoute "HOST_ROUTES": Prefix<abi::RouteKey> => abi::gateway::HostRoute;
                /// The routes that the routing daemon has learned, shared by all domains.
                learned_routes LearnedRoute "LEARNED_ROUTES": Prefix<abi::RouteKey> => abi::bgp::LearnedRoute;
                /// The local members of each VLAN, shared by all domains.
                vlans Vlan "VLANS": abi::vlan::VlanKey => abi::vlan::Vlan;
                /// The interfaces and tags of provider networks and VLAN veths, shared by all domains.
                vlan_exits VlanExit "VLAN_EXITS": u32 => abi::vlan::VlanExit;
                /// The addresses that lead to the transparent host port.
                host_addresses HostAddress "HOST_ADDRESSES": abi::nat::NatKey => abi::StationKey;
            }
            // Read and written through a field of `Maps`.
            state {
                generations "GENERATIONS": u32 => u32, Layout;
                settings "SETTINGS": u32 => abi::Settings, Layout;
                connections "CONNECTIONS": abi::ConnectionKey => abi::Connection, Persistent;
                half_open "HALF_OPEN": abi::ConnectionKey => abi::Connection, Persistent;
                crowded "CROWDED": abi::ConnectionKey => abi::Connection, Persistent;
                flows "FLOWS": abi::FlowKey => abi::Flow, Layout;
                fragments "FRAGMENTS": abi::FragmentKey => abi::FragmentState, Persistent;
                crowded_fragments "CROWDED_FRAGMENTS": abi::FragmentKey => abi::FragmentState, Layout;
                functions "FUNCTIONS": u32 => abi::Function, Persistent;
                chain "CHAIN": u32 => u32, Persistent;
                translations "TRANSLATIONS": abi::ConnectionKey => abi::nat::Translation, Persistent;
                nat_half_open "NAT_HALF_OPEN": abi::ConnectionKey => abi::nat::Translation, Persistent;
                nat_crowded "NAT_CROWDED": abi::ConnectionKey => abi::nat::Translation, Persistent;
                choices "CHOICES": abi::ConnectionKey => abi::nat::Choice, Persistent;
                station_choices "STATION_CHOICES": abi::ConnectionKey => abi::nat::StationChoice, Persistent;
                time_wait "TIME_WAIT": abi::nat::TimeWaitKey => abi::nat::TcpMark, Persistent;
                pools "POOLS": abi::nat::PoolKey => abi::nat::Chunk, Layout;
                uplinks "UPLINKS": u64 => abi::gateway::Uplink, Persistent;
                drop_samples "DROP_SAMPLES": abi::observe::SampleKey => abi::observe::Sample, Layout;
                history "HISTORY": abi::history::HistoryKey => u32, Persistent;
                dns_grants "DNS_GRANTS": aya::maps::lpm_trie::Key<abi::dns::DnsKey> => u32, Persistent;
                dns_answers "DNS_ANSWERS": aya::maps::lpm_trie::Key<abi::dns::DnsKey> => abi::dns::StoredAnswer, Persistent;
                step_bindings "STEP_BINDINGS": u32 => abi::step::Binding, Layout;
                step_lists "STEP_LISTS": u32 => abi::step::StepList, Layout;
                steps "STEPS": u32 => abi::step::Step, Layout;
                step_programs "STEP_PROGRAMS": u32 => u32, Layout;
                step_flows "STEP_FLOWS": abi::step::StepKey => abi::step::StepFlow, Persistent;
                step_crowded "STEP_CROWDED": abi::step::StepKey => abi::step::StepFlow, Persistent;
                step_half_open "STEP_HALF_OPEN": abi::step::StepKey => abi::step::StepFlow, Persistent;
            }
            // Only pinned here; each user opens its own handle.
            pinned {
                "PROGRAMS": u32 => u32, Persistent;
                "ESTABLISHED": u32 => u64, Persistent;
                "ESTABLISHED_DELTAS": u32 => [abi::CpuDelta; abi::CPU_SLOTS], Persistent;
                "ON_LINK": abi::NeighbourKey => abi::gateway::OnLink, Persistent;
                "HOST_MACS": abi::vlan::HostMacKey => u32, Persistent;
                "HOST_MAC_HINTS": u32 => u32, Persistent;
                "BGP_NODES": abi::Address => abi::bgp::BgpNode, Persistent;
                "RETURN_NODES": abi::ConnectionKey => u32, Layout;
                "SECRETS": u32 => abi::Factors, Layout;
                "LIMITS": abi::LimitKey => abi::Bucket, Layout;
                "AUDITS": abi::MemberKey => abi::Count, Layout;
                "DROPS": abi::DropKey => abi::Count, Persistent;
                "PROBES": abi::Address => abi::probe::Probed, Layout;
                "ENCRYPTED_PROBES": abi::Address => abi::probe::Probed, Layout;
                "ENCRYPTED_PEERS": abi::Address => abi::Peer, Persistent;
                "NUMBERS": u32 => EncodedName, Persistent;
                "LOADS": u32 => u32, Persistent;
                "READINESS": abi::gateway::ReadinessKey => u32, Persistent;
                "STEP_COUNTS": u32 => abi::step::StepCounts, Layout;
                "STEP_CONTEXT": u32 => abi::abi::Context, Layout;
                "STEERED": abi::step::StepKey => abi::step::Steered, Persistent;
            }
        }
    };
}
pub(crate) use map_table;

/// How long a pinned map is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// Until the layout version changes.
    Layout,
    /// Across layout versions. Its values may only grow at the end, where zero must keep the earlier meaning.
    Persistent,
}

/// A pinned map.
#[derive(Debug)]
pub(crate) struct Pinned {
    pub(crate) name: &'static str,
    pub(crate) key_size: usize,
    pub(crate) value_size: usize,
    pub(crate) lifetime: Lifetime,
}

impl Pinned {
    const fn new<K: MapKey, V>(name: &'static str, lifetime: Lifetime) -> Self {
        Self {
            name,
            key_size: size_of::<K::Raw>(),
            value_size: size_of::<V>(),
            lifetime,
        }
    }
}

/// The names of the maps that are kept across layout versions.
pub(crate) fn persistent() -> impl Iterator<Item = &'static str> {
    PINNED
        .iter()
        .filter(|map| map.lifetime == Lifetime::Persistent)
        .map(|map| map.name)
}

/// A change to one map. `Put` and `Remove` are idempotent, and repeating a `Bump` is harmless.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Insert or replace.
    Put(Entry),
    /// Remove the key if it exists.
    Remove(Key),
    /// Increment a counter in `GENERATIONS`, which invalidates the cached flows that depend on it.
    Bump(u32),
}

impl Operation {
    /// The key of the set member that it inserts, if any. Entries that reference a set assume that it is complete.
    pub(crate) fn set_member(&self) -> Option<Key> {
        let Self::Put(entry) = self else { return None };
        let key = entry.key();
        matches!(
            key,
            Key::Groups(_) | Key::Rule(_) | Key::RulePrefix(_) | Key::Route(_) | Key::Hop(_) | Key::Flood(_)
        )
        .then_some(key)
    }
}

/// A number of entries of a map.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    pub(crate) table: &'static str,
    pub(crate) entries: usize,
}

macro_rules! tables {
    (
        desired { $($(#[$doc:meta])+ $field:ident $variant:ident $name:literal: $key:ty => $value:ty;)+ }
        $($group:ident { $($($handle:ident)? $other:literal: $other_key:ty => $other_value:ty, $lifetime:ident;)+ })+
    ) => {
        /// Every pinned map.
        pub(crate) const PINNED: &[Pinned] = &[
            $(Pinned::new::<$key, $value>($name, Lifetime::Layout),)+
            $($(Pinned::new::<$other_key, $other_value>($other, Lifetime::$lifetime),)+)+
        ];

        /// The content of the desired-state maps.
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub(crate) struct Tables {
            $($(#[$doc])+ pub(crate) $field: BTreeMap<$key, $value>,)+
        }

        /// A key of a map.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Key {
            $($variant($key),)+
        }

        /// A key of a map with its value.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Entry {
            $($variant($key, $value),)+
        }

        impl Entry {
            pub(crate) fn key(self) -> Key {
                match self {
                    $(Self::$variant(key, _) => Key::$variant(key),)+
                }
            }

            pub(crate) fn table(self) -> &'static str {
                match self {
                    $(Self::$variant(..) => $name,)+
                }
            }
        }

        impl Tables {
            /// Applies an operation and returns the entry that it replaced or removed.
            pub(crate) fn update(&mut self, operation: Operation) -> Option<Entry> {
                match operation {
                    $(
                        Operation::Put(Entry::$variant(k, v)) => Some(Entry::$variant(k, self.$field.insert(k, v)?)),
                        Operation::Remove(Key::$variant(k)) => Some(Entry::$variant(k, self.$field.remove(&k)?)),
                    )+
                    Operation::Bump(_) => None,
                }
            }

            pub(crate) fn has(&self, key: Key) -> bool {
                match key {
                    $(Key::$variant(key) => self.$field.contains_key(&key),)+
                }
            }

            /// The number of entries of each map, in the order of the table.
            pub(crate) fn sizes(&self) -> Vec<Size> {
                vec![$(Size { table: $name, entries: self.$field.len() }),+]
            }

            /// The names of the maps whose content differs.
            pub(crate) fn differing(&self, other: &Self) -> Vec<&'static str> {
                [$((self.$field != other.$field).then_some($name)),+].into_iter().flatten().collect()
            }
        }
    };
}
map_table!(tables);

/// An LPM trie key. It sorts by data first, so that keys with the same first field are adjacent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Prefix<K> {
    pub(crate) data: K,
    /// The prefix length, in bits of `data`.
    pub(crate) length: u32,
}

/// Converts a key of [`Tables`] to and from the kernel's form.
pub(crate) trait MapKey {
    type Raw: Pod;
    fn into_raw(self) -> Self::Raw;
    fn from_raw(raw: Self::Raw) -> Self;
}

impl<K: Pod> MapKey for K {
    type Raw = Self;

    fn into_raw(self) -> Self {
        self
    }

    fn from_raw(raw: Self) -> Self {
        raw
    }
}

impl<K: Pod> MapKey for Prefix<K> {
    type Raw = TrieKey<K>;

    fn into_raw(self) -> TrieKey<K> {
        TrieKey::new(self.length, self.data)
    }

    fn from_raw(raw: TrieKey<K>) -> Self {
        Self {
            data: raw.data(),
            length: raw.prefix_len(),
        }
    }
}
