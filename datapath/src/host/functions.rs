//! The public methods for loading, listing and removing functions.

use std::path::Path;

use membership::id::Label;
use overlay::name::DomainName;

use super::datapath::Datapath;
use crate::error::Error;
use crate::function::{FailMode, FunctionError, FunctionHook, LoadedFunction};

impl Datapath {
    /// The functions of all domains, by domain and hook, in the order in which they run.
    pub fn functions(&self) -> Result<Vec<LoadedFunction>, FunctionError> {
        self.functions.functions(&self.state)
    }

    /// Appends the function in an object file to a domain's chain, or replaces the one of this name. A failure leaves the
    /// chain unchanged.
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

    /// Removes a function. Packets in flight finish the old chain.
    pub fn remove_function(&mut self, domain: &DomainName, name: &Label) -> Result<(), FunctionError> {
        self.may_change()?;
        self.functions.remove_function(&mut self.state, domain, name)
    }

    /// Reads the loaded functions back from the kernel.
    pub(crate) fn find_functions(&mut self) -> Result<(), Error> {
        self.functions.find_functions(&self.state, self.succession.is_pending())
    }

    /// Whether functions can be changed: what another build's tables say of them is not known, and stays in force.
    fn may_change(&mut self) -> Result<(), FunctionError> {
        if self.succession.is_pending() {
            return Err(FunctionError::Succession);
        }
        Ok(self.recover()?)
    }
}
