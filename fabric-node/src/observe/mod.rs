//! Traces, flows, captures and the flow log. The node that receives a request queries the `agent` of each host
//! involved.

mod agent;
mod blame;
pub(crate) mod capture;
mod dns_names;
mod encryption;
pub(crate) mod flow_log;
pub(crate) mod flows;
pub(crate) mod history;
mod live;
mod peer_v6;
mod record;
mod remote;
pub(crate) mod trace;
pub(crate) mod usage;
pub(crate) mod what_if;

use std::fmt::Display;
use std::ops::RangeInclusive;

use membership::id::Label;
use overlay::model::trace::Tracer;

pub(crate) use self::agent::Agent;
use crate::api::types::error::ApiError;
use crate::display::domain_not_found;
use crate::reconcile::views::ViewReader;

async fn tracer(view_reader: &ViewReader, domain: &Label) -> Result<Tracer, ApiError> {
    let (view_reader, domain) = (view_reader.clone(), domain.clone());
    blocking(move || {
        view_reader
            .read(&domain)
            .view
            .map(Tracer::new)
            .ok_or_else(|| domain_not_found(&domain))
    })
    .await?
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work).await.map_err(internal)
}

fn internal(error: impl Display) -> ApiError {
    ApiError::internal(error.to_string())
}

fn bounded<T: PartialOrd + Display>(what: &str, value: T, range: RangeInclusive<T>) -> Result<T, ApiError> {
    Some(value)
        .filter(|it| range.contains(it))
        .ok_or_else(|| ApiError::bad_request(format!("{what} must be {} to {}", range.start(), range.end())))
}
