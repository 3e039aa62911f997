//! Estimates how many flow cache entries were invalidated between two snapshots of the pinned maps, for `tests/bench.sh
//! datapath`.
//!
//! It sums, over all cached flows, the increments of each generation counter that the flow depends on. This is an upper
//! bound, because a flow that is idle between two increments takes the slow path only once. The argument is the
//! directory of the pins. Each line on standard input triggers the next snapshot.

use std::collections::BTreeMap;
use std::env;
use std::error::Error;
use std::io::{self, Write as _};
use std::path::Path;

use aya::maps::{Array, HashMap, Map, MapData};
use datapath_common::{Flow, FlowKey};

const USAGE: &str = "usage: fabric-generations FOLDER-OF-PINNED-MAPS";

fn main() -> Result<(), Box<dyn Error>> {
    let folder = env::args().nth(1).ok_or(USAGE)?;
    let folder = Path::new(&folder);
    let generations = Array::<_, u32>::try_from(Map::Array(MapData::from_pin(folder.join("GENERATIONS"))?))?;
    let flows = HashMap::<_, FlowKey, Flow>::try_from(Map::LruHashMap(MapData::from_pin(folder.join("FLOWS"))?))?;
    let mut before = snapshot(&generations, &flows)?;
    writeln!(io::stdout(), "0")?;
    let mut line = String::new();
    while io::stdin().read_line(&mut line)? != 0 {
        let after = snapshot(&generations, &flows)?;
        writeln!(io::stdout(), "{}", invalidations(&before, &after))?;
        before = after;
    }
    Ok(())
}

/// Generation slot → its counter value and the number of flows that depend on it.
type Snapshot = BTreeMap<u32, (u32, u32)>;

fn snapshot(
    generations: &Array<MapData, u32>,
    flows: &HashMap<MapData, FlowKey, Flow>,
) -> Result<Snapshot, Box<dyn Error>> {
    let mut look = Snapshot::new();
    for flow in flows.iter() {
        // Iteration ends early if a flow is evicted meanwhile, which is rare under light traffic.
        let Ok((_, flow)) = flow else { break };
        for slot in flow.slots {
            look.entry(slot).or_insert((generations.get(&slot, 0)?, 0)).1 += 1;
        }
    }
    Ok(look)
}

fn invalidations(before: &Snapshot, after: &Snapshot) -> u64 {
    after
        .iter()
        .filter_map(|(slot, (generation, flows))| {
            let (old, _) = before.get(slot)?;
            Some(u64::from(generation.wrapping_sub(*old)) * u64::from(*flows))
        })
        .sum()
}
