//! Checks certificates and roles for every route. Routes not listed here need an admin. An editor's writes are also
//! checked per object, in `objects::privilege`.

use axum::RequestExt as _;
use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, MatchedPath, RawPathParams, Request, State};
use axum::http::header::CONTENT_LENGTH;
use axum::middleware::Next;
use axum::response::Response;
use membership::pki::{Role, User};
use overlay::forwarding::ConditionReason;
use serde_json::Value;

use super::{Daemon, query};
use crate::api::backend::{Author, Backend};
use crate::api::types::UserRole;
use crate::api::types::changes::ConflictsQuery;
use crate::api::types::error::{ApiError, Code};
use crate::wallclock;

/// The client's certificate; empty on the unix socket.
#[derive(Debug, Clone, Default)]
pub(crate) struct Certificate(pub(crate) Vec<u8>);

pub(super) async fn check(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    route: MatchedPath,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let forbidden = |message: String| Err(ApiError::new(Code::Forbidden, message));
    if let Some(certificate) = request.extensions().get() {
        check_certificate(&*daemon, &author, certificate)?;
    }
    let Author::Restricted(_, role) = &author else {
        return Ok(next.run(request).await);
    };
    let edits = !request.method().is_safe();
    let not_permitted = || {
        forbidden(format!(
            "the role of {author} ({}) does not permit this",
            UserRole::of(Some(role)).0
        ))
    };
    match (route.as_str(), edits) {
        ("/v1/node" | "/v1/whoami" | "/v1/kinds" | "/v1/openapi.json", false) => return Ok(next.run(request).await),
        ("/metrics" | "/v1/status" | "/v1/peers" | "/v1/nodes", false) if *role == Role::MONITOR => {
            return Ok(next.run(request).await);
        }
        _ if *role == Role::MONITOR => return not_permitted(),
        // The stream checks the role itself.
        ("/v1/watch", false) => return Ok(next.run(request).await),
        ("/v1/domains" | "/v1/objects/{kind}" | "/v1/drops", false) => {}
        ("/v1/conflicts", false) => query::<ConflictsQuery>(request.uri())?
            .domain
            .map_or(Ok(()), |it| author.check(&it, false))?,
        ("/v1/apply" | "/v1/packages" | "/v1/progress/{id}", _) if role.edits => {}
        ("/v1/domains/{domain}/capture", _) if !role.edits => {
            return forbidden("capturing packets needs the editor role".into());
        }
        (route, _) if route.starts_with("/v1/domains/{domain}/") => {
            let parts = request
                .extract_parts::<RawPathParams>()
                .await
                .map_err(|error| ApiError::bad_request(error.body_text()))?;
            let domain = parts.iter().next().map_or("", |(_, domain)| domain);
            author.check(domain, edits && !route.ends_with("/capture"))?;
            if route.ends_with("/capture") {
                return Ok(next.run(request).await);
            }
        }
        _ => return not_permitted(),
    }
    let (mut head, body) = next.run(request).await.into_parts();
    let json = to_bytes(body, usize::MAX)
        .await
        .ok()
        .and_then(|it| serde_json::from_slice(&it).ok());
    let mut json = json.unwrap_or_default();
    redact_other_domains(&mut json, &author);
    head.headers.remove(CONTENT_LENGTH);
    Ok(Response::from_parts(head, Body::from(json.to_string())))
}

/// Refuses a certificate that is revoked, or has expired since its connection was opened.
pub(super) fn check_certificate(
    daemon: &dyn Backend,
    author: &Author,
    Certificate(der): &Certificate,
) -> Result<(), ApiError> {
    let (Author::Certified(name) | Author::Restricted(name, _)) = author else {
        return Ok(());
    };
    let problem = match User::parse(der) {
        _ if daemon.is_revoked(name, der) => "is revoked",
        Ok(user) if user.not_after < wallclock::since_epoch() => "has expired",
        _ => return Ok(()),
    };
    Err(ApiError::new(
        Code::Forbidden,
        format!("this certificate of {name} {problem}"),
    ))
}

/// Removes list items of other domains, the names of other domains from conditions, and the provider's routes.
pub(super) fn redact_other_domains(json: &mut Value, author: &Author) {
    match json {
        Value::Array(items) => {
            items.retain(|it| {
                it.get("domain")
                    .is_none_or(|domain| author.check(domain.as_str().unwrap_or_default(), false).is_ok())
            });
            items.iter_mut().for_each(|it| redact_other_domains(it, author));
        }
        Value::Object(fields) => {
            let reason = fields.get("reason").and_then(Value::as_str);
            if let Some(reason) = reason.and_then(ConditionReason::from_name)
                && let Some((redacted, message)) = reason.redacted_message().zip(fields.get_mut("message"))
            {
                *message = redacted.into();
            }
            if fields.contains_key("learned_count") {
                fields.insert("learned_routes".into(), Value::Array(Vec::new()));
            }
            fields.values_mut().for_each(|it| redact_other_domains(it, author));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use membership::pki::Role;
    use serde_json::json;

    use super::*;

    #[test]
    fn conditions_do_not_name_other_domains_to_a_user_with_a_role() {
        let role = Role {
            edits: true,
            domains: ["red".parse().unwrap()].into(),
        };
        let author = Author::Restricted("alice".parse().unwrap(), role);
        for (reason, message, is_shown) in [
            ("VniConflict", "VNI 7 belongs to network blue/lan", false),
            ("AddressConflict", "203.0.113.1/32 belongs to Gateway blue/out", false),
            (
                "PortWaiting",
                "the interface tap0 is already attached as blue/web",
                false,
            ),
            ("NoNetwork", "there is no network lan", true),
        ] {
            let mut body = json!([{"domain": "red", "conditions": [{"reason": reason, "message": message}]}]);
            redact_other_domains(&mut body, &author);
            assert_eq!(body.to_string().contains(message), is_shown, "{body}");
        }
    }
}
