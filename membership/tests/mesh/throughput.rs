//! Measures how group commit scales write throughput with concurrent writers.

use std::time::Duration;

use futures::future::join_all;
use membership::service::Membership;
use tokio::time::Instant;

use crate::lab::{Host, write};

/// Alternates between one writer and many, because disk speed varies from minute to minute.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "benchmark: run it alone, and compare results only within one run"]
async fn acknowledged_writes_of_one_writer_and_of_many() {
    let (_one, a) = Host::start_first("one").await;
    for _ in 0..5 {
        for writers in [1, 64] {
            let rate = rate(&a, writers).await;
            println!("{{\"writers\": {writers}, \"acknowledged_per_second\": {rate:.0}}}");
            assert!(rate > 0.0);
        }
    }
}

async fn rate(peer: &Membership, writers: usize) -> f64 {
    let begun = Instant::now();
    let writer = async |number: usize| {
        let mut done = 0_u32;
        while begun.elapsed() < Duration::from_secs(2) {
            write(peer, &number.to_string(), &done.to_string()).await;
            done += 1;
        }
        done
    };
    let done: u32 = join_all((0..writers).map(writer)).await.into_iter().sum();
    f64::from(done) / begun.elapsed().as_secs_f64()
}
