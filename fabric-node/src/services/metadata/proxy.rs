//! Forwards a metadata request to the network's `metadata.proxy`, from the host's own address.

use std::error::Error;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use datapath::Reason;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST, HeaderMap, HeaderName, LOCATION};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::Response;
use crate::reconcile::directory::Workload;
use crate::shares::Shares;
use crate::wallclock;

const REQUEST_MAX: usize = 64 * 1024;
const RESPONSE_MAX: usize = 1024 * 1024;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Guests retry quickly, so failures are logged at most once in this many seconds.
const LOG_SECONDS: u64 = 10;
/// Each request has a socket, and the daemon must not run out of file descriptors.
static REQUESTS: LazyLock<Shares<u32>> = LazyLock::new(|| Shares::new(512));

type Cause = Box<dyn Error + Send + Sync>;

#[derive(Debug, Clone, Copy)]
pub(super) enum Failure {
    BadRequest,
    Busy,
    Upstream,
}

impl Failure {
    pub(super) fn status(self) -> StatusCode {
        match self {
            Self::BadRequest => StatusCode::BAD_REQUEST,
            Self::Busy => StatusCode::SERVICE_UNAVAILABLE,
            Self::Upstream => StatusCode::BAD_GATEWAY,
        }
    }

    pub(super) fn reason(self) -> Reason {
        match self {
            Self::BadRequest => Reason::ServiceMalformed,
            Self::Busy => Reason::ServiceBusy,
            Self::Upstream => Reason::ServiceRefused,
        }
    }
}

pub(super) async fn forward(
    url: &Uri,
    workload: &Workload,
    client: IpAddr,
    request: Request<Incoming>,
) -> Result<Response, Failure> {
    let request = rewrite(url, workload, client, request).await;
    let request = request.map_err(|_| Failure::BadRequest)?;
    let _share = REQUESTS.try_acquire(&workload.id.domain).ok_or(Failure::Busy)?;
    let result = tokio::time::timeout(TIMEOUT, send(url, request)).await;
    result.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
        static LOGGED: AtomicU64 = AtomicU64::new(0);
        let period = wallclock::since_epoch().as_secs() / LOG_SECONDS;
        if LOGGED.swap(period, Ordering::Relaxed) != period {
            let (domain, endpoint) = (&workload.domain, &workload.name);
            tracing::warn!(%domain, %endpoint, %url, %error, "cannot forward a metadata request");
        }
        Failure::Upstream
    })
}

/// Builds the upstream request. It has none of the guest's headers that could pass for an identity.
async fn rewrite(
    url: &Uri,
    workload: &Workload,
    client: IpAddr,
    request: Request<Incoming>,
) -> Result<Request<Full<Bytes>>, Cause> {
    let (head, body) = request.into_parts();
    let target = head.uri.path_and_query().map_or("", |it| it.as_str());
    // The request must stay below the URL's path, however the server decodes it.
    if !target.starts_with('/') || head.uri.path().contains("..") || head.uri.path().to_lowercase().contains("%2e") {
        return Err("the path is not allowed".into());
    }
    let mut request = Request::builder()
        .method(head.method)
        .uri(format!("{}{target}", url.path().trim_end_matches('/')))
        .header(HOST, url.authority().map_or("", |it| it.as_str()))
        .header("x-forwarded-for", client.to_string())
        .header("x-fabric-domain", workload.domain.as_str())
        .header("x-fabric-endpoint", workload.name.as_str())
        .body(Full::new(Limited::new(body, REQUEST_MAX).collect().await?.to_bytes()))?;
    request
        .headers_mut()
        .extend(select(&head.headers, [ACCEPT, CONTENT_TYPE]));
    for (name, value) in workload
        .port
        .options
        .metadata
        .iter()
        .flat_map(|it| it.proxy_headers.iter())
    {
        request.headers_mut().insert(name, value);
    }
    Ok(request)
}

async fn send(url: &Uri, request: Request<Full<Bytes>>) -> Result<Response, Cause> {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_tls = url.scheme_str() == Some("https");
    let stream = TcpStream::connect((host, url.port_u16().unwrap_or(if is_tls { 443 } else { 80 }))).await?;
    stream.set_nodelay(true)?;
    if !is_tls {
        return exchange(stream, request).await;
    }
    let connector = tokio::task::spawn_blocking(connector).await??;
    exchange(
        connector
            .connect(ServerName::try_from(host.to_owned())?, stream)
            .await?,
        request,
    )
    .await
}

/// Trusts the host's CA certificates. They are read each time, so that adding one needs no restart.
fn connector() -> Result<TlsConnector, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let config = ClientConfig::builder_with_provider(membership::pki::tls::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config).into())
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
) -> Result<Response, Cause> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let (head, body) = sender.send_request(request).await?.into_parts();
    let mut response = Response::new(Full::new(Limited::new(body, RESPONSE_MAX).collect().await?.to_bytes()));
    *response.status_mut() = head.status;
    *response.headers_mut() = select(&head.headers, [CONTENT_TYPE, LOCATION]);
    Ok(response)
}

fn select(headers: &HeaderMap, names: [HeaderName; 2]) -> HeaderMap {
    let found = names.map(|name| Some((name.clone(), headers.get(name)?.clone())));
    found.into_iter().flatten().collect()
}
