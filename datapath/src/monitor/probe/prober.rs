//! The I/O shell of the path probes: reads the clock and the `PROBES` map, and sends the probes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use aya::maps::{HashMap, Map, MapData, MapError};
use datapath_common::Address;
use datapath_common::probe::{ECHOES, Probed, request};
use membership::id::NodeId;
use nix::sys::time::TimeValLike as _;
use nix::time::{ClockId, clock_gettime};
use overlay::fact::Vtep;
use overlay::name::Mtu;
use tracing::{info, warn};

use super::busy::BusyPeers;
use super::path::Echoes;
use super::rounds::{BUSY_PER_ROUND, Rounds};
use super::sockets::Sockets;
use super::{PathState, Request, SendError, Target};
use crate::bpf::bpffs::Pins;
use crate::bpf::maps::PROBES;
use crate::config::Config;
use crate::encryption::EncryptedTunnels;
use crate::error::Error;
use crate::lower::LocalVtep;
use crate::table::tables::address;

/// Probes the paths to other hosts. It is synchronous and never blocks. Use it in the host's network namespace.
pub struct Prober {
    rounds: Rounds,
    busy: BusyPeers,
    pins: Pins,
    sockets: Sockets,
    probed: HashMap<MapData, Address, Probed>,
    local: LocalVtep,
    /// The bytes that are added to a probe on its way to the underlay.
    overhead: u16,
    /// The remote tunnel address of each host.
    remotes: BTreeMap<NodeId, IpAddr>,
    /// Whether the last round was sent without local errors.
    can_send: bool,
}

impl fmt::Debug for Prober {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Prober")
            .field("remotes", &self.remotes)
            .finish_non_exhaustive()
    }
}

impl Prober {
    /// Opens the maps that [`crate::Datapath::open`] pinned. Nothing is probed until [`Self::set_hosts`] is called.
    pub fn open(config: &Config) -> Result<Self, Error> {
        let local = LocalVtep {
            ipv4: config.ipv4,
            ipv6: config.ipv6,
            port: config.port,
            geneve_port: config.geneve_port,
            strict_vxlan: config.strict_vxlan,
        };
        Self::new(
            &Pins::new(&config.bpffs, config.node),
            PROBES,
            local,
            Sockets::default(),
            0,
        )
    }

    /// Like [`Self::open`], for the paths through WireGuard. The path MTU includes its overhead.
    pub(crate) fn open_encrypted(pins: &Pins, local: LocalVtep, tunnels: &EncryptedTunnels) -> Result<Self, Error> {
        let sockets = Sockets::encrypted(tunnels.namespace.clone());
        Self::new(pins, "ENCRYPTED_PROBES", local, sockets, Mtu::ENCRYPTION_OVERHEAD)
    }

    fn new(pins: &Pins, replies: &str, local: LocalVtep, sockets: Sockets, overhead: u16) -> Result<Self, Error> {
        let map = MapData::from_pin(pins.map(replies)).and_then(Map::from_map_data);
        let mut probed: HashMap<MapData, Address, Probed> =
            map.and_then(HashMap::try_from).map_err(Error::map("open", PROBES))?;
        // Discard the entries of an earlier run.
        let stale: Vec<Address> = probed.keys().filter_map(Result::ok).collect();
        for remote in stale {
            forget(&mut probed, remote)?;
        }
        Ok(Self {
            rounds: Rounds::default(),
            busy: BusyPeers::open(pins)?,
            pins: pins.clone(),
            sockets,
            probed,
            local,
            overhead,
            remotes: BTreeMap::new(),
            can_send: true,
        })
    }

    /// Sets the hosts to probe. A path keeps its state as long as its addresses are unchanged.
    pub fn set_hosts(&mut self, hosts: &BTreeMap<NodeId, Vtep>) -> Result<(), Error> {
        let tunnels = hosts.iter().filter_map(|(node, vtep)| {
            let ends = self.local.tunnel(vtep)?;
            let mtu = vtep.underlay_mtu.saturating_sub(self.overhead);
            Some((*node, Target { ends, mtu }))
        });
        let tunnels: BTreeMap<NodeId, Target> = tunnels.collect();
        let targets: Vec<Target> = tunnels.values().copied().collect();
        let changes = self.rounds.set_targets(&targets, rand::random);
        self.remotes = tunnels
            .into_iter()
            .map(|(node, target)| (node, target.ends.1))
            .collect();
        for remote in changes.removed {
            forget(&mut self.probed, address(remote))?;
        }
        for (remote, nonce) in changes.added {
            self.expect(remote, nonce)?;
        }
        Ok(())
    }

