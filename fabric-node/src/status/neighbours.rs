//! Reports on the kernel's neighbour tables. All namespaces share them, and a container needs an entry for each peer.

use std::fs;

use crate::api::types::Alarm;

/// The sysctl family and the statistics file of each table. Only the host's own namespace has them.
const TABLES: [(&str, &str); 2] = [("ipv4", "arp_cache"), ("ipv6", "ndisc_cache")];
const LINUX_DEFAULT: u64 = 1024;
const FULL_PERCENT: u64 = 90;

/// A warning if a table is no larger than by default.
pub(crate) fn small_table() -> Option<String> {
    TABLES.iter().find_map(|(family, _)| {
        let limit = limit(family).filter(|limit| *limit <= LINUX_DEFAULT)?;
        Some(format!(
            "all containers together can have only {limit} neighbours: {}",
            remedy(family)
        ))
    })
}

pub(super) fn alarm() -> Option<Alarm> {
    TABLES.iter().find_map(|(family, file)| {
        let (limit, statistics) = (
            limit(family)?,
            fs::read_to_string(format!("/proc/net/stat/{file}")).ok()?,
        );
        let entries = u64::from_str_radix(statistics.lines().nth(1)?.split_whitespace().next()?, 16).ok()?;
        (entries * 100 >= limit * FULL_PERCENT).then(|| Alarm {
            name: "neighbour-table-full".to_owned(),
            message: format!(
                "the kernel has {entries} of {limit} neighbours, so new connections may fail: {}",
                remedy(family)
            ),
        })
    })
}

fn limit(family: &str) -> Option<u64> {
    fs::read_to_string(format!("/proc/sys/net/{family}/neigh/default/gc_thresh3"))
        .ok()?
        .trim()
        .parse()
        .ok()
}

fn remedy(family: &str) -> String {
    format!("raise net.{family}.neigh.default.gc_thresh2 and gc_thresh3")
}
