//! Third-party functions and their order in a domain's chains.
//!
//! A function is loaded from a local object file and runs after those loaded before it. Replacing one takes effect
//! atomically, with one update of the domain's map entry. The `FUNCTIONS` map records the content of each slot, so a
//! restarted or upgraded daemon can recover the chains.

mod check;
mod error;
mod instance;
mod instructions;
mod slot_contents;
mod slots;
mod source;
pub(crate) mod steps;
pub(crate) mod tester;
mod verifier;

use std::path::Path;

pub use check::{InvalidFunction, check_portable};
use datapath_common::{Domain, FUNCTION_OPEN, FUNCTION_PACKET, Function, slot};
pub use error::FunctionError;
use membership::id::Label;
pub use overlay::function::check_layout;
use overlay::name::DomainName;

use self::slot_contents::SlotContents;
use self::slots::Chains;
use crate::bpf::maps::state::MapState;
use crate::error::Error;
use crate::sys::grace;
use crate::table::ids::Name;
use crate::table::registry::{Entry, Operation};

/// When a function runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FunctionHook {
    /// Once per flow, on the slow path.
    Flow,
    /// For each packet.
    Packet,
}

/// What happens to a packet if a function cannot run or returns an invalid verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailMode {
    /// The packet continues as if the function were absent.
    Open,
    /// The packet is dropped (`function_failed`).
    Closed,
}

/// A loaded function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedFunction {
    /// The domain whose packets it sees.
    pub domain: DomainName,
    /// Its name.
    pub name: Label,
    /// When it runs.
    pub hook: FunctionHook,
    /// Its position in the hook's chain, from 0.
    pub position: u32,
    /// What happens to a packet if it fails.
    pub fail: FailMode,
    /// How often it failed.
    pub failures: u64,
    /// The first 16 bytes of the SHA-256 of its object file.
    pub digest: [u8; 16],
}

/// The loaded functions of all domains.
#[derive(Debug, Default)]
pub(crate) struct Functions {
    chains: Chains,
    expected: SlotContents,
}

impl Functions {
    /// The local IDs of the domains that have functions.
    pub(crate) fn domains(&self) -> impl IntoIterator<Item = u32> {
        self.chains.domains()
    }

    /// Lists the functions of all domains, sorted by domain, hook and position.
    pub(crate) fn functions(&self, state: &MapState) -> Result<Vec<LoadedFunction>, FunctionError> {
        let entries = state.maps.functions.read()?;
        let mut found = Vec::new();
        for (slot, position) in self.chains.slots() {
            let Some(function) = entries.get(&slot) else { continue };
            let domain = state.ids.name(function.domain).map(|name| name.domain.clone());
            if let (Some(domain), Some(name)) = (domain, name_of(function)) {
                found.push(LoadedFunction {
                    domain,
                    name,
                    hook: hook_of(function),
                    position,
                    fail: if function.flags & FUNCTION_OPEN != 0 {
                        FailMode::Open
                    } else {
                        FailMode::Closed
                    },
                    failures: function.failures,
                    digest: function.digest,
                });
            }
        }
        found.sort_by(|a, b| (&a.domain, a.hook, a.position).cmp(&(&b.domain, b.hook, b.position)));
        Ok(found)
    }

    /// Loads an object file and appends it to the domain's chain for `hook`, or replaces the function of the same name.
    /// The domain must be installed on this host. A failure leaves the chain unchanged.
    pub(crate) fn load_function(
        &mut self,
        state: &mut MapState,
        domain: &DomainName,
        name: &Label,
        hook: FunctionHook,
        path: &Path,
        fail: FailMode,
    ) -> Result<LoadedFunction, FunctionError> {
        let number = Self::domain_id(state, domain)?;
        let program = check::load(path)?;
        let entry = Function {
            domain: number,
            flags: flags(hook, fail),
            failures: 0,
            digest: program.digest,
            name: encoded(name),
        };
        let before = self.functions(state)?;
        let same = before.iter().find(|f| f.domain == *domain && f.name == *name);
        let position = match same {
            Some(old) if old.hook != hook => return Err(FunctionError::OtherHook(name.clone())),
            Some(old) => {
                let at = self.chains.slot(number, hook, old.position);
                let mut members = self.members(state, number, hook, |slot| slot != at)?;
                members.insert(members.len().min(old.position as usize), (Some(program), entry));
                self.move_chain(state, number, hook, &members)?;
                old.position
            }
            None => {
                let position = self.append(state, number, hook, &program, entry)?;
                self.write_chains(state, number)?;
                position
            }
        };
        self.record_slots(state)?;
        Ok(LoadedFunction {
            domain: domain.clone(),
            name: name.clone(),
            hook,
            position,
            fail,
            failures: 0,
            digest: entry.digest,
        })
    }

