//! Crafted frames: each kind is dropped and counted under its own reason, and no workload sees any of them.
//!
//! Frames from a workload are sent by `red-web-1` on `fab1`, and the victim is always `red-web-2` on `fab2`. Frames
//! from the underlay are injected on fab2's uplink.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result};
use fabric_tests::capture::Capture;
use fabric_tests::deadline::eventually;
use fabric_tests::frame::{self, Addresses};
use fabric_tests::inject::{Origin, host, host_side, ipv4, ipv6, must_drop, vni};
use fabric_tests::lab::{Lab, Workload};
use fabric_tests::scenario::{Step, step};
use fabric_tests::wire::send_frames;

/// An unassigned MAC address.
const UNKNOWN_MAC: [u8; 6] = [0x02, 0xba, 0xdb, 0xad, 0xba, 0xd0];
/// The UDP port that identifies hostile datagrams in the victim's capture.
const PORT: u16 = 40666;
/// The UDP port of valid datagrams.
const GOOD_PORT: u16 = 40667;
/// A reserved bit in VXLAN's flags byte (RFC 7348 section 5).
const RESERVED: u8 = 0x80;

pub(crate) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("valid_frames_arrive", control),
        step("spoofed_source_mac_is_dropped", |lab| {
            from_workload(lab, "source_mac", |s| {
                frame::udp(s.spoofed_mac_source(), ipv4(s.victim), PORT)
            })
        }),
        step("spoofed_source_ipv4_is_dropped", |lab| {
            from_workload(lab, "source_address", |s| {
                frame::udp(
                    Addresses {
                        ip: s.third.ipv4,
                        ..ipv4(s.attacker)
                    },
                    ipv4(s.victim),
                    PORT,
                )
            })
        }),
        step("spoofed_source_ipv6_is_dropped", |lab| {
            from_workload(lab, "source_address", |s| {
                frame::udp(
                    Addresses {
                        ip: s.third.ipv6,
                        ..ipv6(s.attacker)
                    },
                    ipv6(s.victim),
                    PORT,
                )
            })
        }),
        step("spoofed_arp_reply_is_dropped", |lab| {
            from_workload(lab, "neighbour_spoof", |s| {
                let claim = Addresses {
                    ip: s.third.ipv4,
                    ..ipv4(s.attacker)
                };
                frame::arp_reply(s.attacker.mac, claim, ipv4(s.victim))
            })
        }),
        step("spoofed_neighbour_advertisement_is_dropped", |lab| {
            from_workload(lab, "neighbour_spoof", |s| {
                let IpAddr::V6(theirs) = s.third.ipv6 else {
                    anyhow::bail!("not IPv6")
                };
                frame::neighbour_advertisement(ipv6(s.attacker), ipv6(s.victim), theirs)
            })
        }),
        step("rogue_router_advertisement_is_dropped", |lab| {
            from_workload(lab, "rogue_server", |s| {
                let link_local = Addresses {
                    ip: frame::link_local(s.attacker.mac).into(),
                    ..ipv6(s.attacker)
                };
                let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
                let to = Addresses {
                    mac: [0x33, 0x33, 0, 0, 0, 1],
                    ip: all_nodes.into(),
                };
                frame::router_advertisement(link_local, to)
            })
        }),
        step("rogue_dhcp_offer_is_dropped", |lab| {
            from_workload(lab, "rogue_server", |s| {
                frame::dhcp_offer(ipv4(s.attacker), ipv4(s.victim))
            })
        }),
        step("packet_to_the_host_link_local_address_is_dropped", host_link),
        step("unknown_destination_mac_is_dropped", |lab| {
            from_workload(lab, "unknown_destination", |s| {
                frame::udp(
                    ipv4(s.attacker),
                    Addresses {
                        mac: UNKNOWN_MAC,
                        ..ipv4(s.victim)
                    },
                    PORT,
                )
            })
        }),
        step("vlan_tagged_frame_is_dropped", |lab| {
            // VLAN 5 (IEEE 802.1Q), carrying IEEE 802's local experimental EtherType 1.
            let mut payload = [0; 50];
            payload[..4].copy_from_slice(&[0, 5, 0x88, 0xb5]);
            from_workload(lab, "ether_type", move |s| {
                Ok(frame::ethernet(s.attacker.mac, s.victim.mac, 0x8100, &payload))
            })
        }),
        step("truncated_ip_from_a_workload_is_dropped", |lab| {
            from_workload(lab, "truncated", |s| {
                let whole = frame::udp(ipv4(s.attacker), ipv4(s.victim), PORT)?;
                Ok(whole.get(..14 + 10).context("short")?.to_vec())
            })
        }),
        step("vxlan_from_an_unknown_vtep_is_dropped", |lab| {
            from_underlay(lab, "unknown_vtep", |s| {
                let stranger = Addresses {
                    ip: Ipv4Addr::new(192, 0, 2, 200).into(),
                    ..s.attackers_host
                };
                frame::vxlan(stranger, s.victims_host, s.vni, &s.good()?)
            })
        }),
        step("source_mac_from_the_wrong_vtep_is_dropped", |lab| {
            from_underlay(lab, "wrong_vtep", |s| {
                frame::vxlan(s.thirds_host, s.victims_host, s.vni, &s.hostile()?)
            })
        }),
        step("source_address_from_the_wrong_vtep_is_dropped", |lab| {
            from_underlay(lab, "wrong_vtep", |s| {
                let from = Addresses {
                    ip: s.third.ipv4,
                    ..ipv4(s.attacker)
                };
                frame::vxlan(
                    s.attackers_host,
                    s.victims_host,
                    s.vni,
                    &frame::udp(from, ipv4(s.victim), PORT)?,
                )
            })
        }),
        step("source_from_another_domain_is_dropped", |lab| {
            from_underlay(lab, "wrong_vtep", |s| {
                frame::vxlan(s.attackers_host, s.victims_host, s.other_vni, &s.hostile()?)
            })
        }),
        step("unknown_vni_is_dropped", |lab| {
            from_underlay(lab, "unknown_vni", |s| {
                let unused = (1..)
                    .find(|n| *n != s.vni && *n != s.other_vni)
                    .context("no number is free")?;
                frame::vxlan(s.attackers_host, s.victims_host, unused, &s.hostile()?)
            })
        }),
        step("vxlan_without_the_i_flag_is_dropped", |lab| {
            from_underlay(lab, "vxlan_flags", |s| {
                let payload = [&frame::vxlan_header(0, s.vni)[..], &s.hostile()?].concat();
                frame::tunnel(s.attackers_host, s.victims_host, &payload)
            })
        }),
        step("reserved_vxlan_bits_are_dropped_only_in_strict_mode", reserved_bits),
        step("truncated_vxlan_header_is_dropped", |lab| {
            from_underlay(lab, "truncated", |s| {
                frame::tunnel(s.attackers_host, s.victims_host, &[frame::VNI_VALID, 0, 0, 0])
            })
        }),
        step("truncated_inner_ethernet_is_dropped", |lab| truncated_inner(lab, 10)),
        step("truncated_inner_ip_is_dropped", |lab| truncated_inner(lab, 14 + 8)),
        step("tunnelled_frame_for_a_remote_endpoint_is_dropped", |lab| {
            from_underlay(lab, "not_here", |s| {
                let inner = frame::udp(ipv4(s.attacker), ipv4(s.third), PORT)?;
                frame::vxlan(s.attackers_host, s.victims_host, s.vni, &inner)
            })
        }),
        step("fragmented_tunnel_packet_is_dropped", |lab| {
            from_underlay(lab, "outer_fragment", |s| {
                let payload = [&frame::vxlan_header(frame::VNI_VALID, s.vni)[..], &s.hostile()?].concat();
                frame::first_fragment(s.attackers_host, s.victims_host, &payload)
            })
        }),
    ]
}

