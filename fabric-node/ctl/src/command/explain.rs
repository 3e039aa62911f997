//! `explain`: the fields of a kind, from its OpenAPI schema.

use std::collections::BTreeMap;
use std::io::Write;

use fabric_client::types::kinds;
use serde_json::{Value, json};

use crate::args::Output;
use crate::error::Problem;
use crate::output::show::show;

pub(super) fn run(path: &str, output: Output, out: &mut impl Write) -> Result<(), Problem> {
    let (schemas, mut parts) = (json!(BTreeMap::from_iter(kinds::schemas())), path.split('.'));
    let kind = kinds::parse(parts.next().unwrap_or_default()).map_err(Problem::Usage)?;
    let mut schema = &schemas[format!("{kind}Spec")];
    for part in parts.skip_while(|it| *it == "spec") {
        let field = element(&schemas, schema)["properties"].get(part);
        schema = field
            .ok_or_else(|| Problem::Usage(format!("there is no field {part:?}; see `fabricctl explain {kind}`")))?;
    }
    let inner = element(&schemas, schema);
    let fields = inner["properties"].as_object().into_iter().flatten().map(|(name, it)| {
        let required = inner["required"]
            .as_array()
            .is_some_and(|all| all.contains(&json!(name)));
        format!(
            "\n  {name} <{}>{}\n    {}\n",
            type_name(&schemas, it),
            if required { " required" } else { "" },
            description(it)
        )
    });
    show(out, output, inner, |_| {
        format!(
            "{path} <{}>\n{}\n{}",
            type_name(&schemas, schema),
            description(schema),
            String::from_iter(fields)
        )
    })
}

/// The schema of an optional value without its null.
fn present(schema: &Value) -> &Value {
    schema["oneOf"]
        .as_array()
        .and_then(|all| all.iter().find(|it| it["type"] != "null"))
        .unwrap_or(schema)
}

/// Follows references and lists.
fn element<'a>(schemas: &'a Value, schema: &'a Value) -> &'a Value {
    let named = present(schema)["$ref"]
        .as_str()
        .and_then(|it| schemas.get(it.rsplit('/').next()?));
    named.or(schema.get("items")).map_or(schema, |it| element(schemas, it))
}

fn type_name(schemas: &Value, schema: &Value) -> String {
    let (inner, list) = (
        element(schemas, schema),
        if schema.get("items").is_some() { "list of " } else { "" },
    );
    match inner["enum"].as_array() {
        Some(values) => format!(
            "{list}{}",
            Vec::from_iter(values.iter().filter_map(Value::as_str)).join("|")
        ),
        None => format!(
            "{list}{}",
            inner["type"].as_str().or(inner["type"][0].as_str()).unwrap_or("value")
        ),
    }
}

fn description(schema: &Value) -> String {
    present(schema)["description"]
        .as_str()
        .unwrap_or_default()
        .replace('\n', " ")
}
