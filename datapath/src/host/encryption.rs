//! The methods of `Datapath` for encrypted tunnels.

use super::datapath::Datapath;
use crate::encryption::{AppliedEncryption, WantedEncryption};
use crate::error::Error;
use crate::monitor::probe::Prober;
use crate::underlay::device;

impl Datapath {
    /// Whether this host has set up encryption since it booted. Other hosts may then rely on it.
    #[must_use]
    pub fn has_encryption(&self) -> bool {
        device::has_encrypted(&self.links, self.node)
    }

    /// Brings the encrypted tunnels to the state `wanted`. It is idempotent and repairs drift, so call it periodically.
    /// If a device fails, its tunnels drop their packets, and the result says why.
    pub async fn apply_encryption(&mut self, wanted: &WantedEncryption) -> Result<AppliedEncryption, Error> {
        self.reconnect()?;
        if let Err(error) = self.wireguard_source.set(self.node, &self.local, wanted).await {
            tracing::warn!(
                error = error.with_causes(),
                "cannot make WireGuard send from the tunnel address"
            );
        }
        let mut tunnels = self.encryption.take();
        let applied = tunnels.apply(self.device_setup(), wanted).await;
        self.encryption = tunnels;
        applied
    }

    /// Opens a prober for the paths through WireGuard. Its path MTUs include WireGuard's overhead.
    pub fn encrypted_prober(&self) -> Result<Prober, Error> {
        Prober::open_encrypted(&self.stubs.pins, self.local, &self.encryption)
    }
}
