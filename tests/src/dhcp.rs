//! A minimal DHCPv4 client (RFC 2131), for load that real clients cannot generate.

use std::net::{Ipv4Addr, UdpSocket};

use anyhow::{Context as _, Result, ensure};

use crate::deadline::DEADLINE;
use crate::vm::Vm;

const DISCOVER: u8 = 1;
const REQUEST: u8 = 3;

/// A DHCP client in a test VM. The VM must be in the network `lan` and must already have a default route.
#[derive(Debug)]
pub struct Client {
    socket: UdpSocket,
    mac: [u8; 6],
}

impl Client {
    /// Binds the client port.
    pub fn new(vm: &Vm<'_>) -> Result<Self> {
        let socket = vm.udp(Ipv4Addr::UNSPECIFIED.into(), 68)?;
        socket.set_broadcast(true)?;
        socket.set_read_timeout(Some(DEADLINE))?;
        Ok(Self {
            socket,
            mac: vm.nic.mac(),
        })
    }

    /// A DHCPDISCOVER.
    #[must_use]
    pub fn discover(&self) -> Vec<u8> {
        self.message(DISCOVER, &[])
    }

    /// Obtains a lease without retransmitting.
    pub fn lease(&self) -> Result<Ipv4Addr> {
        let offered = self.exchange(&self.discover())?;
        // Server identifier and requested address.
        let options = [&[54, 4, 10, 1, 0, 1, 50, 4][..], &offered.octets()].concat();
        let leased = self.exchange(&self.message(REQUEST, &options))?;
        ensure!(leased == offered, "offered {offered}, but leased {leased}");
        Ok(leased)
    }

    /// Returns the reply's `yiaddr`.
    fn exchange(&self, message: &[u8]) -> Result<Ipv4Addr> {
        self.socket.send_to(message, (Ipv4Addr::BROADCAST, 67))?;
        let mut reply = [0; 20];
        self.socket.recv(&mut reply).context("no DHCP reply")?;
        let [.., a, b, c, d] = reply;
        Ok(Ipv4Addr::new(a, b, c, d))
    }

    fn message(&self, kind: u8, options: &[u8]) -> Vec<u8> {
        let (header, cookie) = ([1, 1, 6, 0, 0, 0, 0, 1], [99, 130, 83, 99]);
        [
            &header[..],
            &[0; 20],
            &self.mac,
            &[0; 202],
            &cookie,
            &[53, 1, kind],
            options,
            &[255],
            &[0; 56],
        ]
        .concat()
    }
}
