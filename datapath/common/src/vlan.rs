//! Map keys and values of VLANs: provider networks, gateways with `vlan`, and trunks.
//!
//! A gateway or subport has a *VLAN veth*, a veth pair in the host's namespace. The rest of the datapath treats its *near end* as
//! an ordinary interface. Frames that reach its *far end* are tagged and sent on its *parent* interface.

layouts! {
    /// Key of `VLANS`.
    VlanKey {
        /// The parent interface.
        ifindex: u32,
        /// The VLAN ID; 0 for untagged frames.
        vlan: u32,
    }

    /// Value of `VLANS`: the local members of a VLAN.
    Vlan {
        /// The [`provider_id`] of its network, or 0.
        provider: u32,
        /// That network's VNI.
        vni: u32,
        /// The near end of its VLAN veth, or 0.
        veth: u32,
        /// On a trunk, the local ID of the parent's endpoint; else 0.
        parent: u32,
        /// The MAC address of the parent interface.
        host_mac: [u8; 6],
        /// The MAC address of `veth`.
        veth_mac: [u8; 6],
    }

    /// Key of `HOST_MACS`: a further MAC address of the host on a VLAN, such as a macvlan's.
    HostMacKey {
        /// The parent interface.
        ifindex: u32,
        /// As `VlanKey::vlan`.
        vlan: u16,
        /// The address.
        mac: [u8; 6],
    }

    /// Value of `VLAN_EXITS`, keyed by a [`provider_id`] or by the far end of a VLAN veth: where frames leave.
    VlanExit {
        /// The parent interface.
        ifindex: u32,
        /// The tag to add; 0 for none.
        vlan: u32,
        /// The MTU of the parent interface.
        mtu: u32,
        /// As `Vlan::parent`.
        parent: u32,
        /// As `Vlan::host_mac`.
        host_mac: [u8; 6],
        /// In a provider network's entry, as `Vlan::veth_mac`.
        veth_mac: [u8; 6],
    }
}

/// The bits of the VLAN ID in a tag and in a [`provider_id`].
pub const VLAN_MASK: u32 = 0xfff;
/// The MAC address of the FDB entry that stands for the unknown machines of a network with a provider or EVPN.
pub const MACHINES_MAC: [u8; 6] = [0; 6];

/// Identifies a provider's VLAN. It differs from every interface index and peer number, so it can be a `Flow::target`.
#[must_use]
pub const fn provider_id(name_hash: u32, vlan: u32) -> u32 {
    1 << 31 | name_hash << 14 >> 2 | vlan
}

/// Whether a `Flow::target` is a [`provider_id`].
#[must_use]
#[inline(always)]
pub const fn is_provider(target: u32) -> bool {
    target >> 30 == 2
}
