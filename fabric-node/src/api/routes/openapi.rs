//! The OpenAPI document, made from the handlers and types themselves.

use utoipa::OpenApi;

use super::{anchors, backup, ca, conflicts, functions, history, nodes, quarantine, upgrade};
use crate::api::routes;
use crate::api::types::kinds;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Fabric",
        description = "The API that every node of a Fabric cluster serves.",
        license(name = "Apache-2.0")
    ),
    paths(
        routes::status,
        routes::identity,
        routes::peers,
        routes::drops,
        routes::metrics,
        functions::list,
        functions::load,
        functions::push,
        functions::remove,
        routes::list_kinds,
        routes::list_all,
        routes::list_domains,
        routes::list,
        routes::describe,
        routes::delete,
        routes::apply,
        history::history,
        history::diff,
        history::rollback,
        backup::backup,
        conflicts::list,
        conflicts::resolve,
        routes::attach,
        routes::detach,
        routes::release_endpoint,
        anchors::list,
        anchors::add,
        anchors::remove,
        ca::show,
        ca::rotate,
        nodes::remove,
        nodes::drain,
        nodes::undrain,
        nodes::leave,
        quarantine::list,
        quarantine::release,
        upgrade::show,
        upgrade::finish,
        routes::token,
        routes::user,
    )
)]
struct Document;

/// The document.
#[must_use]
pub fn document() -> utoipa::openapi::OpenApi {
    let mut document = Document::openapi();
    document
        .components
        .get_or_insert_default()
        .schemas
        .extend(kinds::schemas());
    document
}
