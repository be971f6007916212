//! The volumes of a pod and the mounts of its containers.

use std::collections::BTreeSet;

use muster_model::{HostPathKind, SourceKind, Volume, VolumeMount, VolumeSource};

use super::projected;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::parse::suggest::nearest;
use crate::parse::syntax::{DNS_LABEL, is_dns_label};
use crate::schema::{core::VOLUME, quantity};

/// Reads `volumes` of the pod `spec`.
pub(super) fn read(spec: &JsonCursor<'_>, findings: &mut Findings) -> Vec<Volume> {
    let list = spec.field("volumes");
    let mut names = BTreeSet::new();
    let mut volumes = Vec::new();
    for node in list.items() {
        let name = node.field("name");
        match name.nonempty() {
            None if name.is_set() && name.text().is_none() => {}
            None => findings.required(name.path(), "give the volume a name"),
            Some(text) if !is_dns_label(text) => findings.invalid(name.path(), text, DNS_LABEL),
            Some(text) if !names.insert(text) => {
                findings.duplicate(name.path(), text, "volume names are unique in a pod");
            }
            Some(_) => {}
        }
        // Keep an invalid volume's name, so that its mounts do not cause further errors.
        volumes.push(Volume {
            name: name.text().unwrap_or_default().to_owned(),
            source: source(&node, spec, findings),
        });
    }
    volumes
}

const EMPTY: VolumeSource = VolumeSource::EmptyDir { memory: false, size_limit: None };

/// The source of a volume. One without a source is an emptyDir, by the defaults of `core/v1`.
fn source(volume: &JsonCursor<'_>, spec: &JsonCursor<'_>, findings: &mut Findings) -> VolumeSource {
    let known = |key: &str| key != "name" && VOLUME.has(key);
    let mut sources = volume.entries().filter(|(key, _)| known(key));
    let Some((kind, node)) = sources.next() else {
        return EMPTY;
    };
    for (_, second) in sources {
        findings
            .forbidden(second.path(), format!("a volume has one source, and this one has {kind}"));
    }
    match kind {
        "emptyDir" => empty_dir(&node, findings),
        "hostPath" => host_path(&node, findings),
        "configMap" | "secret" | "downwardAPI" | "projected" => {
            projected::read(kind, &node, spec, findings)
        }
        "persistentVolumeClaim" => {
            let kind = SourceKind::PersistentVolumeClaim;
            let name = projected::object(kind, &node.field("claimName"), findings).name;
            let read_only = node.field("readOnly").flag();
            VolumeSource::Claim { name, read_only, of_job: false }
        }
        // Refused by the schema.
        _ => EMPTY,
    }
}

fn empty_dir(node: &JsonCursor<'_>, findings: &mut Findings) -> VolumeSource {
    let medium = node.field("medium");
    let is_huge = medium.text().is_some_and(|text| text.starts_with("HugePages"));
    if is_huge {
        findings.note(medium.path(), "it is an ordinary volume in memory, without huge pages");
    } else if let Some(text) = medium.nonempty().filter(|text| *text != "Memory") {
        findings.not_supported(medium.path(), text, &["Memory", "HugePages"]);
    }
    let memory = is_huge || medium.text() == Some("Memory");
    let limit = node.field("sizeLimit");
    let size_limit = limit.value().and_then(|value| {
        let quantity = quantity(value).ok()?;
        if quantity.is_negative() {
            findings.invalid(limit.path(), value.clone(), "must not be negative");
        }
        quantity.units()
    });
    VolumeSource::EmptyDir { memory, size_limit }
}

fn host_path(node: &JsonCursor<'_>, findings: &mut Findings) -> VolumeSource {
    const KINDS: [&str; 7] = [
        "DirectoryOrCreate",
        "Directory",
        "FileOrCreate",
        "File",
        "Socket",
        "CharDevice",
        "BlockDevice",
    ];

    let path = node.field("path");
    match path.nonempty() {
        None => findings.required(path.path(), "name the path on the node"),
        Some(text) if !text.starts_with('/') => {
            findings.invalid(path.path(), text, "must be an absolute path");
        }
        Some(text) if has_parent(text) => {
            findings.invalid(path.path(), text, "must not contain '..'")
        }
        Some(_) => {}
    }

    let field = node.field("type");
    let kind = match field.text().unwrap_or_default() {
        "" => HostPathKind::Any,
        "DirectoryOrCreate" => HostPathKind::DirectoryOrCreate,
        "Directory" => HostPathKind::Directory,
        "FileOrCreate" => HostPathKind::FileOrCreate,
        "File" => HostPathKind::File,
        "Socket" => HostPathKind::Socket,
        "CharDevice" => HostPathKind::CharDevice,
        "BlockDevice" => HostPathKind::BlockDevice,
        other => {
            findings.not_supported(field.path(), other, &KINDS);
            HostPathKind::Any
        }
    };

    VolumeSource::HostPath { path: path.text().unwrap_or_default().to_owned(), kind }
}

fn has_parent(path: &str) -> bool {
    path.split('/').any(|part| part == "..")
}

/// Reads `volumeMounts` of a container.
pub(super) fn read_mounts(
    list: &JsonCursor<'_>,
    known: &BTreeSet<&str>,
    findings: &mut Findings,
) -> Vec<VolumeMount> {
    let mut paths = BTreeSet::new();
    let mut mounts = Vec::new();
    for node in list.items() {
        let name = node.field("name");
        check_volume_name(&name, known, findings);
        let path = node.field("mountPath");

        // Like the kubelet, resolve a relative path from the root.
        let absolute = format!("/{}", path.text().unwrap_or_default().trim_start_matches('/'));
        match path.nonempty() {
            None => findings.required(path.path(), "name the path in the container"),
            Some(text) if !paths.insert(absolute.trim_end_matches('/').to_owned()) => {
                findings.duplicate(path.path(), text, "mount paths are unique in a container");
            }
            Some(_) => {}
        }

        let plain = node.field("subPath");
        let expression = node.field("subPathExpr");
        let expands = expression.nonempty().is_some();
        if expands && plain.nonempty().is_some() {
            findings.forbidden(expression.path(), "a mount has a subPath or a subPathExpr");
        }

        let sub_path = if expands { expression } else { plain };
        if let Some(text) = sub_path.nonempty()
            && (text.starts_with('/') || has_parent(text))
        {
            let advice = "must be a relative path without '..'";
            findings.invalid(sub_path.path(), text, advice);
        }

        mounts.push(VolumeMount {
            volume: name.text().unwrap_or_default().to_owned(),
            path: absolute,
            sub_path: sub_path.text().unwrap_or_default().to_owned(),
            expands,
            read_only: node.field("readOnly").flag(),
        });
    }

    mounts
}

fn check_volume_name(name: &JsonCursor<'_>, known: &BTreeSet<&str>, findings: &mut Findings) {
    let Some(text) = name.nonempty() else {
        return findings.required(name.path(), "name the volume");
    };
    if known.contains(text) {
        return;
    }
    let suggestion =
        if findings.lists_no_more_errors() { None } else { nearest(text, known.iter().copied()) };
    let advice = match suggestion {
        Some(suggestion) => {
            format!("the pod has no volume of that name; did you mean {suggestion}?")
        }
        None => "the pod has no volume of that name; add it to volumes".to_owned(),
    };
    findings.invalid(name.path(), text, advice);
}
