//! The private network namespace of the encrypted tunnels. A bind mount keeps it, and its devices, without the daemon.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use futures::TryStreamExt as _;
use ipnet::IpNet;
use membership::id::NodeId;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use overlay::fact::Vtep;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteMetric, RouteProtocol};

use super::kernel::Kernel;
use super::plan::Route;
use super::userspace;
use crate::error::Error;
use crate::sys::netlink::{Netlink, route_mtu};
use crate::sys::netns::Namespace;

/// The folder of the mounts. It is not `/run/netns`, where other tools delete namespaces and attach workloads.
const FOLDER: &str = "/run/fabric-encryption";
const OWN_NAMESPACE: &str = "/proc/thread-self/ns/net";
const LOOPBACK: u32 = 1;
/// A new namespace inherits these from the host. During a rotation, packets arrive by another device than replies take.
const DISABLED: [&str; 3] = ["conf/all/rp_filter", "conf/default/rp_filter", "ip_forward"];

/// The open namespace.
#[derive(Debug)]
pub(crate) struct PrivateNetwork {
    pub(crate) namespace: Namespace,
    /// The host's namespace.
    pub(crate) host: Namespace,
    pub(crate) netlink: Netlink,
    pub(super) wireguard: Kernel,
}

fn path(node: NodeId) -> PathBuf {
    Path::new(FOLDER).join(node.as_str())
}

/// Creates the namespace of a node's encrypted tunnels, unless it exists, and the folder for the sockets of a userspace
/// WireGuard. The daemon does so on demand, but cannot inside systemd's sandbox.
pub fn prepare_encryption(node: NodeId) -> Result<(), Error> {
    let path = path(node);
    if Namespace::open(&path).is_ok() {
        return Ok(());
    }
    let create = || {
        DirBuilder::new().recursive(true).mode(0o700).create(FOLDER)?;
        fs::create_dir_all(userspace::SOCKETS)?;
        File::create(&path)?;
        unshare(CloneFlags::CLONE_NEWNET)?;
        Ok(mount(
            Some(OWN_NAMESPACE),
            &path,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?)
    };
    let created = std::thread::scope(|scope| scope.spawn(create).join());
    let created = created.map_err(|_| Error::Thread(path.clone()))?;
    created.map_err(|source| Error::Encryption {
        problem: format!(
            "cannot create the namespace {}: restart fabric-node, or run `fabric-node prepare` outside its sandbox",
            path.display()
        ),
        source: Some(source),
    })
}

/// Removes the namespace, and with it the devices. Returns its path if it existed.
pub(crate) fn purge(node: NodeId) -> Result<Option<PathBuf>, Error> {
    let path = path(node);
    if !path.exists() {
        return Ok(None);
    }
    // If it is no mount point, the file can be removed anyway.
    let _ = umount2(&path, MntFlags::MNT_DETACH);
    fs::remove_file(&path).map_err(Error::file("remove", &path))?;
    Ok(Some(path))
}

impl PrivateNetwork {
    /// Opens the namespace, which is created if necessary. `shared` keeps it for as long as the process lives.
    pub(super) fn open(node: NodeId, shared: &OnceLock<Namespace>) -> Result<Self, Error> {
        let open = |path: &Path| Namespace::open(path).map_err(Error::file("open", path));
        let namespace = match shared.get() {
            Some(namespace) => namespace,
            None => {
                prepare_encryption(node)?;
                let namespace = open(&path(node))?;
                shared.get_or_init(|| namespace)
            }
        };
        let runtime = tokio::runtime::Handle::current();
        let (netlink, wireguard) = namespace.call(|| {
            for key in DISABLED {
                let path = Path::new("/proc/sys/net/ipv4").join(key);
                fs::write(&path, "0").map_err(Error::file("write", path))?;
            }
            let _runtime = runtime.enter();
            Ok::<_, Error>((Netlink::connect()?, Kernel::connect()?))
        })??;
        Ok(Self {
            namespace: namespace.try_clone()?,
            host: open(Path::new(OWN_NAMESPACE))?,
            netlink,
            wireguard,
        })
    }

    /// Gives the loopback interface this host's published addresses, and no others.
    pub(super) async fn set_addresses(&self, own: &Vtep) -> Result<(), Error> {
        let addresses = self.netlink.handle.address();
        let failed = || Error::netlink("set the addresses of the encrypted tunnels");
        let listed: Vec<_> = self.netlink.dump_addresses().try_collect().await.map_err(failed())?;
        let mut missing = Vec::from_iter(own.addresses());
        for message in listed.into_iter().filter(|it| it.header.index == LOOPBACK) {
            let ip = message.attributes.iter().find_map(|attribute| match attribute {
                AddressAttribute::Address(ip) if !ip.is_loopback() => Some(*ip),
                _ => None,
            });
            match ip {
                Some(ip) if missing.contains(&ip) => missing.retain(|it| *it != ip),
                Some(_) => addresses.del(message).execute().await.map_err(failed())?,
                None => {}
            }
        }
        if let Some(loopback) = self.netlink.link(LOOPBACK).await?.filter(|it| !it.up) {
            self.netlink.up(&loopback).await?;
        }
        for ip in missing {
            let mut request = addresses.add_ip(LOOPBACK, ip, IpNet::from(ip).prefix_len());
            request.message_mut().header.flags = AddressHeaderFlags::NoDad;
            request.execute().await.map_err(failed())?;
        }
        Ok(())
    }

    /// Makes these the only routes. Each is replaced atomically.
    pub(super) async fn set_routes(&self, wanted: impl Iterator<Item = &Route>) -> Result<(), Error> {
        let routes = self.netlink.handle.route();
        let failed = || Error::netlink("set the routes of the encrypted tunnels");
        let mut installed = BTreeMap::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let listed: Vec<_> = self.netlink.dump_routes(family).try_collect().await.map_err(failed())?;
            let ours = listed
                .into_iter()
                .filter(|it| it.header.protocol == RouteProtocol::Static);
            installed.extend(ours.filter_map(|message| Some((destination(&message)?, message))));
        }
        for route in wanted {
            let is_installed = installed.remove(&route.remote).is_some_and(|it| {
                it.attributes.contains(&RouteAttribute::Oif(route.ifindex)) && route_mtu(&it) == Some(route.mtu)
            });
            if !is_installed {
                routes.replace(message(route)).execute().await.map_err(failed())?;
            }
        }
        for stale in installed.into_values() {
            routes.del(stale).execute().await.map_err(failed())?;
        }
        Ok(())
    }
}

fn destination(route: &RouteMessage) -> Option<IpAddr> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(v4)) => Some((*v4).into()),
        RouteAttribute::Destination(RouteAddress::Inet6(v6)) => Some((*v6).into()),
        _ => None,
    })
}

fn message(route: &Route) -> RouteMessage {
    let mut message = match route.remote {
        IpAddr::V4(v4) => RouteMessageBuilder::<std::net::Ipv4Addr>::new_static()
            .destination_prefix(v4, 32)
            .build(),
        IpAddr::V6(v6) => RouteMessageBuilder::<std::net::Ipv6Addr>::new_static()
            .destination_prefix(v6, 128)
            .build(),
    };
    message.attributes.extend([
        RouteAttribute::Oif(route.ifindex),
        RouteAttribute::Metrics(vec![RouteMetric::Mtu(route.mtu)]),
    ]);
    message
}
