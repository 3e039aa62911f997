//! Map keys and values of tunnels, drop counters and host settings.

use super::Address;

layouts! {
    /// Value of `PEERS`, keyed by the peer's local ID: the tunnel to a host.
    ///
    /// Also the value of `ENCRYPTED_PEERS`, keyed by the remote address: the same tunnel inside WireGuard. Its interface
    /// is the encrypted VXLAN device, and it has no next hop.
    Peer {
        /// Outer source address.
        local: Address,
        /// Outer destination address.
        remote: Address,
        /// The underlay next hop; equals `remote` if that is on-link.
        next_hop: Address,
        /// The egress interface; 0 while there is no route.
        ifindex: u32,
        /// Largest outer packet, in bytes.
        mtu: u32,
        /// `PEER_*`.
        flags: u32,
        /// Source MAC on the link, valid with `PEER_RESOLVED`.
        source_mac: [u8; 6],
        /// MAC of the next hop, valid with `PEER_RESOLVED`.
        next_hop_mac: [u8; 6],
    }

    /// Key of `DROPS`.
    DropKey {
        /// The domain's local ID, or 0 if unknown.
        domain: u32,
        /// The endpoint's local ID, or 0 if unknown.
        endpoint: u32,
        /// [`crate::Reason`].
        reason: u32,
    }

    /// Value of `DROPS`, per CPU.
    Count {
        /// The number of packets. A GSO packet counts as one.
        packets: u64,
        /// Their bytes.
        bytes: u64,
    }

    /// The only value of `SETTINGS`.
    Settings {
        /// This host's IPv4 tunnel address, IPv4-mapped; zero if none.
        ipv4: Address,
        /// This host's IPv6 tunnel address; zero if none.
        ipv6: Address,
        /// UDP port of VXLAN, host order.
        port: u32,
        /// UDP port of Geneve, host order.
        geneve_port: u32,
        /// The `skb->mark` of packets that the datapath redirects to a workload's host-side interface.
        mark: u32,
        /// `KERNEL_*`.
        kernel: u32,
        /// The ifindex of the kernel's VXLAN device; 0 if there is none.
        vxlan_device: u32,
        /// The ifindex of the kernel's Geneve device; 0 if there is none.
        geneve_device: u32,
    }

    /// The only value of `TRACE`, per CPU: the result of the last packet, for tests. Written only with `KERNEL_TRACE`.
    Trace {
        /// The return value of the hook's program.
        verdict: u32,
        /// The [`crate::Reason`], or 0 if the packet was not dropped. A drop that is answered with an ICMP error has a
        /// reason and a redirect verdict.
        reason: u32,
        /// The domain's local ID, or 0 if unknown.
        domain: u32,
        /// The endpoint that a dropped or answered packet is attributed to, or the receiver of a delivered one; else 0.
        endpoint: u32,
        /// The interface to which the packet or its reply was redirected; 0 if none.
        egress: u32,
        /// The local ID of the peer to which it was tunnelled; 0 if it stayed on this host.
        peer: u32,
        /// The egress segment.
        vni: u32,
        /// `FLOW_*`, without those about encryption.
        flags: u32,
        /// 1 for a flow cache hit.
        fast: u32,
        /// Zero.
        zero: u32,
        /// The receivers of a BUM frame: bit n for member n of the segment's flood set, up to 64.
        copies: u64,
    }
}

/// `source_mac` and `next_hop_mac` are valid.
pub const PEER_RESOLVED: u32 = 1;
/// In `ENCRYPTED_PEERS`: the encrypted tunnel has worked, so domains that prefer encryption use it.
pub const PEER_CONFIRMED: u32 = 2;
/// `bpf_skb_adjust_room` supports BPF_F_ADJ_ROOM_DECAP_L3_IPV4/6 (Linux 6.3).
pub const KERNEL_DECAP_L3: u32 = 1;
/// Programs write `TRACE`.
pub const KERNEL_TRACE: u32 = 2;
/// VXLAN packets with reserved bits set are dropped, as Linux does. Without this flag the bits are ignored and counted.
pub const KERNEL_STRICT: u32 = 4;
/// Another program also uses the VXLAN port, and gets the packets of unknown senders and VNIs.
pub const KERNEL_SHARED_VXLAN: u32 = 8;
/// Like [`KERNEL_SHARED_VXLAN`], for the Geneve port.
pub const KERNEL_SHARED_GENEVE: u32 = 16;
/// `bpf_skb_adjust_room` supports BPF_F_ADJ_ROOM_DECAP_L4_UDP, which clears a packet's tunnel offload state.
pub const KERNEL_DECAP_L4: u32 = 256;
/// The tunnel devices fail their self-test, usually because of the host's firewall, so they get no optional traffic.
pub const KERNEL_DEVICE_BLOCKED: u32 = 512;
/// Some domain on this host sets the DSCP of its tunnels.
pub const KERNEL_DSCP: u32 = 1 << 12;
