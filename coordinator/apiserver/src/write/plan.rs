//! Turns a write into the command that performs it.

use std::collections::BTreeMap;

use muster_apimachinery::{apply_configuration, json_patch, merge_patch, strategic_patch};
use muster_controllers::has_default_queue;
use muster_kinds::{
    Admission, AdmitContext, Admitted, AdmittedObject, Rejection, Resource, Source, Warning,
    WarningKind,
};
use muster_model::annotations::{FOLDER, JobOptions, SUBMIT_DIR};
use muster_model::{
    FieldError, FieldPath, GpuVendor, MetaField, ObjectMeta, OwnerReference, Problem, ResourceName,
    Uid,
};
use muster_state::{Apply, State};
use serde_json::{Value, json};

use super::command::Accepted;
use super::existing::{self, Existing};
use super::managers::{Managers, take_managers};
use super::mounts;
use super::refusal::Refusal;
use super::request::{Change, Outcome, Patch, UnknownFields, Write, WriteOptions, WrittenObject};
use super::resubmission::submitted_manifest;
use super::virtual_environment;
use crate::nesting::{MAX_TEXT_DEPTH, depth};
use crate::objects::{index_of_version, job_selector, unreadable_reason};
use crate::pending::assigns_amd_gpus;
use crate::random::new_uid;

/// Maximum size of an object as JSON: the largest Secret in base64, plus metadata.
const MAX_OBJECT_BYTES: usize = 2 * 1024 * 1024;

/// The field manager of `kubectl apply`, which sends a patch.
const CLIENT_SIDE_APPLY: &str = "kubectl-client-side-apply";

/// The planned result of a write.
pub(super) struct Planned {
    pub(super) written: WrittenObject,
    /// `None` if nothing changes.
    pub(super) command: Option<Apply>,
}

/// Plans writes on a snapshot.
pub(super) struct Planner<'s> {
    pub(super) state: &'s State,
    pub(super) cluster: &'s str,
    pub(super) options: &'s WriteOptions,
}

