//! Tests the API over TLS with the real client and listener on loopback, using certificates of test clusters. Covers
//! authentication, the errors for refused clients, and the timeouts of idle connections.

#[path = "contract/mock_backend.rs"]
mod mock_backend;

use std::future::pending;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;
use fabric_node::api::https::{self, Credentials};
use fabric_node::api::refusals::Refusals;
use fabric_node::api::routes::router;
use fabric_node::api::serve;
use fabric_node::ctl::{self, args::Cli};
use membership::id::ClusterId;
use membership::identity::NodeKey;
use membership::pki::{Authority, LEAF_LIFETIME, Roots, tls, to_pem};
use mock_backend::{MockBackend, now};
use rustls::ClientConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsConnector;
use tokio_util::task::TaskTracker;

/// Timeout for any step, on the test's clock.
const DEADLINE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);

/// The CA of a test cluster.
#[derive(Clone)]
struct Cluster {
    authority: Arc<Authority>,
    roots: Roots,
}

/// The key and certificate of a user or node.
struct KeyAndCertificate {
    key: NodeKey,
    certificate: Bytes,
}

impl Cluster {
    fn new(number: u8) -> Self {
        let id = ClusterId::from_random([number; 16]);
        let authority = Authority::create(id, NodeKey::generate(), now()).expect("an authority");
        let roots = Roots::new(id, &[authority.certificate().clone()]).expect("roots");
        Self {
            authority: Arc::new(authority),
            roots,
        }
    }

    fn node(&self) -> KeyAndCertificate {
        let key = NodeKey::generate();
        let certificate = self
            .authority
            .issue(None, &key.public(), LEAF_LIFETIME, now())
            .expect("issued");
        KeyAndCertificate { key, certificate }
    }

    fn user(&self, issued: Duration) -> KeyAndCertificate {
        let key = NodeKey::generate();
        let name = "alice".parse().expect("a name");
        let certificate = self.authority.issue_user(&name, &key.public(), DAY / 2, issued);
        KeyAndCertificate {
            key,
            certificate: certificate.expect("issued"),
        }
    }
}

/// A node's API on loopback.
struct Node {
    dir: tempfile::TempDir,
    fleet: Arc<MockBackend>,
    refusals: Arc<Refusals>,
    address: SocketAddr,
    credentials: watch::Sender<Credentials>,
}

impl Node {
    async fn start(cluster: &Cluster) -> Self {
        Self::start_as(cluster, &cluster.node()).await
    }

    /// Starts a node that trusts `cluster` and presents the certificate of `shown`.
    async fn start_as(cluster: &Cluster, shown: &KeyAndCertificate) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let fleet = Arc::new(MockBackend {
            authority: Some(cluster.authority.clone()),
            ..MockBackend::default()
        });
        let unix = serve::bind(&dir.path().join("api.sock"), None).await.expect("bound");
        tokio::spawn(serve::serve(unix, router(fleet.clone(), TaskTracker::new()), pending()));
        let listener = https::bind(([127, 0, 0, 1], 0).into()).await.expect("bound");
        let address = listener.local_addr().expect("an address");
        let credentials = Credentials {
            tls: Arc::new(tls::server(&shown.key, &shown.certificate, &cluster.roots).expect("TLS")),
            roots: cluster.roots.clone(),
        };
        let refusals = Arc::<Refusals>::default();
        let (credentials, followed) = watch::channel(credentials);
        let served = https::serve(
            listener,
            followed,
            router(fleet.clone(), TaskTracker::new()),
            refusals.clone(),
            pending(),
        );
        tokio::spawn(served);
        Self {
            dir,
            fleet,
            refusals,
            address,
            credentials,
        }
    }

    /// Writes an identity file like that of `user create`.
    fn identity(&self, name: &str, person: &KeyAndCertificate, cluster: &Cluster) -> PathBuf {
        let path = self.dir.path().join(name);
        let text = person.key.to_pem().expect("PEM").to_string()
            + &to_pem(&person.certificate).expect("PEM")
            + &to_pem(cluster.authority.certificate()).expect("PEM");
        std::fs::write(&path, text).expect("written");
        path
    }

    async fn local(&self, line: &str) -> CommandOutput {
        run(&format!(
            "fabricctl --api unix:{} {line}",
            self.dir.path().join("api.sock").display()
        ))
        .await
    }

    async fn remote(&self, identity: &std::path::Path, line: &str) -> CommandOutput {
        let api = format!("https://{}", self.address);
        run(&format!(
            "fabricctl --api {api} --identity {} {line}",
            identity.display()
        ))
        .await
    }

    async fn raw(&self, client: ClientConfig, cluster: &Cluster) -> std::io::Result<String> {
        request_status(self.address, client, cluster).await
    }

    async fn wait_for_counter(&self, name: &str, wanted: u64) {
        let value = || self.refusals.counters().into_iter().find(|(of, _)| *of == name);
        let until = async {
            while value().is_none_or(|(_, count)| count != wanted) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let met = tokio::time::timeout(DEADLINE, until).await;
        assert!(met.is_ok(), "{name} is not {wanted}: {:?}", self.refusals.counters());
    }
}

