//! Parses the manifests of a request, and turns their errors into API errors.

use std::borrow::Cow;

use membership::wire::Versions;
use overlay::admission::{Change, Refusal, Verdicts};
use overlay::manifest::{self, Document, ManifestError};
use overlay::name::DomainName;
use overlay::object::Object;

use crate::api::types::error::{ApiError, Code, Detail};
use crate::api::types::version::{NotAVersion, Precondition};
use crate::api::types::{Apply, Manifest};
use crate::display;
use crate::objects::store::ObjectStore;

/// Parses all documents of a request.
pub(super) fn parse(request: &Apply) -> Result<Vec<Document>, ApiError> {
    let objects = request.objects.iter().enumerate();
    let objects = objects.map(|(index, object)| (format!("objects[{index}]"), Cow::from(object.to_string())));
    let texts = request
        .manifests
        .iter()
        .map(|manifest| (manifest.source.clone(), Cow::from(&manifest.text)));
    let (mut documents, mut wrong) = (Vec::new(), Vec::new());
    for (source, text) in texts.chain(objects) {
        match manifest::parse(&source, &text) {
            Ok(read) => documents.extend(read),
            Err(errors) => wrong.extend(errors.iter().map(parse_error_detail)),
        }
    }
    if !wrong.is_empty() {
        return Err(invalid(wrong));
    }
    if documents.is_empty() {
        let sources = request.manifests.iter().map(|manifest| manifest.source.clone());
        let sources = sources.chain(request.manifests.is_empty().then(|| "request".into()));
        let nothing = |source| Detail {
            source: Some(source),
            message: "it contains no object".to_owned(),
            ..Detail::default()
        };
        return Err(invalid(sources.map(nothing).collect()));
    }
    Ok(documents)
}

/// The write preconditions, by document index. `only_if` requires a request with exactly one document.
pub(super) fn preconditions(
    documents: &[Document],
    only_if: Option<Precondition>,
) -> Result<Vec<(usize, Precondition)>, ApiError> {
    let mut asked = Vec::new();
    let mut wrong = Vec::new();
    for (index, document) in documents.iter().enumerate() {
        match document.version.as_deref().map(str::parse) {
            None => {}
            Some(Ok(version)) => asked.push((index, Precondition::Version(vec![version]))),
            Some(Err(error)) => wrong.push(Detail {
                field: Some("version".to_owned()),
                message: NotAVersion::to_string(&error),
                ..location(document)
            }),
        }
    }
    if !wrong.is_empty() {
        return Err(invalid(wrong));
    }
    match (only_if, documents.len()) {
        (None, _) => {}
        (Some(only_if), 1) => asked.push((0, only_if)),
        (Some(_), count) => {
            return Err(ApiError::bad_request(format!(
                "a version precondition needs exactly one object, not {count}: write `version` into each manifest \
                 instead"
            )));
        }
    }
    Ok(asked)
}

/// Refuses kinds and fields that are newer than the agreed cluster version, because some node may be unable to read
/// them.
pub(super) fn check_cluster_version(store: &ObjectStore, documents: &[Document]) -> Result<(), ApiError> {
    let cluster = store.membership.upgrade();
    let too_new = |document: &Document| {
        let (required, field) = document.object.spec.required_version();
        (required > cluster.agreed).then(|| {
            let old = cluster.nodes.iter().filter(|member| member.wire.1 < required);
            let mut old: Vec<&str> = old.map(|member| member.name.as_str()).collect();
            old.sort_unstable();
            let first = if old.is_empty() {
                String::new()
            } else {
                format!(
                    "upgrade {} or raise `max` under [wire] there and restart, then ",
                    old.join(", ")
                )
            };
            Detail {
                field: Some(field.map_or_else(|| "kind".to_owned(), |field| format!("spec.{field}"))),
                message: format!(
                    "needs cluster version {required}, but the cluster is at {}: {first}run \
                     `fabricctl cluster upgrade --finish` on an anchor",
                    cluster.agreed
                ),
                ..location(document)
            }
        })
    };
    let refused: Vec<Detail> = documents
        .iter()
        .filter(|_| cluster.agreed < Versions::SUPPORTED.max())
        .filter_map(too_new)
        .take(manifest::ERRORS_MAX)
        .collect();
    if refused.is_empty() {
        Ok(())
    } else {
        Err(invalid(refused))
    }
}

/// The admitted changes by domain, or an error that lists every refusal.
pub(super) fn admitted(verdicts: Verdicts, documents: &[Document]) -> Result<Vec<(DomainName, Vec<Change>)>, ApiError> {
    let (mut good, mut wrong) = (Vec::new(), Vec::new());
    for (domain, verdict) in verdicts {
        match verdict {
            Ok(changes) => good.push((domain, changes)),
            Err(refusals) => wrong.extend(refusals),
        }
    }
    if wrong.is_empty() {
        return Ok(good);
    }
    wrong.sort_by_key(|refusal| refusal.index);
    Err(invalid(
        wrong.iter().map(|refusal| refusal_detail(refusal, documents)).collect(),
    ))
}

/// Points each error detail at the line of the offending field, instead of the line of its document.
pub(super) fn with_field_lines(mut error: ApiError, manifests: &[Manifest]) -> ApiError {
    for manifest in manifests {
        let own = error
            .details
            .iter_mut()
            .filter(|it| it.source.as_ref() == Some(&manifest.source));
        let (lines, fields): (Vec<_>, Vec<_>) = own
            .filter_map(|it| Some((&mut it.line, (it.document?, it.field.as_deref()?))))
            .unzip();
        if !fields.is_empty() {
            for (line, found) in lines.into_iter().zip(manifest::locate(&manifest.text, &fields)) {
                *line = found.or(*line);
            }
        }
    }
    error
}

