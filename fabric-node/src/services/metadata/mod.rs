//! The metadata service: HTTP for cloud images. The port on which a request arrives identifies the client.

mod documents;
mod proxy;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use datapath::{PortId, Reason, ServiceSender};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;

use super::frame::Request;
use super::tcp::{Connection, Listener, Packets};
use crate::reconcile::directory::{Directory, Workload};

/// Bounds the head of a request, and the data between TCP and HTTP.
const BUFFER: usize = 8192;
/// A silent connection is reset after this time. It is longer than the proxy's timeout.
const IDLE: Duration = Duration::from_secs(60);

type Response = hyper::Response<Full<Bytes>>;

pub(super) struct Server {
    directory: Directory,
    sender: Arc<ServiceSender>,
    listener: Listener,
}

/// The context for answering the requests of one connection.
struct Session {
    directory: Directory,
    sender: Arc<ServiceSender>,
    port: PortId,
    client: IpAddr,
}

impl Server {
    pub(super) fn new(directory: Directory, sender: Arc<ServiceSender>) -> Self {
        Self {
            directory,
            sender,
            listener: Listener::default(),
        }
    }

    pub(super) fn handle(&mut self, workload: &Workload, request: &Request<'_>) -> Result<(), Reason> {
        // Machines that are bridged or routed behind the port must not get the endpoint's data.
        let client = request.reply.to.ip();
        let is_link_local = matches!(client, IpAddr::V6(it) if it.is_unicast_link_local());
        let mac = request.reply.to_mac;
        if mac != workload.port.mac.octets() && !self.directory.holds(workload, (mac, Some(client)))
            || !is_link_local && !workload.port.addresses.contains_key(&client)
        {
            return Err(Reason::ServiceRefused);
        }
        if let Some((connection, packets)) = self.listener.accept(&self.sender, workload.id, request)? {
            let session = Session {
                directory: self.directory.clone(),
                sender: self.sender.clone(),
                port: workload.id,
                client,
            };
            tokio::spawn(session.serve(connection, packets));
        }
        Ok(())
    }

    pub(super) fn forget_idle(&mut self) {
        self.listener.forget_idle();
    }
}

impl Session {
    async fn serve(self, connection: Connection, packets: Packets) {
        let (tcp_end, http_end) = tokio::io::duplex(BUFFER);
        let service = service_fn(|request| async { Ok::<_, Infallible>(self.answer(request).await) });
        let mut builder = http1::Builder::new();
        let builder = builder.half_close(true).max_buf_size(BUFFER);
        let http = builder.serve_connection(TokioIo::new(http_end), service);
        let (_, served) = tokio::join!(connection.relay(packets, tcp_end, IDLE), http);
        if served.is_err_and(|error| error.is_parse()) {
            self.sender.count_drop(self.port, Reason::ServiceMalformed, 0);
        }
    }

    /// Answers from the current state, which may have changed during a connection.
    async fn answer(&self, request: hyper::Request<Incoming>) -> Response {
        let workload = self.directory.read().workloads.get(&self.port.endpoint).cloned();
        let Some((workload, service)) = workload
            .as_deref()
            .and_then(|it| Some((it, it.network.services.metadata.as_ref()?)))
        else {
            return error(StatusCode::NOT_FOUND);
        };
        if let Some(url) = &service.proxy {
            let forwarded = proxy::forward(url.uri(), workload, self.client, request).await;
            return forwarded.unwrap_or_else(|failure| {
                self.sender.count_drop(self.port, failure.reason(), 0);
                error(failure.status())
            });
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return error(StatusCode::METHOD_NOT_ALLOWED);
        }
        match documents::find(workload, request.uri().path()) {
            Some(document) if request.uri().path().ends_with(".json") => response("application/json", document),
            Some(document) => response("text/plain; charset=utf-8", document),
            None => error(StatusCode::NOT_FOUND),
        }
    }
}

fn response(content_type: &'static str, body: String) -> Response {
    let mut response = Response::new(body.into());
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn error(status: StatusCode) -> Response {
    let mut response = response("text/plain", format!("{status}\n"));
    *response.status_mut() = status;
    response
}