/// The exit code and output of a command.
#[derive(Debug)]
struct CommandOutput {
    code: u8,
    out: String,
    err: String,
}

async fn run(line: &str) -> CommandOutput {
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let cli = Cli::try_parse_from(line.split_whitespace()).expect(line);
    let result = ctl::run(cli, &mut out, &mut err).await;
    let mut err = String::from_utf8(err).expect("text");
    let code = result.map_or_else(
        |problem| {
            err += &problem.text();
            problem.exit().code()
        },
        |()| 0,
    );
    let out = String::from_utf8(out).expect("text");
    CommandOutput { code, out, err }
}

/// Sends a raw status request and returns the whole response.
async fn request_status(address: SocketAddr, client: ClientConfig, cluster: &Cluster) -> std::io::Result<String> {
    let tcp = TcpStream::connect(address).await?;
    let name = tls::any_node(&cluster.roots).expect("a name");
    let mut stream = TlsConnector::from(Arc::new(client)).connect(name, tcp).await?;
    let head = "GET /v1/status HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    stream.write_all(head.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

fn client(person: &KeyAndCertificate, cluster: &Cluster) -> ClientConfig {
    tls::client(&person.key, &person.certificate, &cluster.roots).expect("TLS")
}

#[tokio::test]
async fn a_command_passes_over_nodes_that_hang_or_belong_to_another_cluster() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster).await;
    let foreign = Node::start(&Cluster::new(2)).await;
    let hung = std::net::TcpListener::bind("127.0.0.1:0").expect("bound");
    let addresses = [hung.local_addr().expect("an address"), foreign.address, node.address];
    let api = addresses.map(|address| format!("https://{address}")).join(",");
    let identity = node.identity("alice.pem", &cluster.user(now()), &cluster);
    let command = format!("fabricctl --api {api} --identity {}", identity.display());

    let listed = run(&format!("{command} get endpoints")).await;
    assert_eq!((listed.code, listed.out), (0, node.local("get endpoints").await.out));
    let attach = run(&format!("{command} endpoint attach red/web-1 --interface tap0")).await;
    assert!(attach.code == 2 && attach.err.contains("only that host"), "{attach:?}");
}

