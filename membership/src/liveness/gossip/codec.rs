//! Encodes and decodes chitchat's envelopes. Their encoding is private to chitchat, so they are passed through
//! chitchat's own UDP socket on loopback, with a plain socket at the other end.
//!
//! chitchat silently drops undecodable datagrams, so a known message, the sentinel, is sent as an end marker after each
//! input. If the sentinel comes out first, the input was invalid.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context as _;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport as _, UdpTransport};
use chitchat::{ChitchatEnvelope, ChitchatMessage, ProtocolVersion};
use tokio::net::UdpSocket;
use tokio::time::{Duration, timeout};

use crate::mesh::frame::GOSSIP_MAX;

/// Far above loopback latency. Without a deadline, a datagram lost to a full buffer would stall gossip.
const LOOPBACK_DEADLINE: Duration = Duration::from_millis(500);

/// A pair of loopback sockets.
pub(crate) struct Codec {
    /// chitchat's socket.
    theirs: Box<dyn Socket>,
    /// A plain socket, connected to `theirs`.
    ours: UdpSocket,
    ours_address: SocketAddr,
    sentinel: Bytes,
    buffer: Box<[u8]>,
}

impl std::fmt::Debug for Codec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Codec")
            .field("ours", &self.ours_address)
            .finish_non_exhaustive()
    }
}

fn sentinel() -> ChitchatEnvelope {
    ChitchatEnvelope {
        version: ProtocolVersion::V0,
        message: ChitchatMessage::BadCluster,
    }
}

impl Codec {
    /// Opens both sockets. The loopback interface must be up.
    pub(crate) async fn open() -> anyhow::Result<Self> {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let theirs = UdpTransport.open(any).await?;
        let ours = UdpSocket::bind(any)
            .await
            .context("127.0.0.1 cannot be bound: is the loopback interface up?")?;
        ours.connect(theirs.local_addr()?).await?;
        let ours_address = ours.local_addr()?;
        let buffer = vec![0; GOSSIP_MAX].into_boxed_slice();
        let mut codec = Self {
            theirs,
            ours,
            ours_address,
            sentinel: Bytes::new(),
            buffer,
        };
        codec.sentinel = codec
            .encode(sentinel())
            .await?
            .context("the loopback interface lost a datagram")?;
        Ok(codec)
    }

    /// Encodes an envelope. Returns `None` if loopback lost the datagram, which callers treat like network loss.
    pub(crate) async fn encode(&mut self, envelope: ChitchatEnvelope) -> anyhow::Result<Option<Bytes>> {
        // Discard late datagrams from earlier calls that timed out.
        while self.ours.try_recv(&mut self.buffer).is_ok() {}
        self.theirs.send(self.ours_address, envelope).await?;
        match timeout(LOOPBACK_DEADLINE, self.ours.recv(&mut self.buffer)).await {
            Ok(length) => Ok(self.buffer.get(..length?).map(Bytes::copy_from_slice)),
            Err(_) => Ok(None),
        }
    }

    /// Submits bytes for decoding; [`Codec::decoded`] returns the result. Not cancel-safe.
    pub(crate) async fn submit(&self, bytes: &[u8]) -> anyhow::Result<()> {
        self.ours.send(bytes).await?;
        self.ours.send(&self.sentinel).await?;
        Ok(())
    }

    /// The next decoded message, or `None` for the end marker that follows each input. Cancel-safe.
    pub(crate) async fn decoded(&mut self) -> anyhow::Result<Option<ChitchatEnvelope>> {
        loop {
            let outcome = self.theirs.recv().await?;
            // Any local process can send to a loopback port.
            if outcome.from_addr == self.ours_address {
                return Ok((outcome.envelope != sentinel()).then_some(outcome.envelope));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(codec: &mut Codec, bytes: &[u8]) -> Option<ChitchatEnvelope> {
        codec.submit(bytes).await.unwrap();
        let first = codec.decoded().await.unwrap();
        if first.is_some() {
            assert_eq!(codec.decoded().await.unwrap(), None, "the sentinel follows");
        }
        first
    }

    fn bad_cluster_v1() -> ChitchatEnvelope {
        ChitchatEnvelope {
            version: ProtocolVersion::V1,
            message: ChitchatMessage::BadCluster,
        }
    }

    #[tokio::test]
    async fn envelopes_round_trip_and_garbage_is_skipped() {
        let (mut one, mut two) = (Codec::open().await.unwrap(), Codec::open().await.unwrap());
        let bytes = one.encode(bad_cluster_v1()).await.unwrap().unwrap();
        assert_eq!(read(&mut two, &bytes).await, Some(bad_cluster_v1()));
        for junk in [&b""[..], b"x", &[0xff; 1_000], &[0; 65_507]] {
            assert_eq!(read(&mut two, junk).await, None);
            assert_eq!(read(&mut two, &bytes).await, Some(bad_cluster_v1()));
        }
    }

    #[tokio::test]
    async fn datagrams_from_other_sockets_are_ignored() {
        let mut codec = Codec::open().await.unwrap();
        let stranger = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let bytes = codec.encode(bad_cluster_v1()).await.unwrap().unwrap();
        stranger
            .send_to(&bytes, codec.theirs.local_addr().unwrap())
            .await
            .unwrap();
        assert_eq!(read(&mut codec, b"junk").await, None);
    }
}
