//! One typed method for each call.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use datapath::{DnsAnswer, EvpnStatus, InboundConnection, StepReport};
use membership::id::{Label, NodeId};
use membership::service::{CallError, Mark, Membership};
use overlay::function::Digest;
use overlay::name::Vni;
use tokio::time::Instant;

use super::pages::Exports;
use super::server;
use super::transfer::Transferable;
use super::wire::{self, EndpointCall, Health, Request, Response, WireError};
use crate::api::reports::{BgpReport, Report};
use crate::context::Context;

/// The part of the timeout that is reserved for the round trip.
const ROUND_TRIP: Duration = Duration::from_millis(50);

/// Keeps a list of marks within the size limit of a call.
const VERSIONS_PER_CALL: usize = 2048;

/// Calls one host, which may be this one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Client<'a> {
    context: &'a Context,
    host: NodeId,
    timeout: Duration,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RpcError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The call went to this host, and failed.
    #[error("{0}")]
    Local(String),
    #[error("unexpected reply")]
    UnexpectedReply,
}

/// Sends a request and unwraps the one response variant that answers it.
macro_rules! call {
    ($client:expr, $request:expr => $variant:ident) => {
        match $client.call($request).await? {
            Response::$variant(value) => Ok(value),
            _ => Err(RpcError::UnexpectedReply),
        }
    };
}

impl<'a> Client<'a> {
    pub(crate) fn new(context: &'a Context, host: NodeId, timeout: Duration) -> Self {
        Self { context, host, timeout }
    }

    /// Whether the host applies the writes that `marks` identify before the timeout.
    pub(super) async fn await_applied(self, marks: &[Mark]) -> Result<bool, RpcError> {
        let deadline = Instant::now() + self.timeout;
        let mut rest = marks;
        loop {
            let mut versions = 0;
            let fitting = rest.iter().take_while(|mark| {
                let before = versions;
                versions += match mark {
                    Mark::Intents { versions, .. } => versions.len().max(1),
                    Mark::Facts { .. } => 1,
                };
                before < VERSIONS_PER_CALL
            });
            let (first, timeout) = (fitting.count(), deadline.saturating_duration_since(Instant::now()));
            let request = Request::AwaitProgrammed {
                marks: rest[..first].to_vec(),
                millis: u32::try_from(timeout.saturating_sub(ROUND_TRIP).as_millis()).unwrap_or(u32::MAX),
            };
            let is_applied = Self { timeout, ..self }.call(request).await? == Response::Programmed;
            rest = &rest[first..];
            if !is_applied || rest.is_empty() {
                return Ok(is_applied);
            }
        }
    }

    /// The page of a migrating endpoint's entries that follows `after`.
    pub(crate) async fn page<T: Transferable>(self, filter: &T::Filter, after: Option<T>) -> Result<Vec<T>, RpcError> {
        T::page_of(self.call(T::request(filter.clone(), after)).await?).ok_or(RpcError::UnexpectedReply)
    }

    /// All that an endpoint has looked up.
    pub(crate) async fn dns_answers(self, domain: &Label, endpoint: &Label) -> Result<Vec<DnsAnswer>, RpcError> {
        let mut answers = Vec::new();
        loop {
            let request = Request::DnsAnswers {
                domain: domain.clone(),
                endpoint: endpoint.clone(),
                after: answers.last().cloned(),
            };
            let page = call!(self, request => DnsAnswers)?;
            let is_last = page.len() < wire::DNS_PAGE;
            answers.extend(page);
            if is_last {
                return Ok(answers);
            }
        }
    }

    pub(crate) async fn conntrack_clock(self) -> Result<Option<u32>, RpcError> {
        call!(self, Request::ConntrackClock => ConntrackClock)
    }

    pub(crate) async fn gateways(self) -> Result<Vec<Report>, RpcError> {
        call!(self, Request::Gateways => Gateways)
    }

    pub(crate) async fn bgp(self, destination: Option<IpAddr>) -> Result<BgpReport, RpcError> {
        call!(self, Request::Bgp(destination) => Bgp)
    }

    pub(crate) async fn evpn(self, vni: Vni) -> Result<Option<EvpnStatus>, RpcError> {
        call!(self, Request::Evpn(vni) => Evpn)
    }

    /// Tells a gateway node of connections from outside, and returns whether it has recorded them.
    pub(crate) async fn inbound(
        self,
        domain: Label,
        connections: Vec<InboundConnection>,
        are_closed: bool,
    ) -> Result<bool, RpcError> {
        let request = Request::Inbound {
            domain,
            connections,
            are_closed,
        };
        Ok(self.call(request).await? == Response::Programmed)
    }

    /// Sets the host's drain flag, and returns its gateways after the handover.
    pub(crate) async fn drain(self, drained: bool) -> Result<Vec<Report>, RpcError> {
        call!(self, Request::Drain(drained) => Gateways)
    }

    pub(crate) async fn store_package(self, package: Vec<u8>) -> Result<(), RpcError> {
        self.call(Request::StorePackage(package)).await.map(drop)
    }

    pub(crate) async fn package(self, digest: Digest) -> Result<Option<Vec<u8>>, RpcError> {
        call!(self, Request::Package(digest) => Package)
    }

    /// The status of a domain's chain steps.
    pub(crate) async fn steps(self, domain: Label) -> Result<Vec<StepReport>, RpcError> {
        call!(self, Request::Steps(domain) => Steps)
    }

    async fn call(self, request: Request) -> Result<Response, RpcError> {
        let membership = &self.context.membership;
        if self.host == membership.id() {
            let response = server::handle(self.context, &Exports::default(), request).await;
            return response.map_err(|error| RpcError::Local(error.message));
        }
        let response = membership
            .call(self.host, wire::encode(&request)?, self.timeout)
            .await?;
        Ok(wire::decode(&response)?)
    }
}

pub(crate) async fn health(membership: &Membership, host: NodeId, timeout: Duration) -> Result<Health, RpcError> {
    Ok(wire::decode(
        &membership.call(host, wire::encode(&Request::Health)?, timeout).await?,
    )?)
}

pub(crate) async fn endpoints(
    membership: &Membership,
    host: NodeId,
    call: EndpointCall,
    timeout: Duration,
) -> Result<Vec<String>, RpcError> {
    let request = wire::encode(&Request::Endpoints(call))?;
    Ok(wire::decode(&membership.call(host, request, timeout).await?)?)
}

/// Passes an encoded call to another host's observer, and returns its encoded reply.
pub(crate) async fn observe(
    membership: &Membership,
    host: NodeId,
    call: Bytes,
    timeout: Duration,
) -> Result<Bytes, RpcError> {
    let request = wire::encode(&Request::Observe(call))?;
    Ok(membership.call(host, request, timeout).await?)
}
