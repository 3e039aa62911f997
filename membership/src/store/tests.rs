//! Tests the store on real files and on a simulated disk that loses power.

pub(crate) mod power_loss;

use redb::Database;

use super::rows;
use super::*;
use crate::consensus::claim::GrantOutcome;
use crate::id::Scope;
use crate::record::signed::Signer;
use crate::replica::{Replica, writer};
use crate::sim::crash_disk::CrashDisk;
use crate::sim::fixture::{Host, domain, stamp, write};

fn roots(replica: &Replica) -> Vec<(Scope, crate::record::Digest)> {
    replica
        .scopes()
        .map(|scope| (scope.clone(), replica.root(scope)))
        .collect()
}

#[test]
fn committed_records_are_loaded() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let host = Host::new(1);
    let mut replica = Replica::default();
    {
        let store = Store::open(&path).unwrap();
        for made in [
            host.write_facts(&mut replica, &Scope::System, 1, vec![host.record()]),
            host.write_facts(
                &mut replica,
                &domain("red"),
                2,
                vec![write("a", Some("1")), write("b", Some("2"))],
            ),
            host.write_facts(&mut replica, &domain("red"), 3, vec![write("a", None)]),
            host.write_intents(
                &mut replica,
                &domain("red"),
                4,
                vec![write("n", Some("x")), write("m", Some("y"))],
            ),
            host.write_intents(&mut replica, &domain("red"), 5, vec![write("n", None)]),
        ] {
            store.commit(&[made.change], Durable::Before).unwrap();
        }
        assert!(matches!(Store::open(&path), Err(StoreError::InUse(found)) if found == path));
    }
    let loaded = Store::open(&path).unwrap().load(host.id()).unwrap();
    assert_eq!(loaded.forgotten, 0);
    assert_eq!(roots(&loaded.replica), roots(&replica));
    assert_eq!(loaded.replica.facts(&domain("red")).count(), 1);
}

#[test]
fn store_with_unknown_format_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    drop(Store::open(&path).unwrap());
    let database = Database::open(&path).unwrap();
    let change = database.begin_write().unwrap();
    change.open_table(rows::FORMAT).unwrap().insert("format", 7).unwrap();
    change.commit().unwrap();
    drop(database);
    assert!(matches!(Store::open(&path), Err(StoreError::Format { found: 7 })));
}

#[test]
fn damaged_local_rows_fail_and_damaged_remote_rows_are_dropped() {
    let (mine, other) = (Host::new(1), Host::new(2));
    let mut disk = CrashDisk::default();
    let store = disk.open();
    let mut replica = Replica::default();
    for host in [&mine, &other] {
        let made = host.write_facts(
            &mut replica,
            &domain("red"),
            1,
            vec![write("a", Some("1")), write("b", Some("2"))],
        );
        store.commit(&[made.change], Durable::Before).unwrap();
    }
    let damage = |host: &Host| {
        let change = store.begin(Durable::Before).unwrap();
        change
            .open_table(rows::FACTS)
            .unwrap()
            .remove(("red", host.id().as_str(), "K", "a"))
            .unwrap();
        change.commit().unwrap();
    };
    damage(&other);
    let loaded = store.load(mine.id()).unwrap();
    assert_eq!(loaded.forgotten, 1);
    assert_eq!(loaded.replica.head(&domain("red"), other.id()), None);
    assert_eq!(
        store.load(mine.id()).unwrap().forgotten,
        0,
        "the first load deleted the damaged rows"
    );
    damage(&mine);
    assert!(matches!(store.load(mine.id()), Err(StoreError::Damaged(_))));
}

