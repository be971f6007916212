//! Volumes of files: `configMap`, `secret`, `downwardAPI` and `projected`, which joins them.

use muster_model::{
    EnvSource, FieldFile, KeyPath, Projection, SourceKind, SourceRef, VolumeSource,
    is_dns1123_subdomain,
};

use super::env;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// The default permission bits of projected files.
const DEFAULT_MODE: u32 = 0o644;

/// Reads the name of an object that a pod refers to.
pub(super) fn object(
    kind: SourceKind,
    name: &JsonCursor<'_>,
    findings: &mut Findings,
) -> SourceRef {
    match name.nonempty() {
        None if name.is_set() && name.text().is_none() => {}
        None => findings.required(name.path(), format!("name the {kind}")),
        Some(text) if !is_dns1123_subdomain(text) => {
            let advice =
                "use lower-case letters, digits, '-' or '.', with a letter or digit at both ends";
            findings.invalid(name.path(), text, advice);
        }
        Some(_) => {}
    }
    SourceRef { kind, name: name.text().unwrap_or_default().to_owned() }
}

/// Reads a volume of the pod `spec` that is made of files.
pub(super) fn read(
    kind: &str,
    node: &JsonCursor<'_>,
    spec: &JsonCursor<'_>,
    findings: &mut Findings,
) -> VolumeSource {
    let sources = match kind {
        "projected" => {
            let list = node.field("sources");
            list.items().filter_map(|source| projection(&source, spec, findings)).collect()
        }
        "secret" => vec![entries(SourceKind::Secret, node, "secretName", findings)],
        "configMap" => vec![entries(SourceKind::ConfigMap, node, "name", findings)],
        _ => vec![Projection::Fields(fields(&node.field("items"), spec, findings))],
    };
    VolumeSource::Projected {
        sources,
        mode: mode(&node.field("defaultMode"), findings).unwrap_or(DEFAULT_MODE),
    }
}

fn projection(
    node: &JsonCursor<'_>,
    spec: &JsonCursor<'_>,
    findings: &mut Findings,
) -> Option<Projection> {
    let mut sources = node.entries();
    let Some((kind, source)) = sources.next() else {
        findings.required(node.path(), "name a source");
        return None;
    };
    for (_, second) in sources {
        findings
            .forbidden(second.path(), format!("an item has one source, and this one has {kind}"));
    }
    match kind {
        "secret" => Some(entries(SourceKind::Secret, &source, "name", findings)),
        "configMap" => Some(entries(SourceKind::ConfigMap, &source, "name", findings)),
        "downwardAPI" => Some(Projection::Fields(fields(&source.field("items"), spec, findings))),
        // Unknown, or refused by the schema.
        _ => None,
    }
}

fn entries(
    kind: SourceKind,
    node: &JsonCursor<'_>,
    name: &str,
    findings: &mut Findings,
) -> Projection {
    let source = object(kind, &node.field(name), findings);
    let items = node.field("items").items().map(|item| {
        let key = item.field("key");
        if key.nonempty().is_none() {
            findings.required(key.path(), "name the key");
        }
        KeyPath {
            key: key.text().unwrap_or_default().to_owned(),
            path: path(&item.field("path"), findings),
            mode: mode(&item.field("mode"), findings),
        }
    });
    let items = items.collect();
    Projection::Object { source, items, optional: node.field("optional").flag() }
}

fn fields(list: &JsonCursor<'_>, spec: &JsonCursor<'_>, findings: &mut Findings) -> Vec<FieldFile> {
    let mut files = Vec::new();
    for item in list.items() {
        let field = item.field("fieldRef");
        let resource = item.field("resourceFieldRef");
        let source = match (field.is_set(), resource.is_set()) {
            (true, false) => {
                let field_path = field.field("fieldPath");
                match field_path.text() {
                    Some(whole_map @ ("metadata.labels" | "metadata.annotations")) => {
                        Some(EnvSource::Field(whole_map.to_owned()))
                    }
                    _ => env::field(&field_path, findings),
                }
            }
            (false, true) => {
                let container = resource.field("containerName");
                if container.nonempty().is_none() {
                    findings
                        .required(container.path(), "a volume belongs to no container; name one");
                    continue;
                }
                env::resource(&resource, &item, spec, findings)
            }
            _ => {
                findings.required(item.path(), "name one source: fieldRef or resourceFieldRef");
                None
            }
        };

        let path = path(&item.field("path"), findings);
        let mode = mode(&item.field("mode"), findings);
        files.extend(source.map(|source| FieldFile { path, mode, source }));
    }

    files
}

/// The path of a file below the root of its volume.
fn path(node: &JsonCursor<'_>, findings: &mut Findings) -> String {
    match node.nonempty() {
        None => findings.required(node.path(), "name the file"),
        Some(text) if text.starts_with('/') || text.split('/').any(|part| part == "..") => {
            findings.invalid(node.path(), text, "must be a relative path without '..'");
        }
        Some(_) => {}
    }
    node.text().unwrap_or_default().to_owned()
}

fn mode(node: &JsonCursor<'_>, findings: &mut Findings) -> Option<u32> {
    let given = node.int()?;
    let mode = u32::try_from(given).ok().filter(|mode| *mode <= 0o777);
    if mode.is_none() {
        findings.invalid(node.path(), given, "must be between 0 and 0777 (511 in JSON)");
    }
    mode
}
