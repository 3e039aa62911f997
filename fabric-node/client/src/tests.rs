//! Failover and watches, against servers that fail at a chosen point.

use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;

use crate::types::error::Code;
use crate::types::watch::{WatchEvent, WatchQuery};
use crate::types::{Apply, Attach, ObjectStatus};
use crate::{Api, Client, Error, Watch};

const OK: &str = "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n";
const SYNCED: &str = "{\"type\": \"synced\"}\n";

/// A client of nodes that each send these responses, one per connection, and then stop listening.
fn cluster(nodes: &[&[&str]]) -> (Client, TempDir) {
    let folder = tempfile::tempdir().expect("a directory");
    let addresses = nodes.iter().enumerate().map(|(index, responses)| {
        let socket = folder.path().join(index.to_string());
        let responses = Vec::from_iter(responses.iter().map(ToString::to_string));
        if !responses.is_empty() {
            tokio::spawn(serve(UnixListener::bind(&socket).expect("bound"), responses));
        }
        Api::Unix(socket)
    });
    (
        Client::new(Api::Any(addresses.collect()), None).expect("a client"),
        folder,
    )
}

async fn serve(listener: UnixListener, responses: Vec<String>) {
    for response in responses {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        assert_ne!(stream.read(&mut [0; 4096]).await.expect("a request"), 0);
        for part in response.as_bytes().chunks(50) {
            tokio::task::yield_now().await;
            stream.write_all(part).await.expect("written");
        }
    }
}

fn identity(name: &str) -> String {
    format!("{OK}{}", json!({"id": name, "name": name}))
}

/// The start of a watch stream, with endpoints by name and version.
fn listing(endpoints: &[(&str, u8)]) -> String {
    let lines = endpoints.iter().map(|(name, version)| {
        let object = json!({
            "kind": "Endpoint", "domain": "red", "name": name, "version": format!("v{version:016}"), "spec": {},
            "status": ObjectStatus::default(),
        });
        format!("{}\n", json!({"type": "added", "object": object}))
    });
    OK.to_owned() + &String::from_iter(lines)
}

async fn changes(watch: &mut Watch) -> Vec<String> {
    let describe = |event| match event {
        WatchEvent::Added { object } => format!("added {}", object.name),
        WatchEvent::Modified { object } => format!("modified {}", object.name),
        WatchEvent::Deleted { name, .. } => format!("deleted {name}"),
        WatchEvent::Synced => "synced".into(),
    };
    watch.next().await.expect("a batch").into_iter().map(describe).collect()
}

#[tokio::test]
async fn a_read_fails_over_and_the_client_stays_with_the_new_node() {
    let (client, _folder) = cluster(&[&[], &["", &identity("two")], &[&identity("three"), &identity("three")]]);
    for expected in ["three", "three", "two"] {
        assert_eq!(client.node().await.expect("an answer").name, expected);
    }
    assert!(matches!(client.node().await, Err(Error::NoDaemon(_))));
}

#[tokio::test]
async fn a_write_is_not_repeated_after_its_response_is_lost() {
    let applied = format!("{OK}{}", json!({"objects": [], "warnings": []}));
    let (client, _folder) = cluster(&[&[], &["", ""], &[&applied]]);
    assert!(matches!(
        client.apply(&Apply::default()).await,
        Err(Error::NoResponse(_))
    ));
    client
        .apply(&Apply::default())
        .await
        .expect("the caller's retry goes to the next node");
}

#[tokio::test]
async fn an_attach_needs_a_single_node() {
    let (client, _folder) = cluster(&[&[], &[]]);
    let result = client.attach("red", "web", &Attach::default()).await;
    assert!(matches!(result, Err(Error::Api(error)) if error.code == Code::BadRequest));
}

#[tokio::test]
async fn a_watch_reports_only_the_differences_after_a_failover() {
    let before = listing(&[("a", 1), ("b", 1), ("c", 1)]) + SYNCED + SYNCED;
    let cut_off = listing(&[("a", 9)]);
    let after = listing(&[("a", 1), ("b", 2), ("d", 1)]) + SYNCED;
    let (client, _folder) = cluster(&[&[&before, &cut_off, &cut_off], &[&after]]);
    let mut watch = client.watch(WatchQuery::default());
    assert_eq!(changes(&mut watch).await, ["added a", "added b", "added c"]);
    assert_eq!(changes(&mut watch).await, [""; 0], "a heartbeat");
    assert_eq!(changes(&mut watch).await, ["modified b", "deleted c", "added d"]);
}

#[tokio::test]
async fn a_watch_resumes_after_an_error() {
    let (client, _folder) = cluster(&[&[&(listing(&[("a", 1)]) + SYNCED), "", &(listing(&[]) + SYNCED)]]);
    let mut watch = client.watch(WatchQuery::default());
    assert_eq!(changes(&mut watch).await, ["added a"]);
    assert!(watch.next().await.is_err_and(|error| error.is_transient()));
    assert_eq!(changes(&mut watch).await, ["deleted a"]);
}
