//! Follows changes of the addresses that the daemon detected at startup.
//!
//! The mesh, the datapath, the path probes and discovery all depend on them, so the daemon executes itself again. It
//! keeps its process ID, and forwarding continues.

use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;
use std::{env, io};

use nix::ifaddrs::getifaddrs;

use super::host;
use crate::config::Config;
use crate::config::resolve::Addresses;

const INTERVAL: Duration = Duration::from_secs(1);

/// The advertised addresses, and the local one behind NAT.
pub(super) fn in_use(config: &Config, addresses: &Addresses) -> Vec<IpAddr> {
    let local = addresses.ipv4.map(|it| host::local_ipv4(config, it).into());
    addresses.advertise.iter().map(|it| it.ip()).chain(local).collect()
}

/// Resolves when the daemon needs other addresses than `used`.
pub(super) async fn changed(config: &Config, used: &[IpAddr]) {
    loop {
        membership::timer::sleep(INTERVAL).await;
        let Ok(detected) = config.addresses(&host::read()).map(|it| in_use(config, &it)) else {
            continue;
        };
        if replaces(&detected, used, is_assigned) {
            tracing::info!(?used, ?detected, "the host's addresses changed: reinitialising");
            return;
        }
    }
}

/// Whether a detected address requires a restart: only if no address of its family is both in use and still assigned. A
/// moved default route or a new temporary IPv6 address therefore changes nothing.
fn replaces(detected: &[IpAddr], used: &[IpAddr], is_assigned: impl Fn(IpAddr) -> bool) -> bool {
    let is_served = |new: &IpAddr| {
        used.iter()
            .any(|old| old.is_ipv4() == new.is_ipv4() && is_assigned(*old))
    };
    detected
        .iter()
        .any(|new| !used.contains(new) && !is_served(new) && is_assigned(*new))
}

fn is_assigned(ip: IpAddr) -> bool {
    let mut assigned = getifaddrs().into_iter().flatten().filter_map(|it| it.address);
    assigned.any(|address| match ip {
        IpAddr::V4(ip) => address.as_sockaddr_in().is_some_and(|it| it.ip() == ip),
        IpAddr::V6(ip) => address.as_sockaddr_in6().is_some_and(|it| it.ip() == ip),
    })
}

/// Executes this program again with the same arguments. Returns only on failure.
pub(super) fn reexecute() -> io::Error {
    match env::current_exe() {
        Ok(program) => Command::new(program).args(env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replaced_address_or_new_family_triggers_restart() {
        let [old, new, six] = ["192.0.2.1", "192.0.2.2", "2001:db8::1"].map(|it| it.parse().expect("valid"));
        assert!(replaces(&[new], &[old], |it| it == new));
        assert!(replaces(&[old, six], &[old], |_| true));
        assert!(!replaces(&[new], &[old], |_| true));
        assert!(!replaces(&[old], &[old, six], |it| it == old));
        assert!(!replaces(&[new], &[old], |_| false));
    }
}
