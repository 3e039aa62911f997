//! Deprecated names of earlier releases. Each module here is re-exported by the module that had these names.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use serde_json::Value;

use crate::capture::Capture;
use crate::chatter::{Chatter, Received};
use crate::frame::Addresses;
use crate::lab::Lab;
use crate::load::Load;
use crate::places::{Event, Places};
use crate::rng::Rng;
use crate::tenant::Nic;

pub(crate) mod chatter {
    #[deprecated = "renamed to `Received`"]
    pub type Heard = crate::chatter::Received;
    #[deprecated = "renamed to `Participant`"]
    pub type Talker = crate::chatter::Participant;
    #[deprecated = "renamed to `TrafficPath`"]
    pub type Way = crate::chatter::TrafficPath;
}

pub(crate) mod clients {
    #[deprecated = "renamed to `WriteRecord`"]
    pub type Written = crate::clients::WriteRecord;
}

pub(crate) mod rng {
    #[deprecated = "renamed to `Rng`"]
    pub use crate::rng::Rng as Dice;
}

pub(crate) mod fault {
    use std::time::Duration;

    use crate::lab::Lab;

    #[deprecated = "renamed to `start_time`"]
    pub fn began(lab: &Lab, host: &str) -> anyhow::Result<Duration> {
        crate::fault::start_time(lab, host)
    }
    #[deprecated = "renamed to `wipe_kernel_state`"]
    pub fn strip(lab: &Lab, host: &str) -> anyhow::Result<()> {
        crate::fault::wipe_kernel_state(lab, host)
    }
    #[deprecated = "renamed to `simulate_other_build`"]
    pub fn to_another_build(lab: &Lab, host: &str) -> anyhow::Result<()> {
        crate::fault::simulate_other_build(lab, host)
    }
}

pub(crate) mod flow {
    use crate::lab::Workload;

    #[deprecated = "renamed to `check_connectivity`"]
    pub fn everything(from: &Workload, to: &Workload) -> anyhow::Result<()> {
        crate::flow::check_connectivity(from, to)
    }
}

pub(crate) mod frame {
    #[deprecated = "renamed to `Addresses`"]
    pub type Station = crate::frame::Addresses;
}

pub(crate) mod lab {
    use std::path::PathBuf;

    #[deprecated = "renamed to `tested_binaries`"]
    pub fn tested() -> anyhow::Result<PathBuf> {
        crate::lab::tested_binaries()
    }
}

pub(crate) mod root {
    #[deprecated = "renamed to `inject`"]
    pub use crate::inject as stage;
    #[deprecated = "renamed to `rng`"]
    pub use crate::rng as dice;
}

pub(crate) mod load {
    #[deprecated = "renamed to `STREAM_PORT`"]
    pub const ANSWERS_PORT: u16 = crate::load::STREAM_PORT;
}

pub(crate) mod places {
    #[deprecated = "renamed to `Event`"]
    pub use crate::places::Event as Seen;
}

pub(crate) mod scenario {
    #[deprecated = "renamed to `progress`"]
    pub fn say(what: impl std::fmt::Display) {
        crate::scenario::progress(what)
    }
}

pub(crate) mod inject {
    use serde_json::Value;

    #[deprecated = "renamed to `Origin`"]
    pub use crate::inject::Origin as From;
    #[deprecated = "renamed to `single_object`"]
    pub fn one(answer: Value) -> anyhow::Result<Value> {
        crate::inject::single_object(answer)
    }
}

impl Capture {
    #[deprecated = "renamed to `start_full`"]
    pub fn whole(netns: &str, interface: &str) -> anyhow::Result<Self> {
        Self::start_full(netns, interface)
    }
}

impl Chatter {
    #[deprecated = "renamed to `take_received`"]
    pub fn heard(&self) -> BTreeSet<Received> {
        self.take_received()
    }

    #[deprecated = "renamed to `next_epoch`"]
    pub fn next(&self) -> u64 {
        self.next_epoch()
    }
}

impl Rng {
    #[deprecated = "renamed to `below`"]
    pub fn roll(&mut self, sides: u64) -> u64 {
        self.below(sides)
    }
}

impl Lab {
    #[deprecated = "renamed to `converged_objects`"]
    pub fn agreed(&self, hosts: &[&str]) -> anyhow::Result<Value> {
        self.converged_objects(hosts)
    }
}

impl Load {
    #[deprecated = "renamed to `wait_for_progress`"]
    pub fn goes_on(&self, what: &str) -> anyhow::Result<()> {
        self.wait_for_progress(what)
    }
}

impl Places {
    #[deprecated = "renamed to `start_prober`"]
    pub fn asks(&mut self, number: usize, addresses: &[Ipv4Addr]) -> anyhow::Result<()> {
        self.start_prober(number, addresses)
    }

    #[deprecated = "renamed to `next_epoch`"]
    pub fn next(&self) -> u64 {
        self.next_epoch()
    }

    #[deprecated = "renamed to `take_events`"]
    pub fn seen(&self) -> BTreeSet<Event> {
        self.take_events()
    }
}

impl Nic {
    #[deprecated = "renamed to `router_addresses`"]
    pub fn gateways(self) -> [IpAddr; 2] {
        self.router_addresses()
    }

    #[deprecated = "renamed to `frame_addresses`"]
    pub fn station(self, like: IpAddr) -> Addresses {
        self.frame_addresses(like)
    }
}
