//! The versions of data sets that jobs and other objects mount.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::experiments::EXPERIMENTS;
use muster_kinds::models::Catalog;
use muster_kinds::notebooks::NOTEBOOKS;
use muster_kinds::pipelines::{RECURRING, RUNS};
use muster_model::annotations::MOUNTS;
use muster_model::{
    AddressMount, GangSpec, MOUNTED_DIGESTS, ModelLocation, PodSpec, StorageUri, VolumeSource,
};
use muster_state::State;
use serde_json::{Map, Value};

use super::MountRefusal;
use super::versions::{Model, ModelUse, VersionError, numbered};

/// The resources whose objects start jobs later, and what messages call them.
const OWNERS: [(&str, &str); 4] =
    [(EXPERIMENTS, "experiment"), (RUNS, "run"), (RECURRING, "schedule"), (NOTEBOOKS, "notebook")];

pub(super) fn digest_of(
    state: &State,
    namespace: &str,
    name: &str,
    version: &str,
) -> Result<String, VersionError> {
    Ok(Model::read_in(Catalog::DataSets, state, namespace, name)?.version(version)?.digest.clone())
}

fn refusal(address: &str) -> impl Fn(VersionError) -> MountRefusal {
    move |error| MountRefusal { address: address.to_owned(), source: Box::new(error.into()) }
}

/// Locates the data sets in the gang of a job that a controller creates.
pub(crate) fn locate_all(
    state: &State,
    namespace: &str,
    gang: &mut GangSpec,
) -> Result<(), MountRefusal> {
    for volume in gang.all_roles_mut().flat_map(|role| &mut role.pod.volumes) {
        if let VolumeSource::Model(source) = &mut volume.source
            && let Ok(StorageUri::Data { name, version, path }) = StorageUri::parse(&source.uri)
        {
            let digest =
                digest_of(state, namespace, name, version).map_err(refusal(&source.uri))?;
            source.location =
                ModelLocation::DataSet { name: name.into(), digest, path: path.into() };
            source.uri = numbered(state, namespace, &source.uri);
        }
    }
    Ok(())
}

/// Gives a changed job the versions that the same aliases have named for its `earlier` gang, on
/// which its checkpoints were trained. Returns a warning for each alias that has moved since.
pub fn keep_versions(
    state: &State,
    namespace: &str,
    earlier: &GangSpec,
    gang: &mut GangSpec,
) -> BTreeSet<String> {
    let roles = earlier.all_roles();
    let resolved: BTreeMap<_, _> = roles.flat_map(|role| resolved_mounts(&role.pod)).collect();

    let mut warnings = BTreeSet::new();
    for volume in gang.all_roles_mut().flat_map(|role| &mut role.pod.volumes) {
        if let VolumeSource::Model(source) = &mut volume.source
            && let Some(&kept) = resolved.get(source.uri.as_str())
            && numbered(state, namespace, &source.uri) != kept
        {
            warnings.insert(format!(
                "the job continues with {kept}, which {} no longer names; to change the version, \
                 write its number",
                source.uri
            ));
            kept.clone_into(&mut source.uri);
        }
    }
    warnings
}

/// Returns the mounted addresses of a stored pod, as written and with the numbers of versions.
fn resolved_mounts(pod: &PodSpec) -> impl Iterator<Item = (&str, &str)> {
    let texts = pod.annotations.get(MOUNTS).into_iter().flat_map(|list| list.split(','));
    texts.filter_map(|text| {
        let AddressMount { address, target } = AddressMount::parse(text.trim()).ok()?;
        let mount = pod.main_container().mounts.iter().find(|mount| mount.path == target)?;
        let volume = pod.volumes.iter().find(|volume| volume.name == mount.volume)?;
        let VolumeSource::Model(source) = &volume.source else { return None };
        let is_version = matches!(
            StorageUri::parse(address),
            Ok(StorageUri::Data { .. } | StorageUri::Version { .. })
        );
        is_version.then_some((address, source.uri.as_str()))
    })
}

