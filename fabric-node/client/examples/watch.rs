//! Prints where the endpoints of a domain are attached, and follows their moves.
//!
//! `cargo run -p fabric-client --example watch -- red https://192.0.2.1,https://192.0.2.2 alice.pem`

use std::io::{Write as _, stdout};
use std::path::PathBuf;
use std::time::Duration;

use fabric_client::types::watch::{WatchEvent, WatchQuery};
use fabric_client::{Api, Client};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let domain = arguments.next().ok_or("usage: watch DOMAIN [API [IDENTITY]]")?;
    let api = arguments.next().map_or(Ok(Api::default()), |text| text.parse())?;
    let identity = arguments.next().map(PathBuf::from);

    let mut watch = Client::new(api, identity.as_deref())?.watch(WatchQuery {
        kinds: Some("endpoints".into()),
        domain: Some(domain),
        seconds: None,
    });
    loop {
        match watch.next().await {
            Ok(events) => events.into_iter().try_for_each(print)?,
            Err(error) if error.is_transient() => {
                eprintln!("{error}");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn print(event: WatchEvent) -> std::io::Result<()> {
    match event {
        WatchEvent::Added { object } | WatchEvent::Modified { object } => match object.status.attachment {
            Some(host) => writeln!(stdout(), "{} is on {}", object.name, host.name),
            None => writeln!(stdout(), "{} is detached", object.name),
        },
        WatchEvent::Deleted { name, .. } => writeln!(stdout(), "{name} was deleted"),
        WatchEvent::Synced => Ok(()),
    }
}