#[tokio::test]
async fn created_user_can_run_commands_over_tls() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster).await;
    let file = node.dir.path().join("alice.pem");
    let made = node
        .local(&format!("user create alice --ttl 8h --out {}", file.display()))
        .await;
    assert_eq!(made.code, 0, "{made:?}");
    assert!(made.out.contains("user alice"), "{made:?}");
    let mode = std::fs::metadata(&file).expect("a file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let again = node.local(&format!("user create alice --out {}", file.display())).await;
    assert_eq!(again.code, 2, "{again:?}");
    assert!(again.err.contains("--force"), "{again:?}");
    assert!(!made.out.contains("PRIVATE"), "{made:?}");

    let status = node.remote(&file, "status").await;
    let golden = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/status.txt"));
    assert_eq!((status.code, status.out), (0, golden.expect("readable")));
    let manifest = node.dir.path().join("red.yaml");
    std::fs::write(&manifest, "kind: Domain").expect("written");
    for line in [
        &format!("apply -f {}", manifest.display()),
        "get endpoints",
        "describe ep web-1 -d red",
        "peers",
        "drops",
        "delete domain red --cascade",
        "endpoint attach red/web-1 --netns web",
        "endpoint detach red/web-1",
    ] {
        let done = node.remote(&file, line).await;
        assert_eq!(done.code, 0, "{line}: {done:?}");
    }
    let asked = node.fleet.requests.lock().expect("lock is not poisoned").join("\n");
    assert!(
        asked.contains("user alice by ") && asked.contains(" for 28800 s"),
        "{asked}"
    );
    for wanted in ["apply by user:alice ", "delete by user:alice ", "attach by user:alice "] {
        assert!(asked.contains(wanted), "{asked}");
    }
    assert!(node.refusals.counters().iter().all(|(_, count)| *count == 0));
}

#[tokio::test]
async fn remote_user_cannot_create_users_or_tokens() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster).await;
    let file = node.identity("alice.pem", &cluster.user(now()), &cluster);
    let more = node.dir.path().join("more.pem");
    let done = node
        .remote(&file, &format!("user create alice --ttl 90d --out {}", more.display()))
        .await;
    assert_eq!(done.code, 77, "{done:?}");
    assert!(done.err.contains("unix socket of an anchor"), "{done:?}");
    assert!(!more.exists());
    let done = node.remote(&file, "token create").await;
    assert_eq!(done.code, 77, "{done:?}");
    assert!(done.err.contains("unix socket of an anchor"), "{done:?}");
}

#[tokio::test]
async fn identity_of_another_cluster_is_refused() {
    let (ours, other) = (Cluster::new(1), Cluster::new(2));
    // The impostor has our cluster's ID but a different CA key.
    let impostor = Cluster::new(1);
    let node = Node::start(&ours).await;
    for (name, theirs) in [("other.pem", &other), ("impostor.pem", &impostor)] {
        let file = node.identity(name, &theirs.user(now()), theirs);
        let done = node.remote(&file, "status").await;
        assert_eq!((done.code, done.err.lines().count()), (77, 1), "{done:?}");
        assert!(done.err.contains("could not be verified as a node"), "{done:?}");
    }
    // If the client trusts the node, it is the node that refuses the foreign certificate.
    for (number, (theirs, alert)) in [(&other, "UnknownCA"), (&impostor, "DecryptError")]
        .into_iter()
        .enumerate()
    {
        let refused = node
            .raw(client(&theirs.user(now()), &ours), &ours)
            .await
            .expect_err("refused");
        assert!(refused.to_string().contains(alert), "{refused}");
        node.wait_for_counter("api_refused_handshake", 3 + number as u64).await;
    }
    assert!(node.fleet.requests.lock().expect("lock is not poisoned").is_empty());
}

#[tokio::test]
async fn expired_identity_is_refused_by_client_and_node() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster).await;
    let expired = cluster.user(now() - DAY);
    let file = node.identity("old.pem", &expired, &cluster);
    let done = node.remote(&file, "status").await;
    assert_eq!((done.code, done.err.lines().count()), (77, 1), "{done:?}");
    assert!(
        done.err.contains("expired") && done.err.contains("fabricctl user renew"),
        "{done:?}"
    );
    let refused = node
        .raw(client(&expired, &cluster), &cluster)
        .await
        .expect_err("refused");
    assert!(refused.to_string().contains("CertificateExpired"), "{refused}");
    node.wait_for_counter("api_refused_handshake", 1).await;
}

