//! Tests the quarantine with a consumer that crashes on one domain, within a process and across simulated restarts.

use std::time::Duration;

use super::*;

fn red() -> DomainName {
    "red".parse().expect("a name")
}

fn root(of: &str) -> Digest {
    Digest::of(&[of.as_bytes()])
}

/// Processes a domain as the daemon does, with a consumer that panics if the content contains `poison`.
fn process(quarantine: &Quarantine, domain: &DomainName, content: &str) -> Result<usize, String> {
    let mut under_way = quarantine
        .begin(domain, root(content))
        .map_err(|held| held.to_string())?;
    let consumed = under_way.catch_panic(|| match content.contains("poison") {
        true => panic!("a rule without a port: {}", content.len()),
        false => content.len(),
    });
    under_way.finish(consumed.is_ok());
    consumed.map_err(|panicked| panicked.to_string())
}

/// Simulates a process that dies while it processes a domain.
fn die_while_processing(directory: &Path, domain: &DomainName, content: &str) -> Result<(), QuarantinedError> {
    let under_way = Quarantine::open(directory).begin(domain, root(content))?;
    std::mem::forget(under_way);
    Ok(())
}

/// Simulates the passage of time by backdating all crashes.
fn advance_time(quarantine: &Quarantine, by: Duration) {
    let mut ledger = quarantine.0.ledger();
    for entry in ledger.entries.values_mut() {
        entry.at_ms -= u64::try_from(by.as_millis()).expect("the duration fits in 64 bits");
    }
    quarantine.0.save_ledger(&ledger);
}

#[tokio::test]
async fn of_concurrent_domains_only_the_one_that_crashes_again_is_quarantined() {
    let directory = tempfile::tempdir().expect("a directory");
    let [blue, finished] = ["blue", "finished"].map(|name| name.parse::<DomainName>().expect("a name"));
    let first_run = Quarantine::open(directory.path());
    let [ended, running @ ..] = [&finished, &blue, &red()].map(|domain| first_run.begin(domain, root("")));
    drop(ended);
    std::mem::forget(running);

    let second_run = Quarantine::open(directory.path());
    let alone = second_run.isolate_suspect(&red()).await;
    assert!(alone.is_some() && second_run.isolate_suspect(&finished).await.is_none());
    assert!(futures::FutureExt::now_or_never(second_run.isolate_suspect(&blue)).is_none());
    std::mem::forget(second_run.begin(&red(), root("")));

    let quarantined = Quarantine::open(directory.path()).list();
    assert_eq!(
        Vec::from_iter(quarantined.into_iter().map(|(domain, _)| domain)),
        [red()]
    );
}

const HOUR: Duration = Duration::from_secs(60 * 60);

#[test]
fn retry_backoff_doubles_up_to_an_hour() {
    let mut ledger = Ledger::default();
    let start = Duration::from_secs(1_000_000_000);
    let held = |ledger: &Ledger, root: &str, after: u64| {
        ledger
            .blocking_entry(&red(), root, start + Duration::from_secs(after))
            .is_some()
    };
    let mut waits = Vec::new();
    for ends in 1..40 {
        ledger.record_crash(&red(), "a".to_owned(), String::new(), start);
        if ends < 2 {
            assert!(!held(&ledger, "a", 0));
            continue;
        }
        assert!(
            held(&ledger, "a", u64::from(u32::MAX)),
            "unchanged records are never retried"
        );
        let wait = (0..=360)
            .map(|tens| tens * 10)
            .find(|after| !held(&ledger, "b", *after));
        waits.push(wait.expect("the backoff is at most an hour"));
    }
    assert_eq!(waits[..8], [40, 80, 160, 320, 640, 1280, 2560, 3600]);
    assert!(waits[8..].iter().all(|wait| *wait == 3600));
    let before = start - HOUR;
    assert!(
        ledger.blocking_entry(&red(), "b", before).is_none(),
        "a backward clock step ends the backoff"
    );
}

#[test]
fn two_panics_quarantine_only_that_domain() {
    let directory = tempfile::tempdir().expect("a directory");
    let quarantine = Quarantine::open(directory.path());
    let blue: DomainName = "blue".parse().expect("a name");
    let panicked = Err("handling it panicked: a rule without a port: 6".to_owned());
    assert_eq!(process(&quarantine, &red(), "poison"), panicked);
    assert_eq!(quarantine.list(), [], "one crash does not quarantine");
    assert_eq!(process(&quarantine, &red(), "poison"), panicked);
    let held = process(&quarantine, &red(), "poison").expect_err("quarantined");
    assert!(
        held.contains("in quarantine") && held.contains("2 times") && held.contains("without a port"),
        "{held}"
    );
    assert_eq!(process(&quarantine, &blue, "fine"), Ok(4));
    // The quarantine survives a restart.
    drop(quarantine);
    let quarantine = Quarantine::open(directory.path());
    assert!(process(&quarantine, &red(), "poison").is_err_and(|why| why.contains("in quarantine")));
    let entries = quarantine.list();
    assert_eq!(entries.len(), 1);
    assert_eq!((&entries[0].0, entries[0].1.crashes), (&red(), 2));

    // Changed records get one attempt after the backoff, and another crash is counted.
    assert!(process(&quarantine, &red(), "still poison").is_err_and(|why| why.contains("2 times")));
    advance_time(&quarantine, HOUR);
    assert_eq!(process(&quarantine, &red(), "still poison").map_err(|_| ()), Err(()));
    assert!(process(&quarantine, &red(), "still poison").is_err_and(|why| why.contains("3 times")));
    advance_time(&quarantine, HOUR);
    assert_eq!(process(&quarantine, &red(), "mended"), Ok(6));
    assert_eq!(quarantine.list(), []);
    assert_eq!(
        process(&quarantine, &red(), "poison"),
        panicked,
        "the count starts over"
    );
    assert_eq!(quarantine.list(), []);
}

