//! Expiry and eviction of the answers that rules by DNS name match.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::time::Duration;

use overlay::forwarding::{Action, Direction, Peer, Protocol, Rule};

use crate::lab::{dropped, host_and_idle_peer};
use crate::rig::namespace::{Namespace, eventually};
use crate::wanted::{Workload, domain, label, rule};

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn expiry_and_eviction_spare_open_connections() {
    let (mut host, _peer) = host_and_idle_peer(true, false);
    let (client, server) = (Namespace::new("client"), Namespace::new("server"));
    let workloads = [
        &Workload::in_namespace("client", 1, &host, &client),
        &Workload::in_namespace("server", 2, &host, &server),
    ];
    let mut wanted = domain("red", 100, &workloads, &host, &[]);
    let egress = |action| rule("out", Direction::Egress, Protocol::Any, action);
    let peer = Peer::DnsNames(vec!["*.test".to_owned()].try_into().unwrap());
    wanted.rules = vec![
        Rule {
            peer,
            ..egress(Action::Allow)
        },
        egress(Action::Deny),
    ];
    host.program(&wanted);
    let port = host.with(|datapath| datapath.endpoint_ids(&label("red"), &label("client")).unwrap());
    let [open, idle, lasting] = ["10.0.0.2", "fd00::2", "10.0.0.9"].map(|text| text.parse::<IpAddr>().unwrap());
    let lookups = [
        ("open.test", open, 0),
        ("idle.test", idle, 0),
        ("lasting.test", lasting, 86_400),
    ];
    host.with(|datapath| datapath.dns_answers())
        .learn(port, lookups)
        .unwrap();
    let listener = server.enter(|| TcpListener::bind((open, 80)).unwrap());
    let mut sender = client.enter(|| TcpStream::connect_timeout(&(open, 80).into(), MINUTE).unwrap());
    let (mut receiver, _) = listener.accept().unwrap();
    receiver.set_read_timeout(Some(MINUTE)).unwrap();

    host.kill();
    host.open();
    host.program(&wanted);
    let answers = host.with(|datapath| datapath.dns_answers());
    let names = || Vec::from_iter(answers.export(port).into_iter().map(|answer| answer.name));
    answers.expire(50 * MINUTE).unwrap();
    assert_eq!(names(), ["open.test", "lasting.test", "idle.test"]);
    answers.expire(120 * MINUTE).unwrap();
    assert_eq!(names(), ["open.test", "lasting.test"]);
    let flood = (0..20_000_u32).map(|number| ("many.test", (11 << 24 | number).to_be_bytes().into(), 0));
    assert!(answers.learn(port, flood).is_err());
    eventually("the oldest answers are evicted", || {
        answers.expire(Duration::ZERO).unwrap();
        !answers.is_crowded()
    });
    assert_eq!(names()[..2], ["open.test", "many.test"]);

    // The restart has emptied the flow cache, so this packet meets the rules again.
    sender.write_all(b"x").unwrap();
    receiver.read_exact(&mut [0]).unwrap();
    let before = dropped(&host, "policy");
    assert!(!client.pings("fd00::2", 56) && dropped(&host, "policy") > before);
    answers.learn(port, lookups).unwrap();
    assert!(client.pings("fd00::2", 56));
}