#[tokio::test]
async fn node_certificate_gives_no_api_access() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster).await;
    let other = cluster.node();
    let answer = node.raw(client(&other, &cluster), &cluster).await.expect("an answer");
    assert!(
        answer.starts_with("HTTP/1.1 403") && answer.contains("\"forbidden\""),
        "{answer}"
    );
    node.wait_for_counter("api_refused_not_user", 1).await;
    let file = node.identity("node.pem", &other, &cluster);
    let done = node.remote(&file, "status").await;
    assert_eq!(done.code, 77, "{done:?}");
}

#[tokio::test]
async fn client_without_certificate_or_tls_is_refused() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster).await;
    let mut anonymous = client(&cluster.user(now()), &cluster);
    anonymous.client_auth_cert_resolver = Arc::new(NoCertificate);
    let refused = node.raw(anonymous, &cluster).await.expect_err("refused");
    assert!(refused.to_string().contains("CertificateRequired"), "{refused}");
    node.wait_for_counter("api_refused_handshake", 1).await;

    let mut plain = TcpStream::connect(node.address).await.expect("connected");
    plain
        .write_all(b"GET /v1/status HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .expect("sent");
    let mut answer = Vec::new();
    plain.read_to_end(&mut answer).await.expect("ended");
    assert!(!answer.starts_with(b"HTTP"), "{answer:?}");
    node.wait_for_counter("api_refused_handshake", 2).await;
}

/// A certificate resolver that offers no client certificate.
#[derive(Debug)]
struct NoCertificate;

impl rustls::client::ResolvesClientCert for NoCertificate {
    fn resolve(&self, _roots: &[&[u8]], _schemes: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

/// When the root is replaced, new connections use the new certificate and open ones continue.
#[tokio::test]
async fn credentials_change_without_a_restart() {
    let (before, after) = (Cluster::new(1), Cluster::new(1));
    let node = Node::start(&before).await;
    let [old, new] = [&before, &after].map(|cluster| (client(&cluster.user(now()), cluster), cluster));
    let (config, _) = &old;
    let stream = TcpStream::connect(node.address).await.expect("connected");
    let connector = TlsConnector::from(Arc::new(config.clone()));
    let name = tls::any_node(&before.roots).expect("a name");
    let mut established = connector.connect(name, stream).await.expect("a handshake");
    assert!(
        node.raw(new.0.clone(), new.1).await.is_err(),
        "the new root is not trusted yet"
    );

    let shown = after.node();
    node.credentials.send_replace(Credentials {
        tls: Arc::new(tls::server(&shown.key, &shown.certificate, &after.roots).expect("TLS")),
        roots: after.roots.clone(),
    });
    let answer = node.raw(new.0, new.1).await.expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(node.raw(old.0, old.1).await.is_err(), "the old root is distrusted");
    let ask = b"GET /v1/status HTTP/1.1\r\nhost: any\r\nconnection: close\r\n\r\n";
    established.write_all(ask).await.expect("written");
    let mut answer = String::new();
    established.read_to_string(&mut answer).await.expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[tokio::test]
async fn client_accepts_only_node_certificates_of_its_cluster() {
    let (ours, other) = (Cluster::new(1), Cluster::new(2));
    for shown in [other.node(), ours.user(now())] {
        let node = Node::start_as(&ours, &shown).await;
        let file = node.identity("alice.pem", &ours.user(now()), &ours);
        let done = node.remote(&file, "status").await;
        assert_eq!(done.code, 77, "{done:?}");
        assert!(node.fleet.requests.lock().expect("lock is not poisoned").is_empty());
    }
}

#[tokio::test]
async fn refused_connection_error_explains_how_to_start_daemon() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster).await;
    let file = node.identity("alice.pem", &cluster.user(now()), &cluster);
    let free = std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    let api = format!("https://{}", free.expect("a port"));
    let done = run(&format!("fabricctl --api {api} --identity {} status", file.display())).await;
    assert_eq!((done.code, done.err.lines().count()), (69, 1), "{done:?}");
    assert!(done.err.contains("systemctl start fabric-node"), "{done:?}");
}

/// A certificate resolver that occupies its thread until it is released, like the signatures of many handshakes.
#[derive(Debug)]
struct BusyResolver {
    inner: Arc<dyn ResolvesServerCert>,
    entered: Notify,
    is_released: Mutex<bool>,
    release: Condvar,
}

impl ResolvesServerCert for BusyResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.entered.notify_one();
        let is_released = self.is_released.lock().ok()?;
        let waited = self.release.wait_timeout_while(is_released, DEADLINE / 3, |it| !*it);
        waited.ok()?.0.then(|| self.inner.resolve(hello))?
    }
}

