//! Deprecated names of earlier releases. Each module here is re-exported by the module that had these names.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use crate::config::args::Settings;
use crate::config::{AdvertisedAddress, Config, SavedFlags};

pub(crate) mod config {
    #[deprecated = "renamed to `AdvertisedAddress`"]
    pub type Reached = crate::config::AdvertisedAddress;
    #[deprecated = "renamed to `SavedFlags`"]
    pub type Kept = crate::config::SavedFlags;
}

impl AdvertisedAddress {
    #[deprecated = "renamed to `with_default_port`"]
    pub fn at(self, port: u16) -> SocketAddr {
        self.with_default_port(port)
    }
}

impl Settings {
    #[deprecated = "renamed to `to_saved`"]
    pub fn kept(&self) -> SavedFlags {
        self.to_saved()
    }

    #[deprecated = "renamed to `apply_to`"]
    pub fn over(self, config: Config) -> Config {
        self.apply_to(config)
    }
}

impl SavedFlags {
    #[deprecated = "renamed to `remove`"]
    pub fn forget(data: &Path) -> io::Result<()> {
        Self::remove(data)
    }
}
