//! Connectivity checks for a path through a gateway or a load balancer, in both address families.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::netns::{Netns, output};
use fabric_tests::sandbox::{contains, lacks};

use super::web::{PORT, bind, curl, query, udp};
use super::world::{Dual, NARROW, REMOTE};

pub(super) struct Path<'a> {
    pub(super) from: &'a Netns,
    pub(super) to: &'a Netns,
    pub(super) server: String,
    pub(super) destination: Dual,
    /// The client's addresses as the server sees them.
    pub(super) source: Dual,
}

impl Path<'_> {
    /// Waits until the right server replies over UDP and TCP, and sees the right source.
    pub(super) fn connects(&self) -> Result<()> {
        self.each("first contact", |ip, family| {
            let expected = format!("{} {}", self.server, self.source[family]);
            let check = |reply: String| {
                ensure!(reply == expected, "the reply is {reply:?}, not {expected:?}");
                Ok(())
            };
            eventually("UDP", || check(query(&udp(self.from, (ip, PORT))?)?))?;
            check(curl(self.from, (ip, PORT), "/")?)
        })
    }

    pub(super) fn check_connectivity(&self) -> Result<()> {
        self.connects()?;
        for size in [56, 3000] {
            // The first large request may only discover the path MTU.
            self.each("ping", |ip, _| {
                forget_mtu(self.remote(), ip)?;
                let ping = format!("ping -n -c 1 -W 0.1 -s {size} {ip}");
                eventually("a reply", || output(&self.from.name, &ping).map(drop))
            })?;
        }
        self.carries_tcp_and_udp()
    }

    /// Checks TCP transfers and UDP traffic. One end of the path must be the remote machine.
    pub(super) fn carries_tcp_and_udp(&self) -> Result<()> {
        self.each("transfer", |ip, family| self.transfer(ip, NARROW[family]))?;
        self.each("large datagrams", |ip, _| self.large_datagrams(ip))?;
        self.each("ICMP errors", |ip, _| self.errors(ip))?;
        [self.from, self.to]
            .iter()
            .try_for_each(|end| lacks(&output(&end.name, "nstat -as *CsumErrors")?, &["Csum"]))
    }

    fn each(&self, what: &str, check: impl Fn(IpAddr, usize) -> Result<()>) -> Result<()> {
        self.destination.into_iter().enumerate().try_for_each(|(family, ip)| {
            check(ip, family).with_context(|| format!("{what} from {} to {ip}", self.from.name))
        })
    }

    fn is_outbound(&self) -> bool {
        self.destination == REMOTE
    }

    fn remote(&self) -> &Netns {
        if self.is_outbound() { self.to } else { self.from }
    }

    /// Uploads and downloads 2 MB over the low-MTU route, whose MTU the guest must discover.
    fn transfer(&self, ip: IpAddr, narrow: IpAddr) -> Result<()> {
        let (guest, ip, path) = if self.is_outbound() {
            (self.from, narrow, "/files/data".to_owned())
        } else {
            (self.to, ip, format!("/files/data --interface {narrow}"))
        };
        forget_mtu(guest, ip)?;
        let (file, data) = (tempfile::NamedTempFile::new()?, "0123456789abcdefghi".repeat(110_000));
        std::fs::write(&file, &data)?;
        curl(self.from, (ip, PORT), &format!("{path} -T {}", file.path().display()))?;
        ensure!(
            curl(self.from, (ip, PORT), &path)? == data,
            "the download differs from the upload"
        );
        contains(&output(&guest.name, &format!("ip route get {narrow}"))?, &["mtu 1300"])
    }

    /// 1,450 bytes leave the remote machine with DF set and exceed the guest's MTU. 3,000 bytes leave as fragments.
    fn large_datagrams(&self, ip: IpAddr) -> Result<()> {
        forget_mtu(self.remote(), ip)?;
        let [client, server] = &self.flow(ip)?;
        for size in [1450, 3000] {
            for (from, to) in [(client, server), (server, client)] {
                eventually(format!("{size} bytes from {from:?}"), || {
                    from.send(&vec![7; size])?;
                    if from.take_error()?.is_some() {
                        from.send(&vec![7; size])?;
                    }
                    ensure!(to.recv(&mut [0; 4000])? == size, "a datagram of the wrong size arrived");
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Each end gets "port unreachable" once the other has closed its socket.
    fn errors(&self, ip: IpAddr) -> Result<()> {
        for (index, end) in ["client", "server"].into_iter().enumerate() {
            let socket = Vec::from(self.flow(ip)?).remove(index);
            eventually(format!("an error for the {end}"), || {
                let outcome = socket
                    .send(b"?")
                    .and_then(|_| socket.recv(&mut [0]))
                    .map_err(|error| error.kind());
                ensure!(outcome == Err(ErrorKind::ConnectionRefused), "{outcome:?}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The client's and the server's socket of a UDP flow.
    fn flow(&self, ip: IpAddr) -> Result<[UdpSocket; 2]> {
        let (client, server) = (udp(self.from, (ip, 7000))?, bind(self.to, 7000)?);
        client.send(b"?")?;
        let (_, source) = eventually("the first datagram", || Ok(server.recv_from(&mut [0])?))?;
        server.connect(source)?;
        Ok([client, server])
    }
}

fn forget_mtu(netns: &Netns, like: IpAddr) -> Result<()> {
    netns.ip(if like.is_ipv4() {
        "-4 route flush cache"
    } else {
        "-6 route flush cache"
    })
}
