//! Probes kernel features and process capabilities.

use std::fs;

use aya::programs::{SchedClassifier, TcAttachType};
use datapath_common::{KERNEL_DECAP_L3, KERNEL_DECAP_L4};
use nix::sys::utsname::uname;

use super::attach::Mechanism;
use crate::error::Error;

/// A kernel has a feature if its version is `since` or later, or if its BTF has `name`. Distributions backport features.
struct Feature {
    name: &'static str,
    since: (u32, u32),
}

impl Feature {
    const fn new(name: &'static str, since: (u32, u32)) -> Self {
        Self { name, since }
    }
}

/// The most recent features that Fabric needs. The verifier and the self-test at startup find any other gap.
const REQUIRED: [Feature; 4] = [
    Feature::new("NDA_FLAGS_EXT", (5, 16)),
    Feature::new("BPF_FUNC_loop", (5, 17)),
    Feature::new("BPF_FUNC_map_lookup_percpu_elem", (5, 19)),
    Feature::new("BPF_F_TUNINFO_FLAGS", (6, 1)),
];
const DECAP_L3: Feature = Feature::new("BPF_F_ADJ_ROOM_DECAP_L3_IPV4", (6, 3));
const DECAP_L4: &str = "BPF_F_ADJ_ROOM_DECAP_L4_UDP";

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
    /// Probes the running kernel. Fails if it lacks a required feature or the process lacks a capability.
    pub(crate) fn probe() -> Result<Self, Error> {
        check_capabilities(&fs::read_to_string("/proc/self/status").unwrap_or_default())?;
        let release = uname()
            .map(|name| name.release().to_string_lossy().into_owned())
            .unwrap_or_default();
        let btf = fs::read("/sys/kernel/btf/vmlinux").unwrap_or_default();
        let tcx = SchedClassifier::query_tcx("lo", TcAttachType::Ingress).is_ok();
        Self::of(release, &String::from_utf8_lossy(&btf), tcx)
    }

    fn of(release: String, btf: &str, tcx: bool) -> Result<Self, Error> {
        let version = version(&release);
        let has = |feature: &Feature| version >= Some(feature.since) || btf.contains(feature.name);
        let missing = Vec::from_iter(REQUIRED.iter().filter(|it| !has(it)).map(|it| it.name));
        if !missing.is_empty() {
            return Err(Error::Kernel(format!("{release} (without {})", missing.join(", "))));
        }
        Ok(Self {
            release,
            tcx,
            decap_l3: has(&DECAP_L3),
            decap_l4: btf.contains(DECAP_L4),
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
    fn backports_count_whatever_the_version() {
        let of = |release: &str, btf: &str| KernelFeatures::of(release.into(), btf, false);
        let backports = REQUIRED.map(|feature| feature.name).join("\0");
        assert!(!of("5.14.0-503.el9.x86_64", &backports).unwrap().decap_l3);
        assert!(
            of("5.14.0-503.el9.x86_64", &(backports + DECAP_L3.name))
                .unwrap()
                .decap_l3
        );
        assert!(of("6.1.0", "").is_ok());
        let refusal = of("5.15.0", "NDA_FLAGS_EXT\0BPF_FUNC_loop").unwrap_err().to_string();
        assert!(
            refusal.contains("5.15.0 (without BPF_FUNC_map_lookup_percpu_elem, BPF_F_TUNINFO_FLAGS)"),
            "{refusal}"
        );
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