fn invalid(details: Vec<Detail>) -> ApiError {
    ApiError {
        code: Code::InvalidManifest,
        message: "the manifest is invalid; nothing was changed".to_owned(),
        details,
    }
}

fn parse_error_detail(error: &ManifestError) -> Detail {
    Detail {
        source: Some(error.place.file.to_string()),
        document: error.place.document,
        object: None,
        field: Some(error.path.clone()).filter(|path| !path.is_empty()),
        line: error.place.line,
        message: error.cause.to_string(),
        current: None,
    }
}

fn refusal_detail(refusal: &Refusal, documents: &[Document]) -> Detail {
    Detail {
        field: Some(refusal.path.clone()).filter(|path| !path.is_empty()),
        message: refusal.rule.to_string(),
        ..documents.get(refusal.index).map(location).unwrap_or_default()
    }
}

/// An error detail that locates a document and its object.
pub(super) fn location(document: &Document) -> Detail {
    Detail {
        source: Some(document.place.file.to_string()),
        document: document.place.document,
        object: Some(title(&document.object)),
        line: document.place.line,
        ..Detail::default()
    }
}

pub(super) fn title(object: &Object) -> String {
    display::title(object.kind(), &object.domain, &object.name)
}

#[cfg(test)]
mod tests {
    use membership::hlc::Stamp;
    use overlay::admission::admit;
    use overlay::catalogue::Catalogue;

    use super::*;
    use crate::api::types::Action;
    use crate::objects::apply::applied_object;

    fn request(text: &str) -> Apply {
        let manifest = Manifest {
            source: "red.yaml".to_owned(),
            text: text.to_owned(),
        };
        Apply {
            manifests: vec![manifest],
            ..Apply::default()
        }
    }

    fn verdict(catalogue: &Catalogue, text: &str) -> Result<usize, ApiError> {
        let documents = parse(&request(text))?;
        let objects: Vec<Object> = documents.iter().map(|document| document.object.clone()).collect();
        Ok(admitted(admit(catalogue, &objects), &documents)?
            .into_iter()
            .map(|(_, changes)| changes.len())
            .sum())
    }

    const RED: &str = "kind: Domain\nname: red\n";

    #[test]
    fn field_error_names_file_document_field_and_line() {
        let text = format!("{RED}---\nkind: Network\ndomain: red\nname: lan\nspec:\n  subnets: [10.0.0.1/24]\n");
        let error = verdict(&Catalogue::default(), &text).expect_err("host bits");
        assert_eq!(error.code, Code::InvalidManifest);
        let [detail] = &error.details[..] else {
            panic!("{error:?}")
        };
        assert_eq!(
            (detail.source.as_deref(), detail.document, detail.line),
            (Some("red.yaml"), Some(2), Some(8))
        );
        assert_eq!(detail.field.as_deref(), Some("spec.subnets[0]"));
        assert!(detail.message.contains("host bits"), "{detail:?}");
    }

    #[test]
    fn admission_error_names_document_line_and_object() {
        let text = "# nothing\n---\nkind: Network\ndomain: red\nname: lan\nspec:\n  subnets: [10.0.0.0/24]\n";
        let error = verdict(&Catalogue::default(), text).expect_err("no domain");
        let [detail] = &error.details[..] else {
            panic!("{error:?}")
        };
        assert_eq!(
            (detail.source.as_deref(), detail.document, detail.line),
            (Some("red.yaml"), Some(1), Some(3))
        );
        assert_eq!(detail.object.as_deref(), Some("Network red/lan"));
        assert!(detail.message.contains("no domain red"), "{detail:?}");
    }

    #[test]
    fn valid_object_is_admitted_and_reapply_is_unchanged() {
        let mut catalogue = Catalogue::default();
        assert_eq!(verdict(&catalogue, RED), Ok(1));
        let object = parse(&request(RED)).expect("read").remove(0).object;
        catalogue.insert(object.clone(), Stamp::default());
        let verdicts = admit(&catalogue, &[object]);
        let changes = verdicts.into_values().next().expect("one domain").expect("admitted");
        assert_eq!(applied_object(&changes[0], None).action, Action::Unchanged);
    }

    #[test]
    fn json_objects_are_accepted_and_empty_input_is_rejected() {
        let object = serde_json::json!({"kind": "Domain", "name": "red", "spec": {"defaultPolicy": "allow"}});
        let read_ = parse(&Apply {
            objects: vec![object],
            ..Apply::default()
        })
        .expect("read");
        assert_eq!(read_[0].object.name.as_str(), "red");
        let wrong = serde_json::json!({"kind": "Domain", "name": "red", "spec": {"polizy": 1}});
        let error = parse(&Apply {
            objects: vec![wrong],
            ..Apply::default()
        })
        .expect_err("unknown field");
        assert_eq!(error.details[0].source.as_deref(), Some("objects[0]"));
        let empty = parse(&request("---\n")).expect_err("empty");
        assert_eq!(empty.code, Code::InvalidManifest);
        assert_eq!(empty.details[0].source.as_deref(), Some("red.yaml"));
        assert_eq!(
            parse(&Apply::default()).expect_err("nothing").code,
            Code::InvalidManifest
        );
    }
}
