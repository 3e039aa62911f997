//! Probes kernel features and process capabilities.

use std::fs;

use aya::programs::{SchedClassifier, TcAttachType};
use datapath_common::{KERNEL_DECAP_L3, KERNEL_DECAP_L4};
use nix::sys::utsname::uname;

use super::attach::Mechanism;
use crate::error::Error;

/// Oldest kernel on which the programs are tested.
const VERSION_MIN: (u32, u32) = (6, 1);
/// First kernel with `BPF_F_ADJ_ROOM_DECAP_L3_IPV4` and `_IPV6`.
const DECAP_L3: (u32, u32) = (6, 3);

/// The required capabilities, with their bits in `CapEff` (linux/capability.h). `CAP_SYS_ADMIN` covers the capabilities
/// that it implies.
const CAPABILITIES: [(u32, &str); 4] = [
    (12, "CAP_NET_ADMIN"),
    (13, "CAP_NET_RAW"),
    (21, "CAP_SYS_ADMIN"),
    (39, "CAP_BPF"),
];

/// The features of the running kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KernelFeatures {
    /// The kernel release, such as `6.1.0-30-cloud-amd64`.
    pub(crate) release: String,
    /// Programs attach by tcx links (Linux 6.6).
    pub(crate) tcx: bool,
    /// `bpf_skb_adjust_room` can set the inner IP version when it decapsulates (Linux 6.3).
    pub(crate) decap_l3: bool,
    /// `bpf_skb_adjust_room` can clear the tunnel offload state when it decapsulates.
    pub(crate) decap_l4: bool,
}

impl KernelFeatures {
    /// Probes the running kernel. Fails if it is too old or the process lacks a capability.
    pub(crate) fn probe() -> Result<Self, Error> {
        check_capabilities(&fs::read_to_string("/proc/self/status").unwrap_or_default())?;
        let release = uname()
            .map(|name| name.release().to_string_lossy().into_owned())
            .unwrap_or_default();
        let version = version(&release).filter(|version| *version >= VERSION_MIN);
        let Some(version) = version else {
            return Err(Error::Kernel(release));
        };
        let tcx = SchedClassifier::query_tcx("lo", TcAttachType::Ingress).is_ok();
        Ok(Self {
            release,
            tcx,
            decap_l3: version >= DECAP_L3,
            decap_l4: has_decap_l4(),
        })
    }

    /// How stubs are attached.
    pub(crate) fn mechanism(&self) -> Mechanism {
        if self.tcx { Mechanism::Tcx } else { Mechanism::Clsact }
    }

    /// The `KERNEL_*` feature flags for `Settings::kernel`.
    pub(crate) fn flags(&self) -> u32 {
        (u32::from(self.decap_l3) * KERNEL_DECAP_L3) | (u32::from(self.decap_l4) * KERNEL_DECAP_L4)
    }

    /// Describes each missing feature and its fallback.
    pub(crate) fn fallbacks(&self) -> Vec<String> {
        let lacking = [
            (
                self.tcx,
                "no tcx before Linux 6.6: programs are attached as clsact filters",
            ),
            (
                self.decap_l3,
                "no BPF_F_ADJ_ROOM_DECAP_L3 before Linux 6.3: packets of the other IP version than their \
                tunnel's go through the host side of the workload's interface",
            ),
        ];
        lacking
            .into_iter()
            .filter(|(there, _)| !there)
            .map(|(_, text)| text.to_owned())
            .collect()
    }
}

/// Looks for the flag's name in the kernel's BTF, because distributions backport it.
fn has_decap_l4() -> bool {
    fs::read("/sys/kernel/btf/vmlinux")
        .is_ok_and(|btf| String::from_utf8_lossy(&btf).contains("BPF_F_ADJ_ROOM_DECAP_L4_UDP"))
}

fn check_capabilities(status: &str) -> Result<(), Error> {
    let effective = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok())
        .unwrap_or_default();
    match CAPABILITIES.into_iter().find(|(bit, _)| effective >> bit & 1 == 0) {
        Some((_, name)) => Err(Error::Capability(name)),
        None => Ok(()),
    }
}

/// Major and minor version of a release.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut parts = release.split(|c: char| !c.is_ascii_digit());
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_parses_kernel_releases() {
        let table = [
            ("6.1.0-30-cloud-amd64", Some((6, 1))),
            ("6.12", Some((6, 12))),
            ("six", None),
            ("", None),
        ];
        for (release, expected) in table {
            assert_eq!(version(release), expected, "{release}");
        }
    }

    #[test]
    fn error_names_the_missing_capability() {
        let missing = |status: &str| match check_capabilities(status) {
            Err(Error::Capability(name)) => Some(name),
            _ => None,
        };
        assert_eq!(missing("CapEff:\t000001ffffffffff"), None);
        assert_eq!(missing("CapEff:\t0000017fffffffff"), Some("CAP_BPF"));
        assert_eq!(missing("CapEff:\t0000000000000000"), Some("CAP_NET_ADMIN"));
        assert_eq!(missing("CapEff:\t000001ffffffdfff"), Some("CAP_NET_RAW"));
        assert_eq!(missing(""), Some("CAP_NET_ADMIN"));
    }

    #[test]
    fn missing_features_are_reported_as_fallbacks() {
        let kernel = KernelFeatures {
            release: "6.1".into(),
            tcx: false,
            decap_l3: false,
            decap_l4: false,
        };
        assert_eq!(kernel.fallbacks().len(), 2);
        assert_eq!(
            KernelFeatures {
                tcx: true,
                decap_l3: true,
                ..kernel
            }
            .fallbacks(),
            Vec::<String>::new()
        );
    }
}
