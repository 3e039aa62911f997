//! The harness of the scenario tests. A scenario is a module under `scenarios/` that starts a uniquely named cluster
//! with `deploy/lab.sh`, runs its steps on it in order, and removes it even if steps fail.
//!
//! | module | purpose |
//! |---|---|
//! | [`scenario`] | **start here**: defines, runs and reports the steps of a scenario |
//! | [`runner`] | running scenarios side by side |
//! | [`lab`] | a test cluster: its hosts and workloads, and `fabricctl` on its hosts |
//! | [`netns`] | running code and commands in a network namespace |
//! | [`deadline`] | polling for a condition, with a timeout |
//! | [`flow`] | TCP and UDP between two workloads |
//! | [`numbered`] | sequence-numbered datagrams that reveal packet loss |
//! | [`load`] | ten thousand continuous flows between two workloads |
//! | [`places`] | many workloads whose interfaces outlive their endpoints, to see which one answers for an address |
//! | [`chatter`] | all-to-all traffic, with a record of what each workload receives |
//! | [`api`] | API calls over a daemon's Unix socket |
//! | [`clients`] | continuous API writes, with a record of the acknowledged ones |
//! | [`fault`] | pausing a daemon, wiping a host's kernel state, simulating another build's pins |
//! | [`rng`] | seeded random numbers |
//! | [`capture`], [`tshark`] | packet capture, and dissection with Wireshark |
//! | [`frame`], [`wire`] | building and sending raw frames |
//! | [`inject`] | a lab's addresses for crafted frames, and frame injection |
//! | [`guest`] | a simulated VM behind a tap with segmentation offload |
//! | [`machine`] | QEMU with a tap, which can be killed and started again |
//! | [`peer`] | a standalone daemon outside a lab |
//! | [`tenant`], [`vm`] | a domain for one test, and guests in it that can migrate |
//! | [`sandbox`] | system daemons with a private `/etc` and host name |
//! | [`cni`], [`dhcp`] | direct calls of the CNI plugin and the DHCP server |

pub mod api;
pub mod capture;
pub mod chatter;
pub mod clients;
pub mod cni;
mod compat;
pub mod deadline;
pub mod dhcp;
pub mod fault;
pub mod flow;
pub mod frame;
pub mod guest;
pub mod inject;
pub mod lab;
pub mod load;
pub mod machine;
pub mod netns;
pub mod numbered;
pub mod peer;
pub mod places;
pub mod rng;
pub mod runner;
pub mod sandbox;
pub mod scenario;
pub mod tenant;
pub mod tftp;
pub mod tshark;
pub mod vm;
pub mod wire;

pub use self::compat::root::*;
