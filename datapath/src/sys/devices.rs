//! Creates the bridges and taps through which Fabric shares state with the routing daemon.

use std::fs::File;
use std::os::fd::AsRawFd as _;

use nix::errno::Errno;
use nix::libc;
use rtnetlink::packet_route::link::{In6AddrGenMode, LinkMessage};
use rtnetlink::{LinkBridge, LinkMessageBuilder};

use super::links::addr_gen_mode;
use super::netlink::{Link, Netlink};
use crate::error::Error;

const TUN: &str = "/dev/net/tun";

/// Creates a tap. Unless it is `persistent`, it vanishes when the file is closed.
pub(crate) fn create_tap(name: &str, persistent: bool) -> Result<File, Error> {
    let file = File::options().read(true).write(true).open(TUN);
    let file = file.map_err(Error::file("open", TUN))?;
    // SAFETY: an `ifreq` of zeros is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    let room = &mut request.ifr_name[..libc::IFNAMSIZ - 1];
    room.iter_mut().zip(name.bytes()).for_each(|(to, byte)| *to = byte as _);
    request.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI) as _;
    let failed = |errno: Errno| Error::Netlink {
        action: format!("create the tap {name}"),
        source: errno.into(),
    };
    // SAFETY: the descriptor is open, and the request lives until the call returns.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) }).map_err(failed)?;
    // SAFETY: the descriptor is open, and the argument is a number.
    let set = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETPERSIST, libc::c_ulong::from(persistent)) };
    Errno::result(set).map_err(failed)?;
    Ok(file)
}

/// The request for a bridge in the down state. With a fixed address, it keeps its neighbours when its ports change.
pub(crate) fn bridge(name: &str, mac: [u8; 6]) -> LinkMessage {
    let builder = LinkMessageBuilder::<LinkBridge>::new(name);
    builder.address(mac.into()).mcast_snooping(false).build()
}

impl Netlink {
    pub(crate) async fn create_link(&self, name: &str, message: LinkMessage) -> Result<Link, Error> {
        let created = self.handle.link().add(message).execute().await;
        created.map_err(Error::netlink(format!("create {name}")))?;
        self.existing_link(name).await
    }

    pub(crate) async fn existing_link(&self, name: &str) -> Result<Link, Error> {
        self.link_named(name).await?.ok_or_else(|| Error::Netlink {
            action: format!("find {name}"),
            source: Errno::ENODEV.into(),
        })
    }

    /// Keeps an interface from getting an IPv6 link-local address. Unlike `disable_host_stack`, it permits IPv6 routes and
    /// neighbours.
    pub(crate) async fn disable_link_local(&self, link: &Link) -> Result<(), Error> {
        let message = addr_gen_mode(link.ifindex, In6AddrGenMode::None);
        match self.change(message, format!("configure {}", link.name)).await {
            // The kernel has no IPv6.
            Err(e) if matches!(e.errno(), Some(libc::EAFNOSUPPORT | libc::EOPNOTSUPP)) => Ok(()),
            other => other,
        }
    }
}