impl Planner<'_> {
    pub(super) fn plan(&self, write: &Write, context: &AdmitContext) -> Result<Planned, Refusal> {
        let resource = write.resource;
        let (namespace, name) = write.namespace_and_name();
        let old = name
            .and_then(|name| existing::find(self.state, self.cluster, resource, namespace, name));
        if let Some(error) =
            old.as_ref().and_then(|old| muster_controllers::outline_error(&old.rendered))
        {
            return Err(Refusal::Unreadable(error.to_owned()));
        }
        if let Some(old) = old.as_ref().filter(|old| old.is_deleting && old.job.is_some())
            && let Some(manifest) = submitted_manifest(write)
        {
            return self.resubmit(write, &manifest, old, context);
        }

        // A stored object can override a built-in object of the same name.
        let is_builtin =
            |old: &Existing| old.version.is_none() && resource.source() == Source::Stored;
        match (&write.change, old) {
            (Change::Create(_), Some(old)) if old.is_deleting => {
                Err(Refusal::BeingDeleted { uid: old.uid })
            }
            (Change::Create(new), Some(old))
                if self.options.replaces.as_ref() == Some(&old.uid)
                    && self
                        .state
                        .job_by_uid(&old.uid)
                        .is_some_and(|id| self.is_replaceable(id)) =>
            {
                self.create(write, new, context)
            }
            (Change::Create(new), Some(old)) if !is_builtin(&old) || resource.keeps_shipped() => {
                // Clients replace a job that has stopped, so first check the one that would follow.
                let status = self.state.job_by_uid(&old.uid).and_then(|id| self.state.status(id));
                if status.is_some_and(|it| {
                    it.phase.is_final() || it.phase == muster_model::JobPhase::Suspended
                }) {
                    self.create(write, new, context)?;
                }
                Err(Refusal::Exists { uid: old.uid })
            }
            (_, Some(old)) if is_builtin(&old) && resource.keeps_shipped() => Err(Refusal::Shipped),
            (Change::Create(object), _) => self.create(write, object, context),
            (Change::Apply { config, .. }, Some(old)) if is_builtin(&old) => {
                self.create(write, config, context)
            }
            (Change::Apply { config, allow_create: true, .. }, None) => {
                self.create(write, config, context)
            }
            (Change::Replace(object) | Change::Apply { config: object, .. }, Some(old))
                if unreadable_reason(&old.rendered).is_some() && has_values(object) =>
            {
                self.replace_unreadable(write, object, &old, context)
            }
            (_, None) => Err(Refusal::NotFound),
            (change, Some(old)) => self.update(resource, change, &old, context),
        }
    }

    pub(super) fn create(
        &self,
        write: &Write,
        object: &Value,
        context: &AdmitContext,
    ) -> Result<Planned, Refusal> {
        let resource = write.resource;
        let mut new = object.clone();
        if !write.name.is_empty() {
            new.set_meta(MetaField::Name, write.name.as_str());
        }

        // The selector is added when a Job is rendered, so clients send it back with what they
        // read.
        let selector = job_selector(new.name());
        if new["spec"]["selector"] == selector {
            strip_rendered_fields(&mut new["spec"], &json!({"selector": selector}), None);
        }

        self.set_origin(resource, &mut new, None);
        let has_default_queue = has_default_queue(self.state, write.namespace_and_name().0);
        let cleared = resource.leave_start_to_queue(&mut new, None, has_default_queue);
        let managers = Managers::new(resource, &self.options.manager);
        managers.record_new(&mut new, matches!(write.change, Change::Apply { .. }));

        let managed = managers.take(&mut new);
        mounts::pin(self.state, resource, write.namespace_and_name().0, &mut new, None)?;
        let mut admission = resource.admit_submission(&new, context)?;
        self.check_owners(admission.manifest())?;
        let mut warnings = self.warnings(admission.warnings())?;
        warnings.extend(cleared);
        if let Admission::Job(job) = &mut admission {
            warnings.extend(mounts::locate(self.state, self.options.user.as_ref(), job, None)?);
            warnings.extend(self.gpu_warning(job, resource));
            warnings.extend(self.state.claim_warnings(&job.key.namespace, &job.gang));
        }

        let user = self.options.user.clone();
        warnings.extend(user.as_ref().and_then(super::owner::notebook_warning));
        let accepted = Accepted { resource, admission, managed, uid: new_uid(), warnings, user };
        planned(accepted, Outcome::Created, None)
    }

    /// Gives a Secret whose key is missing new values. Nothing of the old one can be compared.
    fn replace_unreadable(
        &self,
        write: &Write,
        object: &Value,
        old: &Existing,
        context: &AdmitContext,
    ) -> Result<Planned, Refusal> {
        check_preconditions(object, old)?;
        let mut planned = self.create(write, object, context)?;
        planned.written.outcome = Outcome::Configured;
        if let Some(Apply::PutObject(put)) = &mut planned.command {
            put.based_on = old.version;
        }
        Ok(planned)
    }

    pub(super) fn update(
        &self,
        resource: Resource,
        change: &Change,
        old: &Existing,
        context: &AdmitContext,
    ) -> Result<Planned, Refusal> {
        let managers = Managers::new(resource, &self.options.manager);
        let base = managers.with_managed_fields(&old.manifest, &old.managed);
        let mut new = match change {
            Change::Create(object) | Change::Replace(object) => object.clone(),
            Change::Apply { config, .. } => config.clone(),
            Change::Patch(patch) => apply_patch(&old.rendered, patch)?,
        };
        check_preconditions(&new, old)?;
        check_finalizers(&new, old)?;

        // Applying a manifest again does not suspend the job. `muster suspend` sends the job as it
        // was read, with its uid.
        let is_applied_again = match change {
            Change::Apply { config, .. } => config.meta(MetaField::Uid).is_null(),
            _ => self.options.manager == CLIENT_SIDE_APPLY,
        };
        let mut cleared = None;
        if is_applied_again && let Some(job) = &old.job {
            let has_default_queue = has_default_queue(self.state, job.key.namespace.as_str());
            cleared =
                resource.leave_start_to_queue(&mut new, Some(&old.manifest), has_default_queue);
        }

        if let Change::Apply { force, .. } = change {
            self.set_origin(resource, &mut new, Some(old));
            take_managers(&mut new);
            strip_rendered_fields(&mut new, &old.rendered, Some(&old.manifest));
            new = apply_configuration(&base, &new, &managers.manager(), *force)
                .map_err(Refusal::FieldConflicts)?;
        } else {
            strip_rendered_fields(&mut new, &old.rendered, Some(&old.manifest));
            managers.record_update(&base, &mut new);
        }

        // A patch or an apply configuration may omit these fields.
        for field in [MetaField::Name, MetaField::Namespace] {
            if let Some(value) = old.manifest.metadata().get(field.key()) {
                new.set_meta(field, value.clone());
            }
        }

        let managed = managers.take(&mut new);
        let namespace = old.manifest.namespace().unwrap_or_default();
        mounts::pin(self.state, resource, namespace, &mut new, Some(&old.manifest))?;
        let context = &with_own_runtime(context, old)?;
        let (mut admission, outcome) =
            match resource.admit_change(&old.manifest, &old.rendered["status"], &new, context)? {
                Some(admission) => (admission, Outcome::Configured),
                None if managed == old.managed => {
                    let outcome = Outcome::Unchanged;
                    let warnings = Vec::from_iter(cleared);
                    let written =
                        written(resource, &old.manifest, old.uid.clone(), outcome, warnings);
                    return Ok(Planned { written, command: None });
                }
                // Only the managed fields changed.
                None => {
                    let unchanged =
                        AdmittedObject { manifest: old.manifest.clone(), warnings: Vec::new() };
                    (Admission::Object(unchanged), Outcome::Unchanged)
                }
            };

        if admission.manifest().meta(MetaField::OwnerReferences)
            != old.manifest.meta(MetaField::OwnerReferences)
        {
            self.check_owners(admission.manifest())?;
        }

        super::indexes::check_parallelism(resource, old, &admission)?;
        let changes_job = matches!(admission, Admission::Job(_))
            || old.job.is_some() && admission.manifest()["spec"] != old.manifest["spec"];
        if old.is_deleting && changes_job {
            return Err(Refusal::BeingDeleted { uid: old.uid.clone() });
        }

        // An override needs its own uid. The built-in object reappears when the override is
        // deleted, and clients that wait for the deletion must be able to tell them apart.
        let is_builtin = old.version.is_none() && resource.source() == Source::Stored;
        let uid = if is_builtin { new_uid() } else { old.uid.clone() };
        let mut warnings = self.warnings(admission.warnings())?;
        warnings.extend(cleared);
        let user = self.options.user.clone();
        if let Admission::Job(job) = &mut admission
            && !resource.keeps_gang(&old.manifest, &job.manifest)
        {
            let earlier = old.job.as_ref().map(|job| &job.gang);
            warnings.extend(mounts::locate(self.state, user.as_ref(), job, earlier)?);
        }

        let changes_inputs = super::owner::changes_inputs(
            &old.manifest,
            admission.manifest(),
            &context.pod_defaults,
        );
        let accepted = Accepted { resource, admission, managed, uid, warnings, user };
        let mut planned = planned(accepted, outcome, Some(old))?;
        if let Some(Apply::PutObject(put)) = &mut planned.command
            && (changes_inputs || super::owner::resumes_for_former_owner(self.state, put))
        {
            put.owner.clone_from(&self.options.user);
        }
        Ok(planned)
    }

    /// Refuses an owner in another namespace, whose controller would count the object as its own.
    fn check_owners(&self, manifest: &Value) -> Result<(), Refusal> {
        let is_foreign = |owner: OwnerReference<'_>| {
            let uid = Uid(owner.uid.into());
            let job = self.state.job_by_uid(&uid).and_then(|id| self.state.job(id));
            let of_job = job.map(|job| job.key.namespace.to_string());
            let namespace =
                of_job.or_else(|| Some(self.state.object_by_uid(&uid)?.namespace.clone()));
            namespace.is_some_and(|namespace| {
                !namespace.is_empty() && manifest.namespace() != Some(&namespace)
            })
        };
        if !manifest.owners().any(is_foreign) {
            return Ok(());
        }
        let kind = manifest["kind"].as_str().unwrap_or_default();
        let object = format!("{kind} {}", manifest.name());
        let path = FieldPath::root().field("metadata").field("ownerReferences");
        let advice = "an owner must be in the same namespace; remove the reference".to_owned();
        let errors = vec![FieldError::new(path, Problem::Forbidden, advice)];
        Err(Rejection::Invalid { object, errors }.into())
    }

    /// Formats the warnings about a manifest, and applies the requested policy for unknown fields.
    fn warnings(&self, found: &[Warning]) -> Result<Vec<String>, Refusal> {
        let is_unknown = |warning: &&Warning| match &warning.kind {
            WarningKind::UnknownField { suggestion } => {
                self.options.unknown_fields != UnknownFields::RefuseTypos || suggestion.is_some()
            }
            _ => false,
        };
        let texts =
            |warnings: Vec<&Warning>| warnings.iter().map(ToString::to_string).collect::<Vec<_>>();
        let (unknown, known): (Vec<&Warning>, Vec<&Warning>) = found.iter().partition(is_unknown);
        match self.options.unknown_fields {
            UnknownFields::Refuse | UnknownFields::RefuseTypos if !unknown.is_empty() => {
                Err(Refusal::UnknownFields(texts(unknown)))
            }
            UnknownFields::Ignore => Ok(texts(known)),
            _ => Ok(texts(found.iter().collect())),
        }
    }

    /// Warns if a job requests GPUs that agents count but do not assign.
    ///
    /// Also warns if a training job requests no GPU although some are free, because a script that
    /// finds none usually falls back to the CPU silently. An explicit 0, or `muster run --gpus 0`,
    /// suppresses the warning.
    fn gpu_warning(&self, job: &Admitted, resource: Resource) -> Option<String> {
        let request = job.gang.request();
        let mut names = request.iter().map(|(name, _)| name);
        let is_other_gpu = |name: &&ResourceName| {
            !name.is_gpu() && (name.0.ends_with("/gpu") || name.0.starts_with("gpu."))
        };
        if let Some(name) = names.find(is_other_gpu) {
            return Some(format!(
                "only NVIDIA and AMD GPUs are supported: {name} is counted, but no device is \
                 assigned to a replica, and environments get the CPU build of torch"
            ));
        }

        let amd = GpuVendor::Amd.resource();
        if request.get(&amd) > 0 {
            let (_, node) = self
                .state
                .tables()
                .nodes
                .iter()
                .find(|(_, node)| node.capacity.get(&amd) > 0 && !assigns_amd_gpus(node))?;
            return Some(format!(
                "node {} counts {amd}, but assigns no such device to a replica, so the job may \
                 train on the CPU; run `muster doctor` there",
                node.name
            ));
        }

        let is_training_job = resource.info().group.ends_with("kubeflow.org");
        if !is_training_job
            || job.gang.roles.iter().any(|role| role.uses_gpus())
            || JobOptions::of(&job.manifest).run.is_some()
        {
            return None;
        }

        let gpu = [ResourceName::nvidia_gpu(), amd].into_iter().find(|gpu| {
            self.state.tables().nodes.iter().any(|(id, node)| {
                let is_assigned = gpu.is_nvidia_device() || assigns_amd_gpus(node);
                is_assigned && node.capacity.get(gpu) > self.state.reserved(*id).get(gpu)
            })
        })?;
        if job.manifest["spec"].to_string().contains(&gpu.to_string()) {
            return None;
        }
        Some(format!(
            "no replica requests a GPU, and so none sees one; to train on GPUs, set \
             resources.limits[\"{gpu}\"]"
        ))
    }

    /// Annotates a job with the directory it was submitted from, unless the manifest already does.
    /// A job that is applied again from elsewhere keeps its original values.
    fn set_origin(&self, resource: Resource, new: &mut Value, old: Option<&Existing>) {
        if !resource.starts_jobs() {
            return;
        }

        let manifest = old.map(|old| &old.manifest);
        virtual_environment::annotate(new, manifest, &self.options.virtual_environment);
        let before =
            |name: &str| old.map(|old| old.manifest.meta(MetaField::Annotations)[name].clone());
        let options = self.options;
        if !options.folder.is_empty() {
            new.set_annotation(FOLDER, options.folder.as_str());
        }
        if options.submit_dir.is_empty() {
            return;
        }

        if new.annotation(FOLDER).is_none()
            && let Some(before @ Value::String(_)) = before(FOLDER)
        {
            new.set_annotation(FOLDER, before);
        }

        if new.annotation(SUBMIT_DIR).is_some() {
            return;
        }
        match before(SUBMIT_DIR) {
            Some(Value::Null) => {}
            Some(before) => new.set_annotation(SUBMIT_DIR, before),
            None => new.set_annotation(SUBMIT_DIR, options.submit_dir.as_str()),
        }
    }
}

