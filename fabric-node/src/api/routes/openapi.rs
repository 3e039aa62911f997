//! The OpenAPI document, generated from the handlers and types.

use utoipa::openapi::path::Operation;
use utoipa::openapi::security::{SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, Ref, Required, ResponseBuilder};
use utoipa::{OpenApi, PartialSchema as _};

use super::{
    anchors, backup, ca, conflicts, encryption, functions, history, nodes, observe, quarantine, upgrade, users, watch,
};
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
        watch::watch,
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
        nodes::recover,
        nodes::summaries,
        users::whoami,
        upgrade::show,
        upgrade::finish,
        encryption::show,
        encryption::rotate,
        routes::token,
        routes::tokens::list,
        routes::tokens::revoke,
        routes::user,
        users::list,
        users::revoke,
        routes::progress,
        observe::trace,
        observe::flows,
        observe::capture,
        observe::paths,
        routes::traffic::traffic,
        routes::traffic::proposal,
        routes::traffic::unused_rules,
    )
)]
struct Document;

/// Builds the OpenAPI document.
#[must_use]
pub fn document() -> utoipa::openapi::OpenApi {
    let mut document = Document::openapi();
    let components = document.components.get_or_insert_default();
    components.schemas.extend(kinds::schemas());
    let description = Some("A certificate from `fabricctl user create`. The unix socket needs none.".into());
    components.add_security_scheme(
        "certificate",
        SecurityScheme::MutualTls {
            description,
            extensions: None,
        },
    );
    document.security = Some(vec![
        SecurityRequirement::default(),
        SecurityRequirement::new("certificate", [""; 0]),
    ]);
    for (path, item) in &mut document.paths.paths {
        [&mut item.get, &mut item.post, &mut item.delete]
            .into_iter()
            .flatten()
            .for_each(|it| complete(path, it));
    }
    document
}

/// Adds a unique ID, the default error response, and parameter and body schemas to an operation.
fn complete(path: &str, operation: &mut Operation) {
    // These handler names occur in several modules.
    if let Some(id) = operation
        .operation_id
        .as_mut()
        .filter(|id| matches!(id.as_str(), "list" | "remove" | "show"))
    {
        *id = format!(
            "{id}_{}",
            path.split('/')
                .nth(2)
                .filter(|it| *it != "domains")
                .unwrap_or("objects")
        );
    }
    let error = ResponseBuilder::new().description("An error").content(
        "application/json",
        Content::new(Some(Ref::from_schema_name("ApiError"))),
    );
    operation
        .responses
        .responses
        .insert("default".into(), error.build().into());
    for parameter in operation.parameters.iter_mut().flatten() {
        if matches!(&*parameter.name, "domain" | "name") {
            parameter.schema = Some(kinds::name_schema().into());
        }
    }
    if let Some(body) = &mut operation.request_body {
        match operation.operation_id.as_deref() {
            Some("apply") => drop(
                body.content
                    .insert("application/yaml".into(), Content::new(Some(String::schema()))),
            ),
            Some("token" | "release_endpoint" | "rotate") => body.required = Some(Required::False),
            _ => {}
        }
    }
}
