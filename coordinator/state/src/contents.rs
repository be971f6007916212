//! Reads the ConfigMap and Secret data that gangs use, and finds missing references.
//!
//! The data is read when a generation starts preparing, so that all ranks see the same values. It
//! is stored until the generation opens, by which time the agents have it. Each generation reads it
//! again.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{
    Content, Datum, MissingRef, ObjectKey, Reference, SourceKind, SourceRef, UnreadableManifest,
};
use serde::Deserialize;

use crate::record::{Job, Object};

/// Limit for the total size of a gang's objects, because their data is sent to every agent.
const MAX_TOTAL_BYTES: usize = 4 << 20;

/// Caches the entry keys of each object. `None` means that the object does not exist.
pub(crate) type KeyCache =
    BTreeMap<ObjectKey, Option<Result<BTreeSet<String>, UnreadableManifest>>>;

/// The entries of a ConfigMap or a Secret in JSON.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entries {
    data: Option<BTreeMap<String, Option<String>>>,
    binary_data: Option<BTreeMap<String, Option<String>>>,
}

fn read(source: &SourceRef, object: &Object) -> Result<Content, UnreadableManifest> {
    let Entries { data, binary_data } = object.manifest(source)?;
    let [data, binary] = [data, binary_data]
        .map(|map| map.into_iter().flatten().filter_map(|(key, value)| Some((key, value?))));
    let to_datum = match source.kind {
        SourceKind::Secret => Datum::Base64,
        SourceKind::ConfigMap | SourceKind::PersistentVolumeClaim => Datum::Text,
    };
    let data = data.map(|(key, value)| (key, to_datum(value)));
    let binary = binary.map(|(key, value)| (key, Datum::Base64(value)));
    Ok(Content { source: source.clone(), entries: data.chain(binary).collect() })
}

fn keys(source: &SourceRef, object: &Object) -> Result<BTreeSet<String>, UnreadableManifest> {
    Ok(read(source, object)?.entries.into_keys().collect())
}

/// Groups the references of a job's pods by object.
fn references(job: &Job) -> BTreeMap<SourceRef, Vec<Reference>> {
    let mut by_source: BTreeMap<SourceRef, Vec<Reference>> = BTreeMap::new();
    for reference in job.gang.roles.iter().flat_map(|role| role.pod.references()) {
        by_source.entry(reference.source.clone()).or_default().push(reference);
    }
    by_source
}

/// Returns the unresolved references that prevent a job's gang from starting on any node.
pub(crate) fn missing_refs<'s>(
    job: &Job,
    object: impl Fn(&ObjectKey) -> Option<&'s Object>,
    key_cache: &mut KeyCache,
) -> Vec<MissingRef> {
    let namespace = &job.key.namespace;
    let mut missing = Vec::new();
    let mut bytes = 0;
    for (source, references) in references(job) {
        let key = source.key(namespace);
        let found = object(&key);
        if let Some(encryption_key) = found.and_then(Object::missing_key) {
            let namespace = namespace.clone();
            let encryption_key = encryption_key.to_string();
            missing.push(MissingRef::Unreadable { namespace, source, encryption_key });
            continue;
        }

        let required = || references.iter().filter(|reference| !reference.optional);
        let keys = key_cache.entry(key).or_insert_with(|| found.map(|it| keys(&source, it)));
        let namespace = namespace.clone();
        let keys = match keys {
            Some(Ok(keys)) => keys,
            Some(Err(error)) => {
                missing.push(MissingRef::Malformed(error.clone()));
                continue;
            }
            None => {
                if required().next().is_some() {
                    missing.push(MissingRef::Object { namespace, source });
                }
                continue;
            }
        };

        let wanted: BTreeSet<&String> =
            required().filter_map(|reference| reference.key.as_ref()).collect();
        missing.extend(wanted.into_iter().filter(|key| !keys.contains(*key)).map(|key| {
            MissingRef::Key {
                namespace: namespace.clone(),
                source: source.clone(),
                key: key.clone(),
            }
        }));

        bytes += found.map_or(0, |object| object.json.len());
    }

    if bytes > MAX_TOTAL_BYTES {
        missing.push(MissingRef::TooLarge { bytes, limit: MAX_TOTAL_BYTES });
    }
    missing
}

/// Returns the current values of the entries that a job's pods refer to, and no others.
pub(crate) fn contents<'s>(
    job: &Job,
    object: impl Fn(&ObjectKey) -> Option<&'s Object>,
) -> Result<Vec<Content>, Vec<MissingRef>> {
    let missing = missing_refs(job, &object, &mut KeyCache::new());
    if !missing.is_empty() {
        return Err(missing);
    }
    let holds_data = |source: &SourceRef| source.kind != SourceKind::PersistentVolumeClaim;
    let mut used = Vec::new();
    for (source, references) in references(job).iter().filter(|(source, _)| holds_data(source)) {
        let Some(found) = object(&source.key(&job.key.namespace)) else { continue };
        let content = read(source, found).map_err(|error| vec![MissingRef::Malformed(error)])?;
        used.extend(content.selected_by(references));
    }
    Ok(used)
}