/// Returns the context for an update, in which a TrainJob finds the runtime that it was created
/// with.
fn with_own_runtime(context: &AdmitContext, old: &Existing) -> Result<AdmitContext, Refusal> {
    let mut context = context.clone();
    if let Some(json) = old.job.as_ref().and_then(|job| job.runtime.as_deref()) {
        let runtime: Value =
            serde_json::from_str(json).map_err(|error| Refusal::Unreadable(error.to_string()))?;
        context.runtimes = context.runtimes.and([&runtime], &context.namespace);
    }
    Ok(context)
}

fn has_values(secret: &Value) -> bool {
    let is_filled = |field: &&str| secret[*field].as_object().is_some_and(|map| !map.is_empty());
    ["data", "stringData"].iter().any(is_filled)
}

/// Plans storing an accepted object, replacing `old` if there is one.
fn planned(
    accepted: Accepted,
    outcome: Outcome,
    old: Option<&Existing>,
) -> Result<Planned, Refusal> {
    let Accepted { resource, admission, uid, warnings, .. } = &accepted;
    let manifest = admission.manifest();
    let mut written = written(*resource, manifest, uid.clone(), outcome, warnings.clone());
    for warning in admission.warnings() {
        written.warning_fields.insert(warning.to_string(), warning.path.to_string());
    }

    // Patches can nest values more deeply than any request, and than the stored text can be parsed.
    if depth(manifest).max(depth(&accepted.managed) + 2) > MAX_TEXT_DEPTH {
        return Err(nested_too_deeply());
    }

    let command = accepted.command(old);
    match &command {
        Apply::PutObject(put) if put.json.len() > MAX_OBJECT_BYTES => {
            Err(Refusal::TooLarge { limit: MAX_OBJECT_BYTES })
        }
        _ => Ok(Planned { written, command: Some(command) }),
    }
}

