//! Decides who may use a sent folder. Its digest alone gives no access.
//!
//! A folder belongs to the namespaces to which it was sent, and to those with an object that has
//! it. Each member records the former on its own disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use muster_kinds::models::MODELS;
use muster_model::annotations::FOLDER;
use muster_model::{AccessRole, Namespace};
use muster_state::{Apply, State};

use super::plan::Planned;
use super::refusal::Refusal;
use crate::access::Caller;

const DIGEST_PREFIX: &str = "sha256:";
const DIGEST_HEX_DIGITS: usize = 64;
/// The records of further folders are deleted, the least recently sent first.
const MAX_FOLDERS: usize = 50_000;

/// The namespaces to which each folder was sent: one empty file each, in a directory per folder.
#[derive(Debug, Clone)]
pub struct Uploads {
    directory: PathBuf,
}

impl Uploads {
    /// Keeps the records in `directory`.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// Records that a folder was sent to a namespace by somebody who has it. Blocks.
    ///
    /// # Errors
    /// If the record cannot be written.
    pub fn record(&self, folder: &str, namespace: &Namespace) -> io::Result<()> {
        let digits = digits_in(folder).ok_or(io::ErrorKind::InvalidInput)?;
        let directory = self.directory.join(&digits);
        DirBuilder::new().mode(0o700).recursive(true).create(&directory)?;
        File::create(directory.join(namespace.as_str()))?;

        // Counting the records takes long, so it is done for one folder in 256.
        if digits.starts_with("00") { self.remove_oldest() } else { Ok(()) }
    }

    /// Whether a folder was sent to a namespace.
    pub fn has(&self, folder: &str, namespace: &str) -> bool {
        digits_in(folder)
            .is_some_and(|digits| self.directory.join(digits).join(namespace).is_file())
    }

    fn remove_oldest(&self) -> io::Result<()> {
        let mut folders = Vec::new();
        for entry in muster_disk::entries(&self.directory)? {
            folders.push((entry.metadata()?.modified()?, entry.path()));
        }
        folders.sort();
        let surplus = folders.len().saturating_sub(MAX_FOLDERS);
        folders[..surplus].iter().try_for_each(|(_, path)| fs::remove_dir_all(path))
    }

    /// Checks that a caller may use a folder in a namespace.
    ///
    /// # Errors
    /// If it belongs only to namespaces that the caller cannot read.
    pub fn check(
        &self,
        state: &State,
        caller: &Caller,
        namespace: &str,
        folder: &str,
    ) -> Result<(), Refusal> {
        let Some(digits) = digits_in(folder) else { return Ok(()) };
        if caller.has_role(AccessRole::Viewer, None) || self.has(folder, namespace) {
            return Ok(());
        }

        let senders = muster_disk::entries(&self.directory.join(&digits)).map_err(|error| {
            Refusal::Forbidden(format!("the folder's senders are unknown: {error}"))
        })?;
        let mut owners = namespaces_with(state, &digits);
        owners.extend(senders.iter().filter_map(|entry| entry.file_name().into_string().ok()));

        let may_read = |owner: &String| {
            let scope = Namespace::new(owner.as_str()).ok();
            scope.is_none()
                || owner == namespace
                || caller.has_role(AccessRole::Viewer, scope.as_ref())
        };
        // Nothing is known of a folder that an older version or another member has received.
        if owners.is_empty() || owners.iter().any(may_read) {
            return Ok(());
        }
        Err(Refusal::Forbidden(format!(
            "the folder {DIGEST_PREFIX}{digits} was not sent to namespace {namespace}, and {caller} \
             cannot read an object that has it; repeat the command that sends it, or set {FOLDER} \
             to `send`"
        )))
    }

    /// Returns the refusals, by index, of the writes that name a folder which the caller may not
    /// use.
    pub(super) fn review(
        &self,
        state: &State,
        caller: &Caller,
        plan: &[Planned],
    ) -> BTreeMap<usize, Refusal> {
        let mut refusals = BTreeMap::new();
        for (index, item) in plan.iter().enumerate() {
            let (json, stored) = match &item.command {
                Some(Apply::Create(job)) => (&job.manifest, None),
                Some(Apply::Update(job)) => {
                    (&job.manifest, state.job_id(&job.key).and_then(|id| state.job(id)))
                }
                Some(Apply::PutObject(object)) => (&object.json, None),
                None => continue,
            };

            let before = stored.map(|job| values_of(&job.manifest, FOLDER)).unwrap_or_default();
            for digits in values_of(json, FOLDER).difference(&before) {
                let folder = format!("{DIGEST_PREFIX}{digits}");
                if let Err(refusal) = self.check(state, caller, &item.written.namespace, &folder) {
                    refusals.insert(index, refusal);
                }
            }
        }
        refusals
    }
}

/// Returns the namespaces whose jobs, objects or models have a folder. That of an object of the
/// whole cluster is empty.
fn namespaces_with(state: &State, digits: &str) -> BTreeSet<String> {
    let has = |json: &str, key| json.contains(digits) && values_of(json, key).contains(digits);
    let mut namespaces = BTreeSet::new();
    for (_, job) in state.tables().jobs.iter().filter(|(_, job)| has(&job.manifest, FOLDER)) {
        namespaces.insert(job.key.namespace.to_string());
    }
    for (key, object) in state.tables().objects.iter() {
        if has(&object.json, if key.resource == MODELS { "digest" } else { FOLDER }) {
            namespaces.insert(key.namespace.clone());
        }
    }
    namespaces
}

/// Returns the digits of the digests that are values of a key anywhere in a stored JSON text.
fn values_of(json: &str, key: &str) -> BTreeSet<String> {
    let key = format!("\"{key}\":\"");
    json.split(key.as_str()).skip(1).filter_map(|rest| digits_in(rest.split('"').next()?)).collect()
}

/// Returns the digits of a digest, however it is padded or capitalized.
fn digits_in(text: &str) -> Option<String> {
    let digits = text.split_once(DIGEST_PREFIX)?.1.get(..DIGEST_HEX_DIGITS)?;
    digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| digits.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_digest_is_found_at_any_depth_and_in_any_spelling() {
        let template = json!({"annotations": {FOLDER: format!("\t sha256:{} ", "A".repeat(64))}});
        let manifest = json!({FOLDER: "send", "spec": [template], "note": "b".repeat(64)});
        assert_eq!(values_of(&manifest.to_string(), FOLDER), ["a".repeat(64)].into());
    }
}