/// The test's runtime has one thread, which stands for the daemon's workers.
#[tokio::test]
async fn handshakes_do_not_hold_up_other_tasks() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster).await;
    let resolver = Arc::new(BusyResolver {
        inner: node.credentials.borrow().tls.cert_resolver.clone(),
        entered: Notify::new(),
        is_released: Mutex::new(false),
        release: Condvar::new(),
    });
    node.credentials
        .send_modify(|it| Arc::make_mut(&mut it.tls).cert_resolver = resolver.clone());
    let meanwhile = async {
        resolver.entered.notified().await;
        let local = node.local("peers").await;
        *resolver.is_released.lock().expect("lock is not poisoned") = true;
        resolver.release.notify_all();
        local
    };
    let (remote, local) = tokio::join!(node.raw(client(&cluster.user(now()), &cluster), &cluster), meanwhile);
    assert_eq!(local.code, 0, "{local:?}");
    let answer = remote.expect("the local request finishes during the handshake");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

/// Clients open connections and send nothing, or half a request.
#[tokio::test]
async fn stalled_handshakes_and_requests_time_out() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster).await;
    let mut silent = Vec::new();
    for _ in 0..16 {
        silent.push(TcpStream::connect(node.address).await.expect("connected"));
    }
    let mut beyond = TcpStream::connect(node.address).await.expect("connected");
    assert_closed(&mut beyond, "a handshake beyond the per-client limit").await;
    node.wait_for_counter("api_refused_busy", 1).await;
    for mut stream in silent {
        assert_times_out(&mut stream, "a stalled handshake").await;
    }
    node.wait_for_counter("api_refused_slow", 16).await;

    for head in ["", "GET /v1/status HTTP/1.1\r\nhost"] {
        let tcp = TcpStream::connect(node.address).await.expect("connected");
        let name = tls::any_node(&cluster.roots).expect("a name");
        let config = Arc::new(client(&cluster.user(now()), &cluster));
        let mut stream = TlsConnector::from(config)
            .connect(name, tcp)
            .await
            .expect("a handshake");
        stream.write_all(head.as_bytes()).await.expect("sent");
        assert_times_out(&mut stream, "half a request").await;
    }
    let file = node.identity("alice.pem", &cluster.user(now()), &cluster);
    let done = node.remote(&file, "peers").await;
    assert_eq!(done.code, 0, "{done:?}");
}

/// Asserts that the server closes the connection after its timeout, which the clock skips.
async fn assert_times_out(stream: &mut (impl AsyncRead + Unpin), what: &str) {
    // Lets the server start its timer. If it has not, the timeout passes in real time.
    let early = tokio::time::timeout(Duration::from_millis(200), stream.read_to_end(&mut Vec::new())).await;
    if early.is_err() {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(10)).await;
        tokio::time::resume();
        assert_closed(stream, what).await;
    }
}

/// Asserts that the server closes the connection, either cleanly or with an error.
async fn assert_closed(stream: &mut (impl AsyncRead + Unpin), what: &str) {
    let ended = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut Vec::new())).await;
    assert!(ended.is_ok(), "{what} was not closed");
}