/// Describes a written object for the response.
fn written(
    resource: Resource,
    manifest: &Value,
    uid: Uid,
    outcome: Outcome,
    warnings: Vec<String>,
) -> WrittenObject {
    let namespace = manifest.namespace().unwrap_or_default().to_owned();
    let name = manifest.name().to_owned();
    let warning_fields = BTreeMap::new();
    WrittenObject { resource, namespace, name, uid, outcome, warnings, warning_fields }
}

fn apply_patch(rendered: &Value, patch: &Patch) -> Result<Value, Refusal> {
    Ok(match patch {
        Patch::Merge(patch) => {
            let mut new = rendered.clone();
            merge_patch(&mut new, patch);
            new
        }
        Patch::Json(patch) => json_patch(rendered, patch)?,
        Patch::Strategic(patch) => strategic_patch(rendered, patch)?,
    })
}

/// Rejects a change that is based on a different object or an outdated version, as Kubernetes does.
/// Status updates do not make a version outdated; only writes to the object do.
fn check_preconditions(new: &Value, old: &Existing) -> Result<(), Refusal> {
    let given = |field| new.meta(field).as_str().filter(|text| !text.is_empty());
    for (field, new, actual) in [
        ("kind", &new["kind"], &old.manifest["kind"]),
        ("name", new.meta(MetaField::Name), old.manifest.meta(MetaField::Name)),
        ("namespace", new.meta(MetaField::Namespace), old.manifest.meta(MetaField::Namespace)),
    ] {
        let text =
            |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        if let (Some(to), Some(actual)) = (text(new), text(actual))
            && to != actual
        {
            return Err(Refusal::Renamed { field, to });
        }
    }
    if let Some(expected) = given(MetaField::Uid).filter(|uid| *uid != old.uid.0) {
        return Err(Refusal::UidMismatch {
            expected: expected.to_owned(),
            actual: old.uid.clone(),
        });
    }
    let seen = given(MetaField::ResourceVersion).map(index_of_version);
    match (seen, old.version) {
        (Some(seen), Some(version)) if seen < version => Err(Refusal::Modified),
        _ => Ok(()),
    }
}