    /// Removes a function. Packets in flight finish the old chain.
    pub(crate) fn remove_function(
        &mut self,
        state: &mut MapState,
        domain: &DomainName,
        name: &Label,
    ) -> Result<(), FunctionError> {
        let all = self.functions(state)?;
        let Some(gone) = all.iter().find(|f| f.domain == *domain && f.name == *name) else {
            return Err(FunctionError::NoFunction {
                domain: domain.clone(),
                name: name.clone(),
            });
        };
        let (number, hook) = (Self::domain_id(state, domain)?, gone.hook);
        let gone = self.chains.slot(number, hook, gone.position);
        let members = self.members(state, number, hook, |slot| slot != gone)?;
        self.move_chain(state, number, hook, &members)?;
        Ok(self.record_slots(state)?)
    }

    /// The programs and entries of a chain, in order, for the slots that `wanted` accepts. A program that was removed externally
    /// stays missing.
    fn members(
        &self,
        state: &MapState,
        number: u32,
        hook: FunctionHook,
        wanted: impl Fn(u32) -> bool,
    ) -> Result<Vec<(Option<verifier::Program>, Function)>, Error> {
        let mut members = Vec::new();
        for slot in self.chains.get(number, hook).slots().filter(|slot| wanted(*slot)) {
            if let Some(entry) = state.maps.functions.get(&slot)? {
                members.push((
                    state.maps.chain.get(&slot)?.map(verifier::program_by_id).transpose()?,
                    entry,
                ));
            }
        }
        Ok(members)
    }

    /// Replaces a chain atomically: writes `members` to unused slots, switches the domain to them, and clears the old
    /// slots after an RCU grace period.
    fn move_chain(
        &mut self,
        state: &mut MapState,
        number: u32,
        hook: FunctionHook,
        members: &[(Option<verifier::Program>, Function)],
    ) -> Result<(), FunctionError> {
        let old = self.chains.get(number, hook);
        let fresh = match u32::try_from(members.len()) {
            Ok(0) | Err(_) => slots::Chain::NONE,
            Ok(count) => self.chains.free(hook).ok_or(FunctionError::NoRoom)?.with_count(count),
        };
        for ((program, entry), to) in members.iter().zip(fresh.slots()) {
            if let Err(error) = Self::place(state, to, program.as_ref(), *entry) {
                Self::clear(state, fresh.slots())?;
                return Err(error.into());
            }
        }
        self.chains.set(number, hook, fresh);
        self.write_chains(state, number)?;
        grace::wait();
        Ok(Self::clear(state, old.slots())?)
    }

    /// Appends a function to a chain and returns its position.
    fn append(
        &mut self,
        state: &MapState,
        number: u32,
        hook: FunctionHook,
        program: &verifier::Program,
        entry: Function,
    ) -> Result<u32, FunctionError> {
        let mut chain = self.chains.get(number, hook);
        if chain.is_full() {
            return Err(FunctionError::TooMany);
        }
        if chain.is_empty() {
            chain = self.chains.free(hook).ok_or(FunctionError::NoRoom)?;
        }
        let position = chain.count();
        Self::place(state, chain.first() + position, Some(program), entry)?;
        self.chains.set(number, hook, chain.with_count(position + 1));
        Ok(position)
    }