#[test]
fn durable_commits_survive_crash() {
    let host = Host::new(1);
    let mut disk = CrashDisk::default();
    let mut store = disk.open();
    let mut replica = Replica::default();
    let first = host.write_intents(&mut replica, &domain("red"), 1, vec![write("a", Some("1"))]);
    store.commit(&[first.change], Durable::Later).unwrap();
    let mut own = Replica::default();
    let second = host.write_facts(&mut own, &domain("red"), 2, vec![write("b", Some("2"))]);
    store.commit(&[second.change], Durable::Before).unwrap();
    let third = host.write_intents(&mut replica, &domain("red"), 3, vec![write("a", Some("3"))]);
    store.commit(&[third.change], Durable::Later).unwrap();
    store = disk.open();
    let loaded = store.load(host.id()).unwrap().replica;
    assert_eq!(loaded.facts(&domain("red")).count(), 1);
    let texts: Vec<_> = loaded
        .intents(&domain("red"))
        .map(|(_, siblings)| siblings.visible().stamp)
        .collect();
    assert_eq!(
        texts,
        [stamp(1)],
        "a durable commit syncs earlier commits, but not later ones"
    );
}

#[test]
fn commits_of_concurrent_versions_keep_both() {
    let (mine, other) = (Host::new(1), Host::new(2));
    let scope = domain("red");
    let own = writer::intents(
        &Replica::default(),
        &mine,
        &scope,
        "me",
        vec![write("a", Some("1"))],
        stamp(1),
    )
    .unwrap();
    let foreign = writer::intents(
        &Replica::default(),
        &other,
        &scope,
        "it",
        vec![write("a", Some("2"))],
        stamp(2),
    )
    .unwrap();
    let mut disk = CrashDisk::default();
    let store = disk.open();
    store.commit(&[own.change], Durable::Before).unwrap();
    store.commit(&[foreign.change], Durable::Before).unwrap();
    let loaded = store.load(mine.id()).unwrap().replica;
    assert_eq!(
        loaded
            .intent(&scope, &own.dots[0].0)
            .map(|siblings| siblings.all().count()),
        Some(2)
    );
}

#[test]
fn grant_is_exclusive_and_survives_crash() {
    let [a, b] = [Host::new(1).id(), Host::new(2).id()];
    let scope = domain("red");
    let mut disk = CrashDisk::default();
    let store = disk.open();
    assert_eq!(store.grant(&scope, "10.0.0.1", a).unwrap(), GrantOutcome::First);
    let store = { disk.open() };
    assert_eq!(store.grant(&scope, "10.0.0.1", a).unwrap(), GrantOutcome::Again);
    assert_eq!(store.grant(&scope, "10.0.0.1", b).unwrap(), GrantOutcome::Held(a));
    assert_eq!(
        store.grant(&domain("blue"), "10.0.0.1", b).unwrap(),
        GrantOutcome::First
    );
    store.release(&scope, "10.0.0.1", b).unwrap();
    assert_eq!(store.grant(&scope, "10.0.0.1", b).unwrap(), GrantOutcome::Held(a));
    store.release(&scope, "10.0.0.1", a).unwrap();
    assert_eq!(store.grant(&scope, "10.0.0.1", b).unwrap(), GrantOutcome::First);
}

#[test]
fn key_value_tables_are_isolated() {
    let mut disk = CrashDisk::default();
    let store = disk.open();
    store.put("a", b"2", b"two").unwrap();
    store.put("a", b"1", b"one").unwrap();
    store.put("b", b"1", b"other").unwrap();
    assert_eq!(store.get("a", b"1").unwrap().as_deref(), Some(b"one".as_slice()));
    assert_eq!(
        store.entries("a").unwrap(),
        [(b"1".to_vec(), b"one".to_vec()), (b"2".to_vec(), b"two".to_vec())]
    );
    store.delete("a", b"1").unwrap();
    assert_eq!(store.get("a", b"1").unwrap(), None);
    assert_eq!(store.get("b", b"1").unwrap().as_deref(), Some(b"other".as_slice()));
    let before = store
        .update("b", b"1", |held| (None, held.map(<[u8]>::to_vec)))
        .unwrap();
    assert_eq!(before.as_deref(), Some(b"other".as_slice()));
    assert_eq!(disk.open().entries("b").unwrap(), []);
}

#[test]
fn store_file_is_readable_only_by_owner() {
    use std::os::unix::fs::PermissionsExt as _;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    drop(Store::open(&path).unwrap());
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}
