//! Reads the interfaces' drop counters. A netlink dump of the links would cost many times more, mostly for attributes
//! that are not needed.

use std::collections::BTreeMap;
use std::fs;

use crate::error::Error;

const PATH: &str = "/proc/thread-self/net/dev";

/// The packets that the kernel has dropped on an interface since it was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Statistics {
    pub(crate) rx_dropped: u64,
    pub(crate) tx_dropped: u64,
}

/// The counters of every interface in this thread's namespace, by name.
pub(crate) fn read() -> Result<BTreeMap<String, Statistics>, Error> {
    let table = fs::read(PATH).map_err(Error::file("read", PATH))?;
    Ok(String::from_utf8_lossy(&table).lines().filter_map(parse).collect())
}

fn parse(line: &str) -> Option<(String, Statistics)> {
    let (name, numbers) = line.split_once(':')?;
    let mut numbers = numbers.split_ascii_whitespace().map(str::parse::<u64>);
    let mut after = |skipped| numbers.nth(skipped)?.ok();
    // Each direction has eight columns, of which errors and drops are the third and the fourth.
    let statistics = Statistics {
        rx_dropped: after(2)? + after(0)?,
        tx_dropped: after(6)? + after(0)?,
    };
    Some((name.trim_start().to_owned(), statistics))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_and_drops_are_summed_for_each_direction() {
        let expected = Statistics {
            rx_dropped: 3 + 4,
            tx_dropped: 11 + 12,
        };
        let line = "  tap0:12345678 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16";
        assert_eq!(parse(line), Some(("tap0".to_owned(), expected)));
        assert_eq!(parse(" face |bytes    packets errs drop"), None);
        assert!(read().expect("the table is readable").contains_key("lo"));
    }
}
