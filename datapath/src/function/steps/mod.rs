//! Writes chains to the maps. Steps and step lists go to unused slots, and one update of an endpoint's binding then
//! activates them, so no packet sees half a change.

mod gc;
mod install;
mod probe;
mod slots;
pub(crate) mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::os::fd::OwnedFd;

use aya::Ebpf;
use aya::maps::{MapData, PerCpuArray};
use datapath_common::abi::Context;
use datapath_common::slot;
use datapath_common::step::{
    Binding, LEG_LIST_SHIFT, LEG_NEEDS_DEVICE, STEP_APPLIANCE, STEP_MIRRORS, STEP_WRITES, STEPS_MAX, Step, StepCounts,
    StepList,
};
use membership::id::Label;
use overlay::forwarding::Forwarding;
use overlay::function::Digest;
use overlay::name::DomainName;

use self::install::Installed;
use self::slots::Slots;
use crate::bpf::bpffs::Pins;
use crate::bpf::former_ids;
use crate::bpf::maps::state::MapState;
use crate::bpf::maps::{Maps, shared};
use crate::bpf::resizable::Usage;
use crate::error::Error;
use crate::lower::Interfaces;
use crate::sys::map_handle::Cursor;
use crate::table::ids::DomainIds;
use crate::table::registry::Operation;

/// Reads a package file, if this host has it.
pub type PackageSource = Box<dyn Fn(&Digest) -> Option<Vec<u8>> + Send + Sync>;

/// A leg (one direction of a binding) that drops every packet: it uses list 0, whose step belongs to no domain.
const BLOCKED: u32 = 1;

/// The steps that one domain can have on a host.
const DOMAIN_STEPS_MAX: usize = 256;

/// The chains that select an endpoint of this host.
pub(crate) struct Steps {
    pub(crate) packages: PackageSource,
    domains: BTreeMap<DomainName, Domain>,
    bindings: BTreeMap<u32, Binding>,
    lists: Slots<StepList>,
    /// The ID of the program in each slot of `STEPS`.
    slots: Slots<Option<u32>>,
    /// During an upgrade, the former build's steps by slot.
    pub(crate) former: BTreeMap<u32, Step>,
    context: PerCpuArray<MapData, Context>,
    counts: PerCpuArray<MapData, StepCounts>,
    probe_socket: Option<OwnedFd>,
    /// The position of the GC in `STEP_FLOWS`.
    cursor: Cursor,
    gc_pause: u32,
}

#[derive(Default)]
struct Domain {
    chains: BTreeMap<Label, Vec<Installed>>,
    /// Interfaces that health probes can start from.
    interfaces: Vec<u32>,
}

impl Steps {
    pub(crate) fn open(ebpf: &Ebpf, maps: &Maps, pins: &Pins) -> Result<Self, Error> {
        let mut steps = Self {
            packages: Box::new(|_| None),
            domains: BTreeMap::new(),
            bindings: BTreeMap::new(),
            lists: Slots::new([]),
            slots: Slots::new([]),
            former: former_ids::steps(pins)?,
            context: shared(ebpf, "STEP_CONTEXT")?,
            counts: shared(ebpf, "STEP_COUNTS")?,
            probe_socket: None,
            cursor: Cursor::default(),
            gc_pause: 0,
        };
        steps.read_back(maps)?;
        Ok(steps)
    }

    /// Installs the chains of a domain's ports. Call it before the ports themselves are written. The inner error means
    /// that they exceed the domain's share, so the traffic that they select is dropped.
    pub(crate) fn apply(
        &mut self,
        state: &mut MapState,
        wanted: &Forwarding,
        numbers: &DomainIds,
        interfaces: &Interfaces,
    ) -> Result<Result<(), Error>, Error> {
        let ports = wanted.ports.iter().filter(|(name, _)| interfaces.contains_key(*name));
        let ports: Vec<_> = ports
            .filter_map(|(name, port)| Some((*numbers.endpoints.get(name)?, &port.options.chains.selected_by)))
            .collect();
        let (bindings, fits) = match self.install_all(state, wanted, numbers.domain, &ports) {
            Err(full @ Error::Full { .. }) => {
                let block = |names: &Vec<Label>| if names.is_empty() { 0 } else { BLOCKED };
                (
                    ports
                        .iter()
                        .map(|(endpoint, legs)| (*endpoint, legs.each_ref().map(block)))
                        .collect(),
                    Err(full),
                )
            }
            bindings => (bindings?, Ok(())),
        };
        if let Some(domain) = self.domains.get_mut(&wanted.domain) {
            domain.interfaces = interfaces.values().map(|it| it.ifindex).collect();
        }
        if bindings.iter().any(|(_, binding)| *binding != Binding::default()) {
            state.maps.resizable.allocate(Usage::Chains)?;
        }
        let differs =
            |(endpoint, binding): &(u32, Binding)| *binding != self.bindings.get(endpoint).copied().unwrap_or_default();
        let changed = Vec::from_iter(bindings.into_iter().filter(differs));
        self.bind(state, numbers.domain, &changed).map(|()| fits)
    }