#[test]
fn release_allows_another_attempt() {
    let directory = tempfile::tempdir().expect("a directory");
    let quarantine = Quarantine::open(directory.path());
    assert!(!quarantine.release(&red()), "not quarantined yet");
    for _ in 0..2 {
        drop(process(&quarantine, &red(), "poison"));
    }
    assert!(quarantine.release(&red()));
    assert_eq!(quarantine.list(), []);
    assert_eq!(futures::executor::block_on(quarantine.released()), [red()]);
    assert!(process(&quarantine, &red(), "poison").is_err_and(|why| why.contains("panicked")));
    assert_eq!(
        Quarantine::open(directory.path()).0.ledger().entries[&red()].crashes,
        1,
        "the count is reset on disk too"
    );
}

#[test]
fn process_deaths_count_and_success_resets_the_count() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    assert_eq!(die_while_processing(at, &red(), "a"), Ok(()));
    assert_eq!(
        process(&Quarantine::open(at), &red(), "a"),
        Ok(1),
        "one death does not quarantine"
    );
    for content in ["a", "b"] {
        assert_eq!(die_while_processing(at, &red(), content), Ok(()), "{content}");
    }
    let quarantine = Quarantine::open(at);
    let held = quarantine
        .begin(&red(), root("b"))
        .expect_err("quarantined after two deaths in a row")
        .to_string();
    assert!(
        held.contains("2 times") && held.contains("the daemon ended while it handled the domain"),
        "{held}"
    );
    assert!(
        quarantine.begin(&red(), root("c")).is_err(),
        "changed records wait for the backoff"
    );
    advance_time(&quarantine, HOUR);
    assert_eq!(process(&quarantine, &red(), "c"), Ok(1));
    assert_eq!(Quarantine::open(at).0.ledger().entries.len(), 0);
}

#[test]
fn panic_and_process_death_add_up() {
    for panics_first in [true, false] {
        let directory = tempfile::tempdir().expect("a directory");
        let at = directory.path();
        let panics =
            || assert!(process(&Quarantine::open(at), &red(), "poison").is_err_and(|why| why.contains("panicked")));
        let dies = || assert_eq!(die_while_processing(at, &red(), "poison"), Ok(()));
        if panics_first {
            panics();
            dies();
        } else {
            dies();
            panics();
        }
        let quarantine = Quarantine::open(at);
        assert_eq!(quarantine.list()[0].1.crashes, 2);
        assert!(quarantine.begin(&red(), root("poison")).is_err());
    }
}

#[tokio::test]
async fn task_panic_counts_but_cancellation_does_not() {
    let directory = tempfile::tempdir().expect("a directory");
    let quarantine = Quarantine::open(directory.path());
    let within = |quarantine: Quarantine, panics: bool| async move {
        let _under_way = quarantine.begin(&red(), root("a")).expect("not quarantined");
        tokio::task::yield_now().await;
        assert!(!panics, "deliberate panic");
        std::future::pending::<()>().await;
    };
    let stopped = tokio::spawn(within(quarantine.clone(), false));
    tokio::task::yield_now().await;
    stopped.abort();
    assert!(stopped.await.is_err_and(|error| error.is_cancelled()));
    assert_eq!(quarantine.0.ledger().entries.len(), 0);
    for _ in 0..2 {
        let panicked = tokio::spawn(within(quarantine.clone(), true)).await;
        assert!(panicked.is_err_and(|error| error.is_panic()));
    }
    assert_eq!(quarantine.list().len(), 1);
    // The marker was cleared, so the next start does not count the panic again.
    assert_eq!(Quarantine::open(directory.path()).list()[0].1.crashes, 2);
}

#[test]
fn corrupt_or_missing_files_do_not_block_domains() {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, text) in [
        (MARKER, "{\"domain\":\"red\""),
        (LEDGER, "[]"),
        (LEDGER, "{\"format\": 9, \"entries\": {}}"),
    ] {
        std::fs::write(directory.path().join(name), text).expect("written");
        assert_eq!(process(&Quarantine::open(directory.path()), &red(), "fine"), Ok(4));
    }
    let nowhere = Quarantine::open(&directory.path().join("nowhere"));
    assert_eq!(process(&nowhere, &red(), "fine"), Ok(4));
    for _ in 0..2 {
        drop(process(&nowhere, &red(), "poison"));
    }
    assert_eq!(nowhere.list().len(), 1, "the in-memory ledger still works");
    remove_files(directory.path()).expect("the files are removed");
    assert_eq!(std::fs::read_dir(directory.path()).expect("readable").count(), 0);
    remove_files(directory.path()).expect("removing missing files succeeds");
}
