//! Plans a manifest that is submitted while the job of its name is being deleted or replaced.
//!
//! Treating it as an update would report success for a job that is about to disappear.

use muster_kinds::{AdmitContext, Resource};
use muster_model::{GangPhase, JobId, MetaField, ObjectMeta};
use muster_state::{Apply, State};
use serde_json::Value;

use super::existing::Existing;
use super::plan::{Planned, Planner};
use super::refusal::Refusal;
use super::request::{Change, Patch, Write, WriteOptions};
use crate::objects::LAST_APPLIED_ANNOTATION;

impl Planner<'_> {
    /// Whether a job has stopped, and can stay as an earlier run.
    pub(super) fn is_replaceable(&self, id: JobId) -> bool {
        self.state.gang(id).is_some_and(|gang| gang.phase == GangPhase::Released)
            && self.state.job(id).is_some_and(|job| self.state.can_keep_run(job))
    }

    /// Creates a new job if `old` can give up its name. Otherwise only the removal of a finalizer
    /// is accepted.
    pub(super) fn resubmit(
        &self,
        write: &Write,
        manifest: &Value,
        old: &Existing,
        context: &AdmitContext,
    ) -> Result<Planned, Refusal> {
        let is_creation = matches!(write.change, Change::Create(_));
        // A uid makes an applied manifest a change of that very job.
        let wants_new_job = is_creation || manifest.meta(MetaField::Uid).is_null();
        let job = self.state.job_by_uid(&old.uid).and_then(|id| self.state.job(id));
        if wants_new_job && job.is_some_and(|job| self.state.can_yield_name(job)) {
            return self.create(write, manifest, context);
        }

        if !is_creation {
            let planned = self.update(write.resource, &write.change, old, context)?;
            if let Some(Apply::Update(update)) = &planned.command
                && serde_json::from_str::<Value>(&update.manifest)
                    .is_ok_and(|new| new.finalizers().len() < old.manifest.finalizers().len())
            {
                return Ok(planned);
            }
        }
        Err(Refusal::BeingDeleted { uid: old.uid.clone() })
    }
}

/// Returns the command that frees the name of the job to be replaced, if a new job takes that name.
pub(super) fn replacement(
    state: &State,
    options: &WriteOptions,
    commands: &[Apply],
) -> Option<Apply> {
    let old = state.job(state.job_by_uid(options.replaces.as_ref()?)?)?;
    let takes_name = |command: &Apply| matches!(command, Apply::Create(new) if new.key == old.key);
    (old.deleting.is_none() && commands.iter().any(takes_name)).then_some(Apply::KeepRun(old.id))
}

/// Returns the whole manifest of a write that would create its object if there were none.
pub(super) fn submitted_manifest(write: &Write) -> Option<Value> {
    match &write.change {
        Change::Create(manifest) => Some(manifest.clone()),
        Change::Apply { config, allow_create: true, .. } if config["spec"].is_object() => {
            Some(config.clone())
        }
        Change::Patch(Patch::Merge(patch) | Patch::Strategic(patch)) => {
            applied_by_kubectl(write, patch)
        }
        Change::Apply { .. } | Change::Patch(Patch::Json(_)) | Change::Replace(_) => None,
    }
}

/// Returns the manifest behind a patch of `kubectl apply`, which records it in an annotation.
fn applied_by_kubectl(write: &Write, patch: &Value) -> Option<Value> {
    // Other clients send the annotation back as part of the job that they have read.
    if !patch.meta(MetaField::Uid).is_null() {
        return None;
    }
    let text = patch.annotation(LAST_APPLIED_ANNOTATION)?;
    let mut manifest: Value = serde_json::from_str(text).ok()?;
    if Resource::of_manifest(&manifest).ok()? != write.resource {
        return None;
    }

    let metadata = manifest.get_mut("metadata")?.as_object_mut()?;
    // Access was checked for the namespace of the request.
    metadata.insert("namespace".into(), write.namespace.as_str().into());
    let annotations = metadata.entry("annotations").or_insert_with(|| serde_json::json!({}));
    annotations.as_object_mut()?.insert(LAST_APPLIED_ANNOTATION.into(), text.into());
    Some(manifest)
}
