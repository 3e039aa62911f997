//! Replication benchmarks.
//!
//! Prints JSON lines. Run with
//! `cargo test --release -p membership --lib -- --ignored --nocapture sync::tests::bench`.

mod joiner;
mod world;

use std::time::Duration;

use rand::Rng as _;

use self::world::World;

/// Enough samples for the 99th percentile to differ from the maximum.
const WRITES: usize = 300;

/// Repair is disabled, because it would hide nodes that the push misses.
#[test]
fn push_alone_reaches_all_nodes_of_large_cluster() {
    let mut world = World::new(60, 0);
    world.connect();
    for number in 0..std::env::var_os("FABRIC_LONG").map_or(25, |_| 100) {
        let node = world.rng.random_range(0..60);
        let took = world.measure_propagation(node, &format!("n{number}"));
        assert!(took < Duration::from_millis(100), "{took:?}");
    }
    let copies = world.copies_per_write_and_peer();
    assert!(copies <= 6.0, "{copies}");
}

/// Measures write propagation time, idle repair traffic and partition recovery time for several cluster sizes.
#[test]
#[ignore = "benchmark"]
fn state() {
    let sizes = std::env::var("FABRIC_PEERS").unwrap_or_else(|_| "200 800 2000".to_owned());
    for nodes in sizes.split(' ').map(|size| size.parse::<usize>().unwrap()) {
        let mut world = World::new(nodes, 0);
        world.connect();
        world.start_ticks();
        world.run(Duration::from_secs(2));
        let (idle, exchange) = idle(&mut world);
        let mut took: Vec<Duration> = (0..WRITES)
            .map(|number| {
                let node = world.rng.random_range(0..nodes);
                let took = world.measure_propagation(node, &format!("n{number}"));
                world.run(world.now + Duration::from_millis(250));
                took
            })
            .collect();
        took.sort_unstable();
        let [half, p99] = [50, 99].map(|percent| took[(WRITES * percent).div_ceil(100) - 1].as_secs_f64() * 1e3);
        let copies = world.copies_per_write_and_peer();
        let heal = heal(&mut world).as_secs_f64();
        println!(
            "{{\"peers\":{nodes},\"write_to_all_p50_ms\":{half:.1},\"write_to_all_p99_ms\":{p99:.1},\"copies_per_write_and_peer\":{copies:.2},\
             \"idle_repair_bytes_per_second_and_peer\":{idle:.0},\"idle_exchange_bytes\":{exchange:.0},\"split_healed_s\":{heal:.2}}}",
        );
    }
}

/// Bytes per second that each peer sends in a converged cluster, and the average frame size.
fn idle(world: &mut World) -> (f64, f64) {
    (world.frames, world.bytes) = (0, 0);
    world.run(world.now + Duration::from_secs(30));
    let bytes = world.bytes as f64;
    (bytes / 30.0 / world.peers() as f64, bytes / world.frames as f64)
}

/// Time to converge after a partition during which both sides wrote.
fn heal(world: &mut World) -> Duration {
    world.split = true;
    for number in 0..20 {
        let node = world.rng.random_range(0..world.peers());
        world.write(node, &format!("s{number}"));
        world.run(world.now + Duration::from_secs(3));
    }
    world.split = false;
    let healed = world.now;
    while !world.is_converged() {
        world.run(world.now + Duration::from_millis(50));
        assert!(
            world.now < healed + Duration::from_secs(120),
            "the nodes did not converge"
        );
    }
    world.now - healed
}