/// The workloads, hosts and VNIs that the crafted frames refer to.
struct Fixture<'a> {
    attacker: &'a Workload,
    victim: &'a Workload,
    third: &'a Workload,
    attackers_host: Addresses,
    victims_host: Addresses,
    thirds_host: Addresses,
    vni: u32,
    other_vni: u32,
}

impl<'a> Fixture<'a> {
    fn of(lab: &'a Lab) -> Result<Self> {
        Ok(Self {
            attacker: lab.workload("red-web-1")?,
            victim: lab.workload("red-web-2")?,
            third: lab.workload("red-web-3")?,
            attackers_host: host(lab, "fab1")?,
            victims_host: host(lab, "fab2")?,
            thirds_host: host(lab, "fab3")?,
            vni: vni(lab, "red", "lan")?,
            other_vni: vni(lab, "blue", "lan")?,
        })
    }

    fn spoofed_mac_source(&self) -> Addresses {
        Addresses {
            mac: UNKNOWN_MAC,
            ..ipv4(self.attacker)
        }
    }

    /// A valid datagram from the attacker, marked by the hostile port.
    fn hostile(&self) -> Result<Vec<u8>> {
        frame::udp(ipv4(self.attacker), ipv4(self.victim), PORT)
    }

    fn good(&self) -> Result<Vec<u8>> {
        frame::udp(ipv4(self.attacker), ipv4(self.victim), GOOD_PORT)
    }
}

/// Positive control: valid frames from the same builders and senders arrive.
fn control(lab: &Lab) -> Result<()> {
    let stage = Fixture::of(lab)?;
    let capture = Capture::start(&stage.victim.netns, "eth0")?;
    send_frames(&stage.attacker.netns, "eth0", &[stage.good()?])?;
    let tunnelled = frame::vxlan(stage.attackers_host, stage.victims_host, stage.vni, &stage.good()?)?;
    send_frames(&lab.netns("underlay"), "fab2", &[tunnelled])?;
    wait_for_datagrams(capture, GOOD_PORT, 2)
}

