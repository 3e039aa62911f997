//! Map keys and values of tunnels, drop counters and host settings.

use super::Address;

layouts! {
    /// Value of `PEERS` (key: peer number): the tunnel to a host.
    Peer {
        /// Outer source, ours.
        local: Address,
        /// Outer destination.
        remote: Address,
        /// Next hop on the link; equals `remote` if that is on the link.
        next_hop: Address,
        /// Interface it leaves by; 0 while there is no route.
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
        /// The domain's number, 0 if not known.
        domain: u32,
        /// The endpoint's number, 0 if not known.
        endpoint: u32,
        /// [`crate::Reason`].
        reason: u32,
    }

    /// Value of `DROPS`, per CPU.
    Count {
        /// How many packets (a GSO super-packet is one).
        packets: u64,
        /// Their bytes.
        bytes: u64,
    }

    /// The one value of `SETTINGS`.
    Settings {
        /// Our IPv4 tunnel address, mapped; zero if none.
        ipv4: Address,
        /// Our IPv6 tunnel address; zero if none.
        ipv6: Address,
        /// UDP port of VXLAN, host order.
        port: u32,
        /// UDP port of Geneve, host order.
        geneve_port: u32,
        /// What `skb->mark` is on packets that we redirect to a workload's host side.
        mark: u32,
        /// `KERNEL_*`.
        kernel: u32,
        /// The kernel's own device of VXLAN; 0 if there is none.
        vxlan_device: u32,
        /// The kernel's own device of Geneve; 0 if there is none.
        geneve_device: u32,
    }

    /// The one value of `TRACE`, per CPU, written only with `KERNEL_TRACE`: what became of the last packet, for tests.
    Trace {
        /// What the hook's program returned.
        verdict: u32,
        /// [`crate::Reason`], 0 if it was not dropped. An ICMP error that was sent for a dropped packet is a redirect
        /// with a reason.
        reason: u32,
        /// The domain's number, 0 if not known.
        domain: u32,
        /// Dropped or answered: whose packet it was; delivered: whom it went to; else 0.
        endpoint: u32,
        /// Interface that it was sent to, or back to; 0 if it was not sent on.
        egress: u32,
        /// Number of the host it was sent to; 0 if it stays on this one.
        peer: u32,
        /// Segment it left in.
        vni: u32,
        /// `FLOW_*`.
        flags: u32,
        /// 1 if the decision came from `FLOWS`.
        fast: u32,
        /// Zero.
        zero: u32,
        /// Of a group frame, who got it: bit n for the member n of the segment's set, of the first 64.
        copies: u64,
    }
}

/// `source_mac` and `next_hop_mac` are valid.
pub const PEER_RESOLVED: u32 = 1;
/// `bpf_skb_adjust_room` knows BPF_F_ADJ_ROOM_DECAP_L3_IPV4/6 (Linux 6.3).
pub const KERNEL_DECAP_L3: u32 = 1;
/// Programs write `TRACE`.
pub const KERNEL_TRACE: u32 = 2;
/// VXLAN headers with reserved bits set are dropped, as Linux does; else these are ignored and counted.
pub const KERNEL_STRICT: u32 = 4;
/// Another program has the VXLAN port, and gets the packets of unknown senders and VNIs.
pub const KERNEL_SHARED_VXLAN: u32 = 8;
/// The same for Geneve.
pub const KERNEL_SHARED_GENEVE: u32 = 16;
/// `bpf_skb_adjust_room` knows BPF_F_ADJ_ROOM_DECAP_L4_UDP, which clears a packet's tunnel offload state.
pub const KERNEL_DECAP_L4: u32 = 256;
/// The tunnel devices fail their self-test, usually because of the host's firewall, so they get no optional traffic.
pub const KERNEL_DEVICE_BLOCKED: u32 = 512;