/// Rejects new finalizers on an object that is being deleted.
fn check_finalizers(new: &Value, old: &Existing) -> Result<(), Refusal> {
    let before = old.manifest.finalizers();
    if !old.is_deleting || new.finalizers().iter().all(|finalizer| before.contains(finalizer)) {
        return Ok(());
    }
    let path = FieldPath::root().field("metadata").field("finalizers");
    let advice = "no new finalizers can be added if the object is being deleted";
    let errors = vec![FieldError::new(path, Problem::Forbidden, advice)];
    let object = old.manifest.name().to_owned();
    Err(Rejection::Invalid { object, errors }.into())
}

/// Removes the fields that only rendering added, so that writing back a read object does not
/// store defaults.
fn strip_rendered_fields(new: &mut Value, rendered: &Value, stored: Option<&Value>) {
    let (new, rendered) = match (new, rendered) {
        (Value::Object(new), Value::Object(rendered)) => (new, rendered),
        (Value::Array(new), Value::Array(rendered)) => {
            for (index, (new, rendered)) in new.iter_mut().zip(rendered).enumerate() {
                strip_rendered_fields(new, rendered, stored.and_then(|stored| stored.get(index)));
            }
            return;
        }
        _ => return,
    };
    new.retain(|name, value| {
        let Some(rendered) = rendered.get(name) else { return true };
        let stored = stored.and_then(|stored| stored.get(name));
        let is_only_rendered = stored.is_none() && value == rendered;
        if !is_only_rendered {
            strip_rendered_fields(value, rendered, stored);
        }
        !is_only_rendered
    });
}

fn nested_too_deeply() -> Refusal {
    let advice =
        format!("values must not be nested more than {} levels deep", muster_kinds::MAX_DEPTH);
    let errors = vec![FieldError::new(FieldPath::root(), Problem::Forbidden, advice)];
    Rejection::Invalid { object: "the manifest".to_owned(), errors }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_only_shown_is_not_written_back_and_what_was_changed_is() {
        let stored = json!({"a": 1, "policy": {"x": 1}, "list": [{"x": 1}]});
        let rendered = json!({"a": 1, "default": 5, "other": 6, "policy": {"x": 1, "y": 2}, "labels": {"l": 1}, "list": [{"x": 1, "y": 2}]});
        let mut new = json!({
            "a": 2, "default": 5, "other": 7, "policy": {"x": 1, "y": 2, "z": 3}, "labels": {"l": 1, "m": 2},
            "list": [{"x": 3, "y": 2}, {"y": 2}],
        });
        strip_rendered_fields(&mut new, &rendered, Some(&stored));
        let expected = json!({"a": 2, "other": 7, "policy": {"x": 1, "z": 3}, "labels": {"m": 2},
            "list": [{"x": 3}, {"y": 2}]});
        assert_eq!(new, expected);
    }
}