    /// Fills an unused slot: first the metadata, then the program.
    fn place(state: &MapState, slot: u32, program: Option<&verifier::Program>, entry: Function) -> Result<(), Error> {
        let put = |stopped: crate::sys::map_handle::BatchError| stopped.error;
        state.maps.functions.put(&[(slot, entry)]).map_err(put)?;
        program.map_or(Ok(()), |program| {
            state.maps.chain.put(&[(slot, program.fd())]).map_err(put)
        })
    }

    fn clear(state: &MapState, slots: impl Iterator<Item = u32>) -> Result<(), Error> {
        let slots: Vec<u32> = slots.collect();
        let stopped = |stopped: crate::sys::map_handle::BatchError| stopped.error;
        state.maps.chain.remove(&slots).map_err(stopped)?;
        state.maps.functions.remove(&slots).map_err(stopped)
    }

    /// Writes the domain's chains to its map entry, if it is installed, and invalidates its cached flows.
    fn write_chains(&self, state: &mut MapState, number: u32) -> Result<(), Error> {
        let Some(domain) = state.installed.tables().domains.get(&number) else {
            return Ok(());
        };
        let domain = self.chains.with_chains(number, *domain);
        state.apply(&[
            Operation::Put(Entry::Domain(number, domain)),
            Operation::Bump(slot::domain(number)),
        ])
    }

    fn domain_id(state: &MapState, domain: &DomainName) -> Result<u32, FunctionError> {
        let name = Name {
            domain: domain.clone(),
            endpoint: None,
        };
        let number = state.ids.id(&name);
        number.ok_or_else(|| FunctionError::NoDomain(domain.clone()))
    }

    /// Recovers the chains from the kernel's maps, and clears the slots that a crashed daemon left half-written. While
    /// `upgrading`, those slots are kept, because the other build's tables may reference them.
    pub(crate) fn read_back(&mut self, state: &MapState, upgrading: bool) -> Result<(), Error> {
        let entries = state.maps.functions.read()?;
        let is_filled = |slot: u32| matches!(state.maps.chain.get(&slot), Ok(Some(_)));
        let (chains, stale) = Chains::recover(&entries, &state.installed.tables().domains, is_filled);
        self.chains = chains;
        if !upgrading {
            if !stale.is_empty() {
                grace::wait();
            }
            Self::clear(state, stale.into_iter())?;
        }
        self.record_slots(state)
    }

    /// Gives the entries of domains their current chains, which may have changed since the operations were planned.
    pub(crate) fn set_chains(&self, operations: &mut [Operation]) {
        for operation in operations {
            if let Operation::Put(Entry::Domain(id, domain)) = operation {
                *domain = self.chains.with_chains(*id, *domain);
            }
        }
    }

    /// Corrects the chains in a domain's installed entry.
    pub(crate) fn link_chains(&self, state: &mut MapState, id: u32) -> Result<(), Error> {
        let installed = state.installed.tables().domains.get(&id);
        if installed.is_none_or(|domain| *domain == self.chains.with_chains(id, *domain)) {
            return Ok(());
        }
        self.write_chains(state, id)
    }
}

fn flags(hook: FunctionHook, fail: FailMode) -> u32 {
    let packet = if hook == FunctionHook::Packet {
        FUNCTION_PACKET
    } else {
        0
    };
    packet | if fail == FailMode::Open { FUNCTION_OPEN } else { 0 }
}

fn hook_of(function: &Function) -> FunctionHook {
    if function.flags & FUNCTION_PACKET != 0 {
        FunctionHook::Packet
    } else {
        FunctionHook::Flow
    }
}

fn encoded(name: &Label) -> [u8; 64] {
    let mut bytes = [0; 64];
    bytes
        .iter_mut()
        .zip(name.as_str().bytes())
        .for_each(|(to, byte)| *to = byte);
    bytes
}

fn name_of(function: &Function) -> Option<Label> {
    let end = function.name.iter().position(|byte| *byte == 0)?;
    std::str::from_utf8(function.name.get(..end)?).ok()?.parse().ok()
}

/// The encoded chain that a domain's entry holds for a hook.
fn encoded_chain(domain: &Domain, hook: FunctionHook) -> u32 {
    match hook {
        FunctionHook::Flow => domain.chain_flow,
        FunctionHook::Packet => domain.chain_packet,
    }
}