    /// Names those of the hosts that have backends. Their paths do not count as idle, even without flows.
    pub fn set_backend_hosts(&mut self, hosts: &BTreeSet<NodeId>) {
        self.rounds.with_backends = hosts
            .iter()
            .filter_map(|host| self.remotes.get(host))
            .copied()
            .collect();
    }

    /// Processes the answers and sends the probes that are due. Call it every [`super::PROBE_INTERVAL`].
    pub fn round(&mut self) -> Result<(), Error> {
        if self.rounds.exceeds_round()
            && let Some(busy) = self.busy.step(BUSY_PER_ROUND)?
        {
            self.rounds.prefer(busy);
            self.busy.reopen(&self.pins)?;
        }
        let mut echoes: BTreeMap<IpAddr, Echoes> = BTreeMap::new();
        let awaited: Vec<(IpAddr, u64)> = self.rounds.awaited().collect();
        for (remote, nonce) in awaited {
            match self.probed.get(&address(remote), 0) {
                Ok(probed) if probed.nonce == nonce => drop(echoes.insert(remote, probed.echoes)),
                // Another process modified the map, so restore the entry.
                Ok(_) | Err(MapError::KeyNotFound) => self.expect(remote, nonce)?,
                Err(error) => return Err(Error::map("read", PROBES)(error)),
            }
        }
        let requests = self.rounds.handle(monotonic(), &echoes);
        if !requests.is_empty() {
            self.send(&requests);
        }
        Ok(())
    }

    /// The state of the path to each probed host.
    #[must_use]
    pub fn paths(&self) -> BTreeMap<NodeId, PathState> {
        let states = self.rounds.states();
        let known = self.remotes.iter();
        let outer = |state: &PathState| PathState {
            mtu: state.mtu.map(|mtu| mtu + self.overhead),
            ..*state
        };
        known
            .filter_map(|(node, remote)| Some((*node, outer(states.get(remote)?))))
            .collect()
    }

    /// Creates the map entry in which the programs record a peer's answers.
    fn expect(&mut self, remote: IpAddr, nonce: u64) -> Result<(), Error> {
        let nothing = Probed {
            nonce,
            echoes: [0; ECHOES],
        };
        let put = self.probed.insert(address(remote), nothing, 0);
        put.map_err(Error::map("write", PROBES))
    }

    fn send(&mut self, requests: &[Request]) {
        let mut kept_in = None;
        for one in requests {
            let Err((why, error)) = self.sockets.send(one, self.local.port, &payload(one)) else {
                continue;
            };
            self.rounds.send_failed(one, why);
            if why == SendError::Local {
                kept_in = Some((one.ends.1, error));
            }
        }
        match kept_in {
            Some((remote, error)) if self.can_send => {
                self.can_send = false;
                warn!(%remote, %error, "path probes cannot be sent: does a firewall on this host stop UDP to the tunnels' port?");
            }
            None if !self.can_send => {
                self.can_send = true;
                info!("path probes can be sent again");
            }
            Some(_) | None => {}
        }
    }
}

/// The UDP payload of a probe, padded so that the IP packet has the requested size.
fn payload(one: &Request) -> Vec<u8> {
    let sent = u64::try_from(monotonic().as_nanos()).unwrap_or(u64::MAX);
    let mut payload = request(one.sequence, one.nonce, sent).to_vec();
    let headers = if one.ends.1.is_ipv4() { 20 + 8 } else { 40 + 8 };
    let length = usize::from(one.size).saturating_sub(headers);
    payload.resize(length.max(payload.len()), 0);
    payload
}

fn forget(probed: &mut HashMap<MapData, Address, Probed>, remote: Address) -> Result<(), Error> {
    crate::bpf::maps::ignore_missing(probed.remove(&remote)).map_err(Error::map("write", PROBES))
}

/// Reads the monotonic clock, which the eBPF programs also use.
fn monotonic() -> Duration {
    let time = clock_gettime(ClockId::CLOCK_MONOTONIC);
    let nanoseconds = time.map_or(0, |time| time.num_nanoseconds());
    Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(0))
}
