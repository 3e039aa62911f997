//! The state that a host imports for a migrating endpoint.

use overlay::forwarding::edge::ClosedConnection;
use overlay::view::edge::PortBlock;

use crate::lab::host_and_idle_peer;

/// A host exports by port alone, so an import may include outdated records of other domains.
#[test]
fn import_keeps_the_newest_time_wait_record() {
    let (host, _) = host_and_idle_peer(true, false);
    let sequences = host.with(|datapath| {
        let block = PortBlock {
            address: [203, 0, 113, 10].into(),
            first: 1024,
            size: 128,
            retiring: false,
        };
        [(20_000, 1), (40_000, 2), (1000, 3)].map(|(age, sequence)| {
            let closed = ClosedConnection {
                age,
                addresses: 7,
                ports: 1024 << 16 | 80,
                sequence,
                timestamp: 0,
            };
            datapath.import_closed(&[closed]).expect("the map has room");
            datapath.export_closed(&[block]).expect("the map is readable")[0].sequence
        })
    });
    assert_eq!(sequences, [1, 1, 3]);
}
