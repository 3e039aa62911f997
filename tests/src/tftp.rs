//! A TFTP server, dnsmasq, and its client, curl. The server answers from another port than it listens on.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};

use crate::netns::{Netns, output};
use crate::sandbox::Sandbox;

/// A server with one file of several blocks.
#[derive(Debug)]
pub struct Tftp {
    _server: Sandbox,
    content: String,
}

impl Tftp {
    /// Listens on all addresses of a namespace.
    pub fn serve(netns: &Netns) -> Result<Self> {
        let content = "0123456789".repeat(500);
        let script = "dnsmasq --no-daemon --conf-file=/dev/null --port=0 --enable-tftp --tftp-root=/etc";
        let server = Sandbox::start(&netns.name, &[("boot.img", &content)], script)?;
        server.logs(&["TFTP root"])?;
        Ok(Self {
            _server: server,
            content,
        })
    }

    /// Downloads the file.
    pub fn fetch(&self, client: &Netns, server: IpAddr) -> Result<()> {
        let url = format!("tftp://{}/boot.img", SocketAddr::new(server, 69));
        ensure!(
            output(&client.name, &format!("curl -gsS -m 20 {url}"))? == self.content,
            "{url} differs"
        );
        Ok(())
    }
}
