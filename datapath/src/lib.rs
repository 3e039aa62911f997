//! Programs the kernel from an [`overlay::forwarding::Forwarding`]: eBPF programs and maps, interfaces and next hops.
//! This crate makes no policy decisions. It reads back the installed state and applies the difference to the desired
//! one.
//!
//! Start at [`Datapath`] in `host/`. `deploy/guide/architecture.md` has the folder map.
//!
//! Everything acts on the calling thread's network namespace, so open and use a [`Datapath`] on a runtime whose threads
//! are in the host's namespace.

mod bpf;
mod compat;
mod config;
mod diff;
mod encryption;
mod error;
mod evpn;
mod function;
mod host;
mod lower;
mod monitor;
pub mod neighbour_frames;
mod port;
mod sys;
mod table;
mod underlay;

pub use config::Config;
pub use datapath_common::history::may_be_swapped;
pub use datapath_common::nat::TIME_WAIT_LENGTH;
pub use datapath_common::punt::{
    HEALTH_FIRST_PORT, KIND_ANNOUNCEMENT, KIND_CONFLICT, KIND_DHCP, KIND_DNS, KIND_HEALTH, KIND_HELD, KIND_INTERCEPTED,
    KIND_LEASE, KIND_METADATA, KIND_NEW_MAC, KIND_REJECT, KIND_STANDBY, KIND_UNKNOWN_SOURCE, KIND_UNRESOLVED,
    PUNT_COPY, PUNT_TAKE, PuntKey, PuntRule,
};
pub use datapath_common::{CONNECTIONS_MAX, Reason, ZONE_SHIFT};
pub use error::Error;
pub use lower::Interface;
pub use lower::rule_index::RuleIndex;

pub use self::bpf::object;
pub use self::bpf::punt::{Punted, Punts, Receiver};
pub use self::bpf::rejected::{Delivery, Rejected};
pub use self::bpf::service::{PortId, ServiceReceiver, ServiceSender};
pub use self::compat::root::*;
pub use self::encryption::namespace::prepare_encryption;
pub use self::encryption::{AppliedEncryption, EncryptedTunnel, WantedEncryption};
pub use self::evpn::{EVPN_MACHINES_MAX, EvpnStatus};
pub use self::function::steps::PackageSource;
pub use self::function::steps::status::{StepProblem, StepReport};
pub use self::function::tester::{TestOutcome, Tester};
pub use self::function::{FailMode, FunctionError, FunctionHook, LoadedFunction};
pub use self::function::{InvalidFunction, check_layout, check_portable};
pub use self::host::apply::{Applied, SharedDatapath};
pub use self::host::bgp::BGP_TABLE;
pub use self::host::datapath::Datapath;
pub use self::host::map_writer::MapWriter;
pub use self::host::migration::{Exporter, Importer};
pub use self::host::preflight;
pub use self::host::purge::purge;
pub use self::host::reader::Reader;
pub use self::host::status::{COUNTS_TTL, Counts, Hook, Status};
pub use self::monitor::audits::AuditCount;
pub use self::monitor::dns::{DnsAnswer, DnsAnswers};
pub use self::monitor::drops::{DropCount, reasons};
pub use self::monitor::gateway::bgp::{BgpStatus, LearnedRoutes, WantedBgp, WantedBgpNode};
pub use self::monitor::gateway::{GATEWAY_INTERVAL, GatewayMonitor, UplinkStatus, WantedUplink};
pub use self::monitor::history::{SightedEnd, Sighting, Sightings};
pub use self::monitor::nat_gc::inbound::{InboundConnection, InboundScan};
pub use self::monitor::nat_gc::{NAT_LINGER, NatTables, PortUse};
pub use self::monitor::observe::{FlowEvents, LiveTrace, Observed, Observer, Outcome, RuleMatch, StepDrop};
pub use self::monitor::probe::{PROBE_INTERVAL, PathState, PathVerdict, Prober};
pub use self::monitor::quotas::QuotaUse;
pub use self::monitor::selftest::SelfTest;
pub use self::port::setup::PortState;
pub use self::sys::allocator::{MapLargeBuffers, release_free_memory};
pub use self::sys::capture::{Capture, Captured};
pub use self::sys::socket_filter::SocketFilter;
pub use self::underlay::device::Device;
pub use self::underlay::interfaces::UnderlayMtu;