/// Waits until a capture has `count` datagrams of a port, then ends it.
fn wait_for_datagrams(capture: Capture, port: u16, count: usize) -> Result<()> {
    eventually("the frames arrive", || {
        let seen = capture.so_far(&format!("udp port {port}"))?.len();
        anyhow::ensure!(seen >= count, "{seen} of {count} at {}", capture.place);
        Ok(())
    })
}

fn from_workload(lab: &Lab, reason: &str, make: impl FnOnce(&Fixture<'_>) -> Result<Vec<u8>>) -> Result<()> {
    let stage = Fixture::of(lab)?;
    let frame = make(&stage)?;
    check_not_delivered(&stage, || {
        must_drop(lab, Origin::Workload(stage.attacker), frame, reason)
    })
}

fn from_underlay(lab: &Lab, reason: &str, make: impl FnOnce(&Fixture<'_>) -> Result<Vec<u8>>) -> Result<()> {
    let stage = Fixture::of(lab)?;
    let frame = make(&stage)?;
    check_not_delivered(&stage, || must_drop(lab, Origin::Underlay("fab2"), frame, reason))
}

/// Checks that the victim receives none of the frames that `act` sends, but does receive a valid frame sent after them.
fn check_not_delivered(stage: &Fixture<'_>, act: impl FnOnce() -> Result<()>) -> Result<()> {
    let capture = Capture::start(&stage.victim.netns, "eth0")?;
    act()?;
    // Once this later frame has arrived, the hostile frames would have too.
    send_frames(&stage.attacker.netns, "eth0", &[stage.good()?])?;
    eventually("a valid frame arrives", || {
        anyhow::ensure!(
            !capture.so_far(&format!("udp port {GOOD_PORT}"))?.is_empty(),
            "nothing at {}",
            capture.place
        );
        Ok(())
    })?;
    let captured = capture.stop()?;
    captured.must_lack(&format!("udp port {PORT} or udp port 67 or ether proto 0x88b5"))?;
    captured.must_lack("icmp6 and (ip6[40] == 134 or ip6[40] == 136)")?;
    captured.must_lack(&format!("arp[6:2] == 2 and arp src host {}", stage.third.ipv4))
}

/// Reserved bits are counted and ignored by default. With `strict_vxlan` the packet is dropped.
fn reserved_bits(lab: &Lab) -> Result<()> {
    let stage = Fixture::of(lab)?;
    let counted = || -> Result<u64> {
        let status = lab.json("fab2", &["status"])?;
        status["datapath"]["vxlan_reserved"].as_u64().context("vxlan_reserved")
    };
    let tunnelled = |frame: Vec<u8>| {
        let header = frame::vxlan_header(frame::VNI_VALID | RESERVED, stage.vni);
        frame::tunnel(
            stage.attackers_host,
            stage.victims_host,
            &[&header[..], &frame].concat(),
        )
    };
    let before = counted()?;
    let capture = Capture::start(&stage.victim.netns, "eth0")?;
    send_frames(&lab.netns("underlay"), "fab2", &[tunnelled(stage.good()?)?])?;
    wait_for_datagrams(capture, GOOD_PORT, 1)?;
    eventually("it is counted", || {
        anyhow::ensure!(counted()? > before, "{before}");
        Ok(())
    })?;

    let path = lab.host_folder("fab2").join("config.toml");
    let config = std::fs::read_to_string(&path)?;
    std::fs::write(&path, format!("{config}\n[underlay]\nstrict_vxlan = true\n"))?;
    let again = || lab.sh(&["kill", "fab2"]).and_then(|()| lab.sh(&["start", "fab2"]));
    again()?;
    let frame = tunnelled(stage.hostile()?)?;
    check_not_delivered(&stage, || {
        must_drop(lab, Origin::Underlay("fab2"), frame, "vxlan_reserved")
    })?;
    std::fs::write(&path, config)?;
    again()
}

fn host_link(lab: &Lab) -> Result<()> {
    let (_, mac) = host_side(lab, lab.workload("red-web-1")?)?;
    from_workload(lab, "host_link", |stage| {
        let to = Addresses {
            mac,
            ip: frame::link_local(mac).into(),
        };
        let from = Addresses {
            ip: frame::link_local(stage.attacker.mac).into(),
            ..ipv6(stage.attacker)
        };
        frame::udp(from, to, PORT)
    })
}

fn truncated_inner(lab: &Lab, bytes: usize) -> Result<()> {
    from_underlay(lab, "truncated", |stage| {
        let inner = stage.hostile()?;
        let inner = inner.get(..bytes).context("short")?;
        frame::vxlan(stage.attackers_host, stage.victims_host, stage.vni, inner)
    })
}
