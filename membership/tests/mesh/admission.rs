//! Tests admission: join tokens, node names, and connections with a missing or foreign certificate.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::anchors::three_anchors;
use crate::lab::{DEADLINE, Host, counter, label, until, wait_for_liveness};
use futures::future::join_all;
use membership::id::ClusterId;
use membership::identity::NodeKey;
use membership::pki::{self, Authority};
use membership::service::{
    Liveness, Membership, Outcome, SetupError, StartError, TokenError, UserError, init, join, lock_data_dir, node_of,
};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, ConnectionError, Endpoint, VarInt};
use rcgen::{CertificateParams, Issuer, KeyPair, SanType};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};

#[expect(clippy::disallowed_methods, reason = "certificates and tokens use wall-clock time")]
pub(crate) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

async fn refused(host: &Host, name: &str, token: &str) -> String {
    match join(&host.config, label(name), token).await {
        Err(error @ (SetupError::Refused(_) | SetupError::NotLetIn(_))) => error.to_string(),
        other => panic!("the join must be refused: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_use_count_and_expiry_are_enforced() {
    let (_one, a) = Host::start_first("one").await;
    let minute = Duration::from_secs(60);
    let token = a.create_token(1, minute).await.unwrap();
    let two = Host::new();
    let made = join(&two.config, label("two"), &token).await.unwrap();
    let certificate = std::fs::read(two.file("node.der")).unwrap();

    let three = Host::new();
    let why = refused(&three, "three", &token).await;
    assert!(
        why.contains("used up") && why.contains("fabricctl token create"),
        "{why}"
    );
    assert!(!three.file("node.json").exists(), "a refused join creates no node");

    // Simulate a lost reply: no node was created, and the same key asks again.
    std::fs::remove_file(two.file("node.json")).unwrap();
    let again = join(&two.config, label("two"), &token).await.unwrap();
    assert_eq!(again, made);
    assert_eq!(std::fs::read(two.file("node.der")).unwrap(), certificate);

    let short = a.create_token(1, Duration::from_secs(1)).await.unwrap();
    let over = now() + Duration::from_secs(1);
    until("a second has passed", || now() > over).await;
    let why = refused(&three, "three", &short).await;
    assert!(why.contains("expired"), "{why}");

    let mut forged: membership::token::Token = a.create_token(1, minute).await.unwrap().parse().unwrap();
    let good = forged.to_string();
    forged.id = short.parse::<membership::token::Token>().unwrap().id;
    let why = refused(&three, "three", &forged.to_string()).await;
    assert!(why.contains("does not know the token"), "{why}");
    assert!(matches!(
        join(&three.config, label("three"), "fabric1.AAAA").await,
        Err(SetupError::BadToken(_))
    ));
    assert!(matches!(
        join(&three.config, label("three"), &good).await,
        Ok(Outcome::Made { .. })
    ));
    until("refusals are counted", || counter(&a, "refused_join") == 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_with_name_in_use_is_refused() {
    let (_one, a) = Host::start_first("one").await;
    let token = a.create_token(1, Duration::from_secs(60)).await.unwrap();
    let two = Host::new();
    let why = refused(&two, "one", &token).await;
    assert!(why.contains("--name"), "{why}");
    assert!(
        !why.contains("fabricctl token create"),
        "the token is still good: {why}"
    );
    join(&two.config, label("two"), &token)
        .await
        .expect("the token was not spent");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_joins_cannot_share_name_or_last_token_use() {
    let (_one, a) = Host::start_first("one").await;
    let minute = Duration::from_secs(60);
    let token = a.create_token(2, minute).await.unwrap();
    let hosts = [Host::new(), Host::new(), Host::new()];
    let name = label("two");
    let (first, second) = tokio::join!(
        join(&hosts[0].config, name.clone(), &token),
        join(&hosts[1].config, name, &token)
    );
    let why = match (first, second) {
        (Ok(_), Err(error)) | (Err(error), Ok(_)) => error.to_string(),
        both => panic!("exactly one may have the name: {both:?}"),
    };
    assert!(why.contains("--name"), "{why}");

    // One use is left. The host that lost competes for it with a third.
    let (late, other) = (label("three"), label("four"));
    let loser = hosts[..2].iter().find(|host| !host.file("node.json").exists()).unwrap();
    let (first, second) = tokio::join!(join(&loser.config, late, &token), join(&hosts[2].config, other, &token));
    let why = match (first, second) {
        (Ok(_), Err(error)) | (Err(error), Ok(_)) => error.to_string(),
        both => panic!("exactly one may have the last use: {both:?}"),
    };
    assert!(why.contains("used up"), "{why}");
}

/// Like provisioning a fleet with one command.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundred_hosts_join_concurrently_with_one_token() {
    let (_hosts, [a, b, c]) = three_anchors().await;
    let token = a.create_token(100, 10 * DEADLINE).await.unwrap();
    let hosts: Vec<Host> = (0..100).map(|_| Host::new()).collect();
    let joins = hosts.iter().enumerate();
    let joins = joins.map(|(n, host)| join(&host.config, label(&format!("host-{n}")), &token));
    let mut ids = BTreeSet::new();
    for joined in join_all(joins).await {
        match joined {
            Ok(Outcome::Made { node, .. }) => ids.insert(node),
            other => panic!("a join failed: {other:?}"),
        };
    }
    assert_eq!(ids.len(), 100);
    let late = refused(&Host::new(), "late", &token).await;
    assert!(late.contains("used up"), "{late}");
    let taken = b.create_token(1, DEADLINE).await.unwrap();
    let taken = refused(&Host::new(), "host-7", &taken).await;
    assert!(taken.contains("--name"), "all anchors know the names: {taken}");
    let peer = hosts[99].start().await;
    until("a started joiner connects to all anchors", || {
        [&a, &b, &c].iter().all(|anchor| {
            let members = anchor.members();
            members
                .iter()
                .any(|member| member.id == peer.id() && member.rtt.is_some())
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_setups_of_one_directory_create_one_node() {
    let (_one, a) = Host::start_first("one").await;
    let token = a.create_token(2, Duration::from_secs(60)).await.unwrap();
    let two = Host::new();
    assert!(matches!(node_of(&two.config.data), Err(StartError::NoNode(_))));
    let (first, second) = tokio::join!(
        join(&two.config, label("two"), &token),
        join(&two.config, label("two"), &token)
    );
    let made = match (first, second) {
        (Ok(Outcome::Made { node, .. }), Err(error)) | (Err(error), Ok(Outcome::Made { node, .. })) => {
            assert!(error.to_string().contains("is running in"), "{error}");
            node
        }
        both => panic!("exactly one setup must succeed: {both:?}"),
    };
    assert_eq!(node_of(&two.config.data).unwrap(), made);
    let peer = two.start().await;
    assert_eq!(peer.id(), made);
    let foreign = init(&two.config, label("two"), label("another"))
        .await
        .unwrap_err()
        .to_string();
    assert!(foreign.contains("choose another --data"), "{foreign}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_fails_if_seed_belongs_to_another_cluster() {
    let (_one, a) = Host::start_first("one").await;
    let (_two, b) = Host::start_first("two").await;
    let mut token: membership::token::Token = a
        .create_token(1, Duration::from_secs(60))
        .await
        .unwrap()
        .parse()
        .unwrap();
    let other: membership::token::Token = b
        .create_token(1, Duration::from_secs(60))
        .await
        .unwrap()
        .parse()
        .unwrap();
    token.seeds = other.seeds;
    let lost = join(&Host::new().config, label("three"), &token.to_string()).await;
    assert!(matches!(lost, Err(SetupError::Stranger(_))), "{lost:?}");
}

/// Connects to a peer's mesh endpoint and returns the error with which the connection ends.
async fn connect_until_closed(
    peer: &Membership,
    alpn: &[u8],
    identity: Option<(&NodeKey, Vec<u8>)>,
) -> ConnectionError {
    let cluster = peer.cluster();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from(cluster.roots[0].to_vec())).unwrap();
    let tls = rustls::ClientConfig::builder_with_provider(pki::tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots);
    let mut tls = match identity {
        None => tls.with_no_client_auth(),
        Some((key, certificate)) => {
            let private = PrivateKeyDer::from_pem_slice(key.to_pem().unwrap().as_bytes()).unwrap();
            tls.with_client_auth_cert(vec![CertificateDer::from(certificate)], private)
                .unwrap()
        }
    };
    tls.alpn_protocols = vec![alpn.to_vec()];
    let mut endpoint = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    endpoint.set_default_client_config(ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap())));
    let address = peer
        .members()
        .into_iter()
        .find(|member| member.id == peer.id())
        .unwrap()
        .record
        .addresses[0];
    let connecting = endpoint.connect(address, &pki::any_peer_name(cluster.id)).unwrap();
    let ended = async {
        match connecting.await {
            Ok(connection) => connection.closed().await,
            Err(error) => error,
        }
    };
    tokio::time::timeout(DEADLINE, ended).await.unwrap()
}

/// A certificate from the cluster's CA whose node ID does not match its key.
fn certificate_with_wrong_id(anchor: &Host, peer: &Membership, key: &NodeKey) -> Vec<u8> {
    let pem = std::fs::read_to_string(anchor.file("authority.key")).unwrap();
    let root = CertificateDer::from(std::fs::read(anchor.file("authority.der")).unwrap());
    let issuer = Issuer::from_ca_cert_der(&root, KeyPair::from_pem(&pem).unwrap()).unwrap();
    let mut params = CertificateParams::default();
    let uri = format!("spiffe://{}/node/aaaaaaaaaaaa", peer.cluster().id);
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    let subject = KeyPair::from_pem(&key.to_pem().unwrap()).unwrap();
    params.signed_by(&subject, &issuer).unwrap().der().to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthenticated_connections_are_closed_and_counted() {
    let (one, a) = Host::start_first("one").await;
    let key = NodeKey::generate();

    let ended = connect_until_closed(&a, b"fabric/1", None).await;
    assert!(
        matches!(&ended, ConnectionError::ApplicationClosed(close) if close.error_code == VarInt::from_u32(3)),
        "{ended}"
    );
    until("the refusal is counted", || counter(&a, "refused_no_certificate") == 1).await;

    // Certificates from another cluster's CA, and from a foreign CA that uses this cluster's ID.
    for id in [ClusterId::from_random([9; 16]), a.cluster().id] {
        let before = counter(&a, "refused_certificate");
        let foreign = Authority::create(id, NodeKey::generate(), now()).unwrap();
        let certificate = foreign.issue(None, &key.public(), pki::LEAF_LIFETIME, now()).unwrap();
        let ended = connect_until_closed(&a, b"fabric/1", Some((&key, certificate.to_vec()))).await;
        assert!(matches!(ended, ConnectionError::ConnectionClosed(_)), "{ended}");
        until("the refusal is counted", || {
            counter(&a, "refused_certificate") == before + 1
        })
        .await;
    }

    connect_until_closed(&a, b"fabric/99", None).await;
    until("the refusal is counted", || counter(&a, "refused_protocol") == 1).await;
    assert!(
        a.alarms()
            .iter()
            .any(|alarm| alarm.name == "peer-refused" && alarm.message.contains("127.0.0.1"))
    );

    // An idle join connection is closed after a short timeout.
    connect_until_closed(&a, b"fabric-join/1", None).await;
    until("the refusal is counted", || counter(&a, "refused_join") == 1).await;

    // Signed by the cluster's CA, but with a node ID that does not match the key.
    let ended = connect_until_closed(&a, b"fabric/1", Some((&key, certificate_with_wrong_id(&one, &a, &key)))).await;
    assert!(
        matches!(&ended, ConnectionError::ApplicationClosed(close) if close.error_code == VarInt::from_u32(4)),
        "{ended}"
    );
    until("the refusal is counted", || counter(&a, "refused_identity") == 1).await;
    let shown = |alarm: &membership::service::Alarm| alarm.message.contains("refused_identity");
    assert!(a.alarms().iter().any(shown), "{:?}", a.alarms());

    // A user certificate from the cluster's CA is valid for the API, but not for the mesh.
    let before = counter(&a, "refused_certificate");
    let request = pki::request::make(&key, &label("alice")).unwrap();
    let user = a
        .issue_user(&label("alice"), &request, Duration::from_secs(60))
        .unwrap();
    let ended = connect_until_closed(&a, b"fabric/1", Some((&key, user.certificate.to_vec()))).await;
    assert!(
        matches!(&ended, ConnectionError::ApplicationClosed(close) if close.error_code == VarInt::from_u32(4)),
        "{ended}"
    );
    until("the refusal is counted", || {
        counter(&a, "refused_certificate") == before + 1
    })
    .await;
    assert_eq!(a.members().len(), 1, "a user is not a member");

    // A legitimate node can still join.
    let (_two, b) = Host::join("two", &a).await;
    wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_anchors_issue_user_certificates() {
    let (_one, a) = Host::start_first("one").await;
    let (_two, b) = Host::join("two", &a).await;
    let (key, name) = (NodeKey::generate(), label("alice"));
    let request = pki::request::make(&key, &name).unwrap();
    let minute = Duration::from_secs(60);
    let token = b.create_token(1, Duration::from_secs(60)).await;
    assert!(matches!(token, Err(TokenError::NotAnchor(nodes)) if nodes == [a.id()]));
    let elsewhere = b.issue_user(&name, &request, minute);
    assert!(matches!(elsewhere, Err(UserError::NotAnchor(nodes)) if nodes == [a.id()]));
    assert!(matches!(
        a.issue_user(&name, "junk", minute),
        Err(UserError::Invalid(_))
    ));
    assert!(matches!(
        a.issue_user(&name, &request, Duration::from_secs(91 * 86_400)),
        Err(UserError::Invalid(_))
    ));
    let made = a.issue_user(&name, &request, minute).unwrap();
    let (_tls, roots) = b.api_tls().unwrap();
    let user = roots.check_user(&made.certificate, now()).unwrap();
    assert_eq!((user.name, user.not_after), (name, made.not_after));
    assert!(user.not_after <= now() + minute);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_lock_and_running_node_exclude_each_other() {
    let (one, a) = Host::start_first("one").await;
    assert!(matches!(lock_data_dir(&one.config.data), Err(StartError::InUse(_))));
    a.shutdown().await;
    drop(a);
    let held = lock_data_dir(&one.config.data).unwrap();
    assert!(matches!(one.try_start().await, Err(StartError::InUse(_))));
    drop(held);
    one.start().await.shutdown().await;
}