/// Replaces the aliases of data sets in the manifest of an experiment, a run or a notebook by their
/// numbers, so that all its jobs get the same files. A schedule keeps them for each of its runs.
///
/// # Errors
/// If a version does not exist.
pub fn pin(
    state: &State,
    resource: &str,
    namespace: &str,
    manifest: &mut Value,
) -> Result<(), MountRefusal> {
    if OWNERS.iter().all(|(owner, _)| *owner != resource) {
        return Ok(());
    }

    for annotations in annotations_with_mounts(manifest) {
        let mut digests = Vec::new();
        let mut pinned = Vec::new();
        for text in mounts_in(annotations) {
            let Some((mount, name, version)) = data_mount(text) else {
                pinned.push(text.to_owned());
                continue;
            };
            digests
                .push(digest_of(state, namespace, name, version).map_err(refusal(mount.address))?);
            pinned.push(text.replacen(
                mount.address,
                &numbered(state, namespace, mount.address),
                1,
            ));
        }

        if resource != RECURRING {
            annotations.insert(MOUNTS.into(), pinned.join(",").into());
        }
        if resource == RUNS && !digests.is_empty() {
            annotations.insert(MOUNTED_DIGESTS.into(), digests.join(",").into());
        }
    }
    Ok(())
}

/// Returns the versions and aliases that the unfinished work of a namespace names.
///
/// # Errors
/// A manifest that may name one cannot be read.
pub fn uses(
    state: &State,
    namespace: &str,
) -> Result<Vec<ModelUse>, muster_model::UnreadableManifest> {
    let mut uses = Vec::new();
    let mut add = |user: String, name: &str, version: &str| {
        uses.push(ModelUse { service: user, model: name.to_owned(), version: version.to_owned() });
    };

    for (_, job) in state.tables().jobs.iter() {
        let has_ended = state.status(job.id).is_none_or(|status| status.phase.is_final());
        if has_ended || job.key.namespace.as_str() != namespace {
            continue;
        }
        let roles = job.gang.all_roles();
        for source in roles.flat_map(|role| role.pod.models()) {
            if let Ok(StorageUri::Data { name, version, .. }) = StorageUri::parse(&source.uri) {
                add(format!("job {}", job.key.name), name, version);
            }
        }
    }

    for (resource, noun) in OWNERS {
        for (key, object) in state.objects_in(resource, namespace) {
            if !object.json.contains(MOUNTS) || crate::ended_at(state, key, object).is_some() {
                continue;
            }
            let mut manifest = object.manifest(key)?;
            for annotations in annotations_with_mounts(&mut manifest) {
                for (_, name, version) in mounts_in(annotations).filter_map(data_mount) {
                    add(format!("{noun} {}", key.name), name, version);
                }
            }
        }
    }
    Ok(uses)
}

fn annotations_with_mounts(value: &mut Value) -> Vec<&mut Map<String, Value>> {
    match value {
        Value::Object(fields) => {
            if fields.get(MOUNTS).is_some_and(Value::is_string) {
                return vec![fields];
            }
            fields.values_mut().flat_map(annotations_with_mounts).collect()
        }
        Value::Array(items) => items.iter_mut().flat_map(annotations_with_mounts).collect(),
        _ => Vec::new(),
    }
}

fn mounts_in(annotations: &Map<String, Value>) -> impl Iterator<Item = &str> {
    annotations.get(MOUNTS).and_then(Value::as_str).unwrap_or_default().split(',')
}

/// Returns the mount of a data set with its name and version, unless a placeholder stands for them.
fn data_mount(text: &str) -> Option<(AddressMount<'_>, &str, &str)> {
    let mount = AddressMount::parse(text.trim()).ok()?;
    let Ok(StorageUri::Data { name, version, .. }) = StorageUri::parse(mount.address) else {
        return None;
    };
    (!name.contains('{') && !version.contains('{')).then_some((mount, name, version))
}
