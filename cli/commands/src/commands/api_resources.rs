//! `muster api-resources`

use std::process::ExitCode;

use muster_kinds::Resource;
use serde_json::{Value, json};

use crate::args::Format;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_rows, print_value};

/// Lists the kinds that this version knows, with the columns of `kubectl api-resources`.
pub(super) fn run(format: Format) -> Result<ExitCode, Failure> {
    let mut resources: Vec<Resource> = Resource::all().collect();
    resources.sort_by_key(|resource| (resource.info().group, resource.info().plural));

    match format {
        Format::Json | Format::Yaml => {
            let items: Vec<Value> = resources.into_iter().map(to_json).collect();
            print_value(&json!({"items": items}), format)?;
        }
        Format::Name => {
            resources.dedup_by_key(|resource| resource.info().qualified());
            for resource in resources {
                line(resource.info().qualified());
            }
        }
        Format::Table | Format::Wide => {
            let header =
                vec!["NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND", "CREATABLE"];
            print_rows(&TextTable { header, rows: resources.into_iter().map(to_row).collect() });
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn to_json(resource: Resource) -> Value {
    let info = resource.info();
    json!({
        "name": info.plural,
        "shortNames": info.short_names,
        "apiVersion": info.api_version(),
        "namespaced": info.namespaced,
        "kind": info.kind,
        "creatable": resource.is_creatable(),
    })
}

fn to_row(resource: Resource) -> Vec<String> {
    let info = resource.info();
    vec![
        info.plural.to_owned(),
        info.short_names.join(","),
        info.api_version(),
        info.namespaced.to_string(),
        info.kind.to_owned(),
        resource.is_creatable().to_string(),
    ]
}
