//! A QEMU process that creates its own tap, as a real VM does. It has no CPU: the test sends and receives the guest's
//! frames over a socket that a QEMU hub connects to the tap.

use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::netns::command;

/// The largest frame of a guest.
const FRAME_MAX: usize = 9216;
/// The receive timeout.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// A VM that can be started and killed repeatedly.
#[derive(Debug)]
pub struct Machine {
    host: String,
    tap: String,
    card: UnixDatagram,
    folder: tempfile::TempDir,
    qemu: Option<Child>,
}

impl Machine {
    /// Creates a stopped VM whose tap will be in the namespace `host`.
    pub fn new(host: impl Into<String>, tap: &str) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let card = UnixDatagram::bind(folder.path().join("card"))?;
        card.set_read_timeout(Some(RECEIVE_TIMEOUT))?;
        Ok(Self {
            host: host.into(),
            tap: tap.into(),
            card,
            folder,
            qemu: None,
        })
    }

    fn qemu_socket(&self) -> PathBuf {
        self.folder.path().join("qemu")
    }

    /// Starts QEMU, which creates the tap. Kills a running instance first.
    pub fn start(&mut self) -> Result<()> {
        self.kill()?;
        let dgram = format!(
            "dgram,id=card,local.type=unix,local.path={},remote.type=unix,remote.path={}",
            self.qemu_socket().display(),
            self.folder.path().join("card").display()
        );
        let tap = format!("tap,id=tap,ifname={},script=no,downscript=no", self.tap);
        let mut qemu: Command = command(&self.host, "qemu-system-x86_64");
        qemu.args(["-machine", "none", "-nodefaults", "-display", "none"])
            .args(["-netdev", &tap, "-netdev", "hubport,id=to-tap,hubid=0,netdev=tap"])
            .args(["-netdev", &dgram, "-netdev", "hubport,id=to-card,hubid=0,netdev=card"])
            .stdin(Stdio::null());
        self.qemu = Some(qemu.spawn().context("qemu-system-x86_64")?);
        Ok(())
    }

    /// Kills QEMU with SIGKILL, so that the kernel deletes the tap.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut qemu) = self.qemu.take() {
            qemu.kill()?;
            qemu.wait()?;
            std::fs::remove_file(self.qemu_socket())?;
        }
        Ok(())
    }

    /// Sends a frame from the guest.
    pub fn send(&self, frame: &[u8]) -> Result<()> {
        let sent = self.card.send_to(frame, self.qemu_socket());
        sent.map(drop).context("the machine's network card")
    }

    /// The next frame for the guest, or `None` after one second.
    pub fn receive(&self) -> Result<Option<Vec<u8>>> {
        let mut frame = vec![0; FRAME_MAX];
        match self.card.recv(&mut frame) {
            Ok(length) => {
                frame.truncate(length);
                Ok(Some(frame))
            }
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error).context("the machine's network card"),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("    the machine of {} was not stopped: {error:#}", self.tap);
        }
    }
}
