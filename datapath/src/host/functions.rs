//! The public methods for loading, listing and removing functions, and for chains.

use std::path::Path;

use membership::id::Label;
use overlay::name::DomainName;

use super::datapath::Datapath;
use crate::error::Error;
use crate::function::steps::PackageSource;
use crate::function::steps::status::StepReport;
use crate::function::{FailMode, FunctionError, FunctionHook, LoadedFunction};
use crate::sys::clock::seconds;

impl Datapath {
    /// The functions of all domains, by domain and hook, in the order in which they run.
    pub fn functions(&self) -> Result<Vec<LoadedFunction>, FunctionError> {
        self.functions.functions(&self.state)
    }

    /// Appends the function in an object file to a domain's chain, or replaces the one of this name. A failure leaves
    /// the chain unchanged.
    pub fn load_function(
        &mut self,
        domain: &DomainName,
        name: &Label,
        hook: FunctionHook,
        path: &Path,
        fail: FailMode,
    ) -> Result<LoadedFunction, FunctionError> {
        self.may_change()?;
        self.functions
            .load_function(&mut self.state, domain, name, hook, path, fail)
    }

    /// Gives a domain that was never applied a local ID, so that functions can be loaded before its first port.
    pub fn reserve_domain(&mut self, domain: &DomainName) -> Result<(), Error> {
        self.assign_names(domain, [].into_iter()).map(drop)
    }

    /// Removes a function. Packets in flight finish the old chain.
    pub fn remove_function(&mut self, domain: &DomainName, name: &Label) -> Result<(), FunctionError> {
        self.may_change()?;
        self.functions.remove_function(&mut self.state, domain, name)
    }

    /// Sets where chains get their packages from. Call it before applying any domain.
    pub fn set_packages(&mut self, source: PackageSource) {
        self.steps.packages = source;
    }

    /// Loads the functions whose package was missing.
    pub fn retry_packages(&mut self) -> Result<(), Error> {
        self.steps.retry(&self.state.maps)
    }

    /// Reports the steps of the chains that run on this host.
    pub fn steps(&self) -> Result<Vec<StepReport>, Error> {
        self.steps.reports(&self.state.maps, seconds())
    }

    /// Whether [`Self::probe_appliances`] has anything to do.
    #[must_use]
    pub fn has_appliances(&self) -> bool {
        self.steps.has_probes()
    }

    /// Sends one health probe through each appliance instance.
    pub fn probe_appliances(&mut self) -> Result<(), Error> {
        self.steps.probe().map_err(Error::file("use", "a packet socket"))
    }

    /// Reads the loaded functions back from the kernel.
    pub(crate) fn find_functions(&mut self) -> Result<(), Error> {
        self.functions.read_back(&self.state, self.upgrade.is_pending())
    }

    /// Fails during an upgrade, because the other build's active tables reference the chains and cannot be read.
    fn may_change(&mut self) -> Result<(), FunctionError> {
        if self.upgrade.is_pending() {
            return Err(FunctionError::Succession);
        }
        Ok(self.recover()?)
    }
}
