//! A simulated VM behind a tap, with virtio headers and checksum and segmentation offload. A namespace provides its
//! network stack, and threads copy frames, with their virtio headers, between the host's tap and the guest's.

use std::net::IpAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use anyhow::{Context as _, Result};
use tun_rs::{DeviceBuilder, Layer, SyncDevice};

use crate::lab::mac_text;
use crate::netns::{Netns, inside, run};

/// The virtio header (`struct virtio_net_hdr`), an Ethernet header and the largest GSO packet.
const FRAME_MAX: usize = 10 + 14 + 65536;

/// A running guest.
#[derive(Debug)]
pub struct Guest {
    /// Its namespace; its interface is `eth0`.
    pub netns: Netns,
    /// The number of GSO frames (larger than the MTU) that the guest sent.
    pub large_sent: Arc<AtomicU64>,
    /// The number of GSO frames that the guest received.
    pub large_received: Arc<AtomicU64>,
}

/// A guest's configuration.
#[derive(Debug)]
pub struct Setup<'a> {
    /// The name of the guest's namespace.
    pub netns: String,
    /// The host's namespace, where the tap is created.
    pub host: &'a str,
    /// The name of the tap on the host.
    pub tap: &'a str,
    pub mac: [u8; 6],
    pub mtu: usize,
    /// Its addresses with prefix lengths.
    pub addresses: &'a [(IpAddr, u8)],
}

impl Guest {
    /// Creates the taps and starts forwarding. Forwarding ends when the taps are deleted with their namespaces.
    pub fn start(setup: &Setup<'_>) -> Result<Self> {
        let netns = Netns::make(&setup.netns)?;
        let outside = Arc::new(inside(setup.host, || tap(setup.tap))?);
        let within = Arc::new(inside(&netns.name, || tap("eth0"))?);
        let ip = |arguments: &[&str]| run(Command::new("ip").args(["-n", &netns.name]).args(arguments)).map(drop);
        ip(&[
            "link",
            "set",
            "eth0",
            "address",
            &mac_text(setup.mac),
            "mtu",
            &setup.mtu.to_string(),
            "up",
        ])?;
        for (address, prefix) in setup.addresses {
            let nodad: &[&str] = if address.is_ipv6() { &["nodad"] } else { &[] };
            ip(&[
                &["address", "add", &format!("{address}/{prefix}"), "dev", "eth0"],
                nodad,
            ]
            .concat())?;
        }
        let (large_sent, large_received) = (Arc::default(), Arc::default());
        forward(
            Arc::clone(&within),
            Arc::clone(&outside),
            Arc::clone(&large_sent),
            setup.mtu,
        );
        forward(outside, within, Arc::clone(&large_received), setup.mtu);
        Ok(Self {
            netns,
            large_sent,
            large_received,
        })
    }
}

fn tap(name: &str) -> Result<SyncDevice> {
    let device = DeviceBuilder::new()
        .name(name)
        .layer(Layer::L2)
        .offload(true)
        .build_sync();
    device.with_context(|| format!("tap {name}"))
}

/// Spawns a thread that forwards frames until its source tap disappears, and counts those above the MTU.
fn forward(from: Arc<SyncDevice>, to: Arc<SyncDevice>, large: Arc<AtomicU64>, mtu: usize) {
    thread::spawn(move || {
        let mut buffer = vec![0; FRAME_MAX];
        while let Ok(count) = from.recv(&mut buffer) {
            if count > 10 + 14 + mtu {
                large.fetch_add(1, Ordering::Relaxed);
            }
            let Some(frame) = buffer.get(..count) else { return };
            // A tap that is down rejects frames, which are then dropped.
            let _ = to.send(frame);
        }
    });
}
