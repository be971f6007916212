//! Turns the contents of ConfigMaps and Secrets into variable values and files.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use muster_model::{
    Datum, EnvSource, LOGIN_KEYS, LaunchSpec, Projection, SourceKind, SourceRef, Volume,
    VolumeSource,
};

use super::environment::{NodeFacts, capacity};
use super::error::Error;
use super::field::field_value;

/// A file of a volume. It may hold a secret: `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct ProjectedFile {
    /// Its permission bits.
    pub mode: u32,
    pub content: Vec<u8>,
}

impl std::fmt::Debug for ProjectedFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ProjectedFile({:o}, {} bytes)", self.mode, self.content.len())
    }
}

/// Returns the entries of an object, or `None` for an optional object that is missing.
pub(super) fn entries<'s>(
    spec: &'s LaunchSpec,
    source: &SourceRef,
) -> Option<&'s BTreeMap<String, Datum>> {
    let found = spec.contents.iter().find(|content| content.source == *source);
    found.map(|content| &content.entries)
}

/// The bytes of an entry.
fn bytes(datum: &Datum) -> Option<Vec<u8>> {
    match datum {
        Datum::Text(text) => Some(text.clone().into_bytes()),
        Datum::Base64(text) => STANDARD.decode(text).ok(),
    }
}

/// Returns an entry as text, or `None` if it is not UTF-8.
pub(super) fn text(datum: &Datum) -> Option<String> {
    bytes(datum).and_then(|bytes| String::from_utf8(bytes).ok())
}

/// Returns the entries of the Secrets that a replica uses, without surrounding white space.
pub fn secret_texts(spec: &LaunchSpec) -> Vec<String> {
    let secrets = spec.contents.iter().filter(|content| content.source.kind == SourceKind::Secret);
    let texts = secrets.flat_map(|content| content.entries.values()).filter_map(text);
    texts.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty()).collect()
}

/// Returns the registry credentials of the pod's pull secrets, each in the format that `docker
/// login` writes.
pub fn logins(spec: &LaunchSpec) -> Vec<String> {
    let secrets = spec.role.pod.pull_secrets.iter();
    let entries = secrets.filter_map(|name| {
        entries(spec, &SourceRef { kind: SourceKind::Secret, name: name.clone() })
    });
    let login_text = |entries: &BTreeMap<String, Datum>| {
        LOGIN_KEYS.into_iter().find_map(|key| text(entries.get(key)?))
    };
    entries.filter_map(login_text).collect()
}

/// The files of a volume by their paths below its root; `None` for a volume of another kind.
///
/// # Errors
/// When an object holds something that cannot be read, or a field is not known.
pub fn projected_files(
    volume: &Volume,
    spec: &LaunchSpec,
    node: &NodeFacts,
) -> Result<Option<BTreeMap<String, ProjectedFile>>, Error> {
    let VolumeSource::Projected { sources, mode: default_mode } = &volume.source else {
        return Ok(None);
    };

    let mut files = BTreeMap::new();
    for projection in sources {
        match projection {
            Projection::Object { source, items, .. } => {
                let Some(entries) = entries(spec, source) else { continue };
                let mut add = |key: &str, path: &str, mode: u32| {
                    let Some(datum) = entries.get(key) else { return Ok(()) };
                    let content = bytes(datum).ok_or_else(|| Error::Unreadable {
                        object: source.clone(),
                        key: key.to_owned(),
                    })?;
                    files.insert(path.to_owned(), ProjectedFile { mode, content });
                    Ok(())
                };
                for item in items {
                    add(&item.key, &item.path, item.mode.unwrap_or(*default_mode))?;
                }

                if items.is_empty() {
                    entries.keys().try_for_each(|key| add(key, key, *default_mode))?;
                }
            }
            Projection::Fields(fields) => {
                for field in fields {
                    let content = match &field.source {
                        EnvSource::Value(text) => text.clone(),
                        EnvSource::Field(path) => format_metadata_map(path, spec)
                            .or_else(|| field_value(path, spec, node))
                            .ok_or_else(|| Error::UnknownField {
                                container: volume.name.clone(),
                                variable: field.path.clone(),
                                field: path.clone(),
                            })?,
                        EnvSource::Capacity { resource, per } => capacity(node, resource, *per),
                        // Admission never produces this source for a file.
                        EnvSource::Key { .. } => continue,
                    };

                    let mode = field.mode.unwrap_or(*default_mode);
                    let file = ProjectedFile { mode, content: content.into_bytes() };
                    files.insert(field.path.clone(), file);
                }
            }
        }
    }

    Ok(Some(files))
}

/// Formats all labels or annotations, one per line, as Kubernetes does (`pkg/fieldpath`).
fn format_metadata_map(path: &str, spec: &LaunchSpec) -> Option<String> {
    let pod = &spec.role.pod;
    let map = match path {
        "metadata.labels" => &pod.labels,
        "metadata.annotations" => &pod.annotations,
        _ => return None,
    };
    let lines = map.iter().map(|(key, value)| format!("{key}={value:?}"));
    Some(lines.collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use muster_model::{Content, FieldFile, KeyPath, SourceKind};

    use super::*;
    use crate::launch::environment::tests::spec;

    fn projection(kind: SourceKind, items: Vec<KeyPath>) -> Projection {
        Projection::Object { source: SourceRef { kind, name: "x".into() }, items, optional: true }
    }

    #[test]
    fn files_have_the_paths_the_modes_and_the_bytes_that_were_asked_for() {
        let mut spec = spec();
        let content = |kind, entries: Vec<(&str, Datum)>| Content {
            source: SourceRef { kind, name: "x".into() },
            entries: entries.into_iter().map(|(key, datum)| (key.into(), datum)).collect(),
        };
        spec.contents = vec![
            content(SourceKind::ConfigMap, vec![("a", Datum::Text("1".into()))]),
            content(SourceKind::Secret, vec![("k", Datum::Base64("/wA=".into()))]),
        ];
        spec.role.pod.labels = BTreeMap::from([("l".to_owned(), "v".to_owned())]);

        let item = KeyPath { key: "k".into(), path: "deep/key".into(), mode: Some(0o400) };
        let gone = KeyPath { key: "gone".into(), path: "gone".into(), mode: None };
        let field = |path: &str, field: &str| FieldFile {
            path: path.into(),
            mode: None,
            source: EnvSource::Field(field.into()),
        };

        let fields = vec![field("labels", "metadata.labels"), field("name", "metadata.name")];
        let sources = vec![
            projection(SourceKind::ConfigMap, Vec::new()),
            projection(SourceKind::Secret, vec![item, gone]),
            Projection::Fields(fields),
        ];

        let volume =
            Volume { name: "v".into(), source: VolumeSource::Projected { sources, mode: 0o644 } };
        let files = projected_files(&volume, &spec, &NodeFacts::default()).unwrap().unwrap();
        let shown: Vec<(&str, u32, &[u8])> = files
            .iter()
            .map(|(path, file)| (path.as_str(), file.mode, file.content.as_slice()))
            .collect();
        assert_eq!(
            shown,
            [
                ("a", 0o644, &b"1"[..]),
                ("deep/key", 0o400, &[255, 0]),
                ("labels", 0o644, b"l=\"v\""),
                ("name", 0o644, spec.name.as_bytes()),
            ]
        );
    }
}
