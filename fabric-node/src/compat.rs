//! Deprecated names of earlier releases. Each module here is re-exported by the module that had these names.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use crate::config::args::Settings;
use crate::config::output::Output;
use crate::config::{AdvertisedAddress, Config, SavedFlags};
use crate::ctl::Problem;

pub(crate) mod backup {
    #[deprecated = "renamed to `Header`"]
    pub type Head = crate::backup::Header;
    #[deprecated = "renamed to `SavedVersion`"]
    pub type Saved = crate::backup::SavedVersion;
}

pub(crate) mod config {
    #[deprecated = "renamed to `AdvertisedAddress`"]
    pub type Reached = crate::config::AdvertisedAddress;
    #[deprecated = "renamed to `SavedFlags`"]
    pub type Kept = crate::config::SavedFlags;
}

pub(crate) mod ctl_args_usage {
    #[deprecated = "renamed to `exit_with_usage`"]
    pub fn end(error: &clap::Error) -> ! {
        crate::ctl::args::usage::exit_with_usage(error)
    }
}

pub(crate) mod ctl {
    use std::path::Path;

    use crate::ctl::Problem;

    #[deprecated = "renamed to `node_id_at_socket`"]
    pub async fn node_behind(socket: &Path) -> Result<String, Problem> {
        crate::ctl::command::run::node_id_at_socket(socket).await
    }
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

impl Problem {
    #[deprecated = "renamed to `formatted`"]
    pub fn told(&self, output: Output) -> String {
        self.formatted(output)
    }
}