    /// Loads the chains that the endpoints use, and returns each endpoint's binding.
    fn install_all(
        &mut self,
        state: &MapState,
        wanted: &Forwarding,
        domain: u32,
        ports: &[(u32, &[Vec<Label>; 2])],
    ) -> Result<Vec<(u32, Binding)>, Error> {
        let steps_of = |name: &Label| wanted.chains.get(name).map_or(0, Vec::len);
        let fits = |names: &[Label]| names.iter().map(steps_of).sum::<usize>() <= STEPS_MAX;
        let legs = ports.iter().flat_map(|(_, chains)| chains.iter());
        let used: BTreeSet<&Label> = legs.filter(|it| fits(it)).flatten().collect();
        let mut old = self.domains.remove(&wanted.domain).unwrap_or_default().chains;
        // Loading is slow and delays all domains, so the share is checked first.
        if used.iter().copied().map(steps_of).sum::<usize>() > DOMAIN_STEPS_MAX {
            return Err(Error::Full { table: "STEPS" });
        }
        let mut chains = BTreeMap::new();
        for (name, steps) in wanted.chains.iter().filter(|(name, _)| used.contains(name)) {
            let mut old = old.remove(name).unwrap_or_default();
            let steps = steps
                .iter()
                .map(|step| self.install(&state.maps, domain, step, &mut old));
            chains.insert(name.clone(), steps.collect::<Result<_, _>>()?);
        }
        let mut bindings = Vec::new();
        for &(endpoint, legs) in ports {
            let mut binding = [BLOCKED; 2];
            for (leg, names) in binding.iter_mut().zip(legs).filter(|(_, names)| fits(names)) {
                *leg = self.leg(&state.maps, domain, &chains, names)?;
            }
            bindings.push((endpoint, binding));
        }
        if !chains.is_empty() {
            self.domains.insert(
                wanted.domain.clone(),
                Domain {
                    chains,
                    interfaces: Vec::new(),
                },
            );
        }
        Ok(bindings)
    }

    fn bind(&mut self, state: &mut MapState, domain: u32, changed: &[(u32, Binding)]) -> Result<(), Error> {
        if changed.is_empty() {
            return Ok(());
        }
        let stopped = state.maps.step_bindings.put(changed).err();
        self.bindings.extend(
            changed[..stopped.as_ref().map_or(changed.len(), |it| it.done)]
                .iter()
                .copied(),
        );
        state.apply(&[Operation::Bump(slot::domain(domain))])?;
        stopped.map_or(Ok(()), |it| Err(it.error))
    }

    /// Encodes the leg, one direction of an endpoint's binding, that runs the named chains. Allocates a step list if
    /// needed.
    fn leg(
        &mut self,
        maps: &Maps,
        domain: u32,
        chains: &BTreeMap<Label, Vec<Installed>>,
        names: &[Label],
    ) -> Result<u32, Error> {
        let steps: Vec<_> = names.iter().filter_map(|name| chains.get(name)).flatten().collect();
        if steps.is_empty() {
            return Ok(0);
        }
        let list: StepList = std::array::from_fn(|index| steps.get(index).map_or(0, |it| it.slot));
        let known = self.lists.iter().find(|(_, it)| **it == list).map(|(index, _)| index);
        let index = known
            .or_else(|| self.lists.free(domain, |_| true))
            .ok_or(Error::Full { table: "STEP_LISTS" })?;
        if known.is_none() {
            maps.step_lists.put(&[(index, list)]).map_err(|stopped| stopped.error)?;
        }
        self.lists.insert(index, domain, list);
        let needs_device = steps
            .iter()
            .any(|it| it.flags & (STEP_WRITES | STEP_MIRRORS | STEP_APPLIANCE) != 0);
        Ok(index << LEG_LIST_SHIFT | if needs_device { LEG_NEEDS_DEVICE } else { 0 } | ((1 << steps.len()) - 1))
    }
}

impl fmt::Debug for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Steps")
            .field("bindings", &self.bindings)
            .finish_non_exhaustive()
    }
}
