//! The routes that read a domain's traffic history.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;

use super::{Daemon, JsonResult, PathParams, label, query};
use crate::api::types::traffic::{PastTraffic, PeriodQuery, Proposal, ProposalQuery, UnusedRules};

/// Who connected to whom, from the traffic history of all hosts.
#[utoipa::path(get, path = "/v1/domains/{domain}/traffic", params(("domain" = String, Path), PeriodQuery),
    responses((status = 200, body = PastTraffic)))]
pub(super) async fn traffic(
    State(daemon): Daemon,
    PathParams(domain): PathParams<String>,
    uri: Uri,
) -> JsonResult<PastTraffic> {
    daemon.traffic(&label(&domain)?, query(&uri)?).await.map(Json)
}

/// Policies that allow the recorded traffic and nothing else.
#[utoipa::path(get, path = "/v1/domains/{domain}/proposal", params(("domain" = String, Path), ProposalQuery),
    responses((status = 200, body = Proposal)))]
pub(super) async fn proposal(
    State(daemon): Daemon,
    PathParams(domain): PathParams<String>,
    uri: Uri,
) -> JsonResult<Proposal> {
    daemon.proposal(&label(&domain)?, query(&uri)?).await.map(Json)
}

/// The allow rules that no recorded connection needs.
#[utoipa::path(get, path = "/v1/domains/{domain}/unused-rules", params(("domain" = String, Path), PeriodQuery),
    responses((status = 200, body = UnusedRules)))]
pub(super) async fn unused_rules(
    State(daemon): Daemon,
    PathParams(domain): PathParams<String>,
    uri: Uri,
) -> JsonResult<UnusedRules> {
    daemon.unused_rules(&label(&domain)?, query(&uri)?).await.map(Json)
}
