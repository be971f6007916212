//! Admission: validates a manifest and either expands it or reports all of its errors at once.

pub(crate) mod kubernetes;
#[cfg(test)]
mod tests;

use muster_model::annotations::{
    FOLDER, Folder, JobOptions, LAUNCHER, Scope, WORKSPACE, Workspace,
};
use muster_model::{FieldError, FieldPath, GangSpec, JobKey, JobName, ObjectMeta};
use serde_json::Value;
use thiserror::Error;

use crate::admission::{AdmitContext, Admitted};
use crate::jobs::kind::{Job, Kind};
use crate::jobs::{restart_arguments, step_chain, update};
use crate::metadata;
use crate::object::AdmittedObject;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::{Findings, Warning};
use crate::platform::Platform;
use crate::queues::scheduling::{self, group};
use crate::registry::Resource;
use crate::registry::scheduling::dependency_kind;
use crate::registry::unknown_kind::UnknownKind;
use crate::schema::{self, Field, Type, used};

/// An accepted manifest of any resource.
#[derive(Debug, Clone, PartialEq)]
pub enum Admission {
    /// A job, with its gang.
    Job(Box<Admitted>),
    /// An object that is not a job, or an update of a job that leaves its gang unchanged.
    Object(AdmittedObject),
}

/// Why a manifest was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Rejection {
    /// The kind is unknown.
    #[error(transparent)]
    Kind(#[from] UnknownKind),
    /// Some fields are invalid.
    #[error("{object} is invalid:{}", format_errors(errors))]
    Invalid {
        /// The object, as `Kind name`.
        object: String,
        /// Every invalid field.
        errors: Vec<FieldError>,
    },
    /// The update changes immutable fields.
    #[error(
        "{object} cannot be changed in these fields after its creation; delete it and create it \
         again:{}",
        format_errors(errors)
    )]
    Immutable {
        /// The object, as `Kind namespace/name`.
        object: String,
        /// The immutable fields that differ.
        errors: Vec<FieldError>,
    },
}

fn format_errors(errors: &[FieldError]) -> String {
    errors.iter().map(|error| format!("\n  {error}")).collect()
}

impl Resource {
    /// Validates a manifest of this resource.
    ///
    /// # Errors
    /// All field errors at once.
    pub fn admit(self, manifest: &Value, context: &AdmitContext) -> Result<Admission, Rejection> {
        check_is_object(manifest)?;
        Ok(match self.job() {
            Some(kind) => Admission::Job(Box::new(admit_job(
                self,
                kind,
                manifest,
                context,
                Platform::Muster,
            )?)),
            None => Admission::Object(admit_object(self, manifest, None, context)?),
        })
    }

    /// Validates a manifest that a user submits. Unlike [`Self::admit`], which also serves the jobs
    /// that stored objects create, this refuses values that cannot be used.
    ///
    /// # Errors
    /// All field errors at once.
    pub fn admit_submission(
        self,
        manifest: &Value,
        context: &AdmitContext,
    ) -> Result<Admission, Rejection> {
        let admission = self.admit(manifest, context)?;
        admission.refuse_unusable(&[])?;
        Ok(admission)
    }

    /// Validates an update of the `stored` manifest, whose status is `status`. Returns `None` if
    /// nothing changes.
    ///
    /// # Errors
    /// As for [`Self::admit`], plus every change of an immutable field.
    pub fn admit_change(
        self,
        stored: &Value,
        status: &Value,
        new: &Value,
        context: &AdmitContext,
    ) -> Result<Option<Admission>, Rejection> {
        let prepared = self.definition().prepare_change(stored, new);
        let new = prepared.as_ref().unwrap_or(new);
        // A job keeps its gang without an expansion if it can, so that it can be stopped, resumed
        // and labelled whatever has become of the objects that it refers to.
        let needs_no_gang = self.job().is_none_or(|kind| {
            update::has_same_spec(stored, new, kind)
                && new.annotation(FOLDER) == stored.annotation(FOLDER)
                && !scheduling::metadata_differs(stored, new)
        });
        let admission = if needs_no_gang {
            check_is_object(new)?;
            Admission::Object(admit_object(self, new, Some(stored), context)?)
        } else {
            self.admit(new, context)?
        };

        let new = admission.manifest();
        if new == stored {
            return Ok(None);
        }
        // An update may keep the unusable values that the object has, but not add any.
        if admission.warnings().iter().any(|warning| warning.as_error().is_some())
            && let Ok(earlier) = self.admit(stored, context)
        {
            admission.refuse_unusable(earlier.warnings())?;
        }

        let is_replaced =
            self.job().is_some_and(|kind| update::replaces_spec(stored, status, new, kind));
        if let Some(error) = crate::jobs::pytorch::check_scale(stored, new)
            && !is_replaced
        {
            return Err(Rejection::Invalid {
                object: metadata::describe(stored),
                errors: vec![error],
            });
        }

        let errors = match self.job() {
            Some(kind) => update::immutable(stored, status, new, kind),
            None => {
                let mut findings = Findings::default();
                let mut old = stored.clone();
                old["status"] = status.clone();
                self.definition().check_change(
                    &JsonCursor::root(&old),
                    &JsonCursor::root(new),
                    &mut findings,
                );
                findings.finish().err().unwrap_or_default()
            }
        };
        if errors.is_empty() {
            return Ok(Some(admission));
        }

        Err(Rejection::Immutable { object: metadata::describe(stored), errors })
    }

    /// Whether the manifest `new` asks a job that has ended to run again.
    pub fn resumes(self, stored: &Value, new: &Value) -> bool {
        self.job().is_some_and(|kind| update::resumes(stored, new, kind))
    }

    /// Whether an accepted manifest suspends its job.
    pub fn suspends(self, manifest: &Value) -> bool {
        let spec = JsonCursor::root(manifest).field("spec");
        self.job().is_some_and(|kind| kind.policies(&spec, &mut Findings::default()).run.suspend)
    }

    /// Whether a job keeps its gang when the accepted manifest `new` replaces `stored`.
    pub fn keeps_gang(self, stored: &Value, new: &Value) -> bool {
        self.job().is_none_or(|kind| update::keeps_gang(stored, new, kind))
    }
}

impl Admission {
    /// Returns the manifest as stored: with name and namespace, without status and
    /// server-managed fields.
    pub fn manifest(&self) -> &Value {
        match self {
            Self::Job(job) => &job.manifest,
            Self::Object(object) => &object.manifest,
        }
    }

    /// Returns the warnings for the manifest's author.
    pub fn warnings(&self) -> &[Warning] {
        match self {
            Self::Job(job) => &job.warnings,
            Self::Object(object) => &object.warnings,
        }
    }

    /// Refuses the values that cannot be used, except those in `tolerated`.
    fn refuse_unusable(&self, tolerated: &[Warning]) -> Result<(), Rejection> {
        let new = self.warnings().iter().filter(|warning| !tolerated.contains(warning));
        let errors: Vec<FieldError> = new.filter_map(Warning::as_error).collect();
        if errors.is_empty() {
            return Ok(());
        }
        Err(Rejection::Invalid { object: metadata::describe(self.manifest()), errors })
    }
}

/// Rejects a manifest that is not a JSON object.
fn check_is_object(manifest: &Value) -> Result<(), Rejection> {
    if manifest.is_object() {
        return Ok(());
    }
    let mut findings = Findings::default();
    findings.wrong_type(&FieldPath::root(), "an object", manifest);
    let errors = findings.finish().err().unwrap_or_default();
    Err(Rejection::Invalid { object: "the manifest".to_owned(), errors })
}

/// Validates an object and returns its stored form. For a job, only the metadata is validated.
/// `stored` is the manifest that an update replaces.
fn admit_object(
    resource: Resource,
    manifest: &Value,
    stored: Option<&Value>,
    context: &AdmitContext,
) -> Result<AdmittedObject, Rejection> {
    let info = resource.info();
    let definition = resource.definition();
    let mut findings = Findings::default();
    let root = JsonCursor::root(manifest);
    let metadata = metadata::read(&root.field("metadata"), definition, context, &mut findings);
    if resource.job().is_none() {
        let spec = definition.properties().spec.map(|spec| used("spec", Type::Object(spec)));
        let fields = spec.into_iter().chain(definition.properties().fields.iter().copied());
        schema::check_manifest(manifest, info.kind, &fields.collect::<Vec<Field>>(), &mut findings);
        definition.check_in(&root, context, admit_nested_job, &mut findings);
        definition.check_new_values(stored, manifest, &mut findings);
    }
    if let Some(stored) = stored
        && findings.errors() > 0
        && definition.tolerates_stored_errors(stored, manifest)
    {
        let mut earlier = Findings::default();
        definition.check_in(&JsonCursor::root(stored), context, admit_nested_job, &mut earlier);
        findings.tolerate(&earlier);
    }

    let object = format!("{} {}", info.kind, metadata.name).trim_end().to_owned();
    let warnings = findings.finish().map_err(|errors| Rejection::Invalid { object, errors })?;
    let mut manifest = metadata.manifest(info, manifest);
    definition.normalize(&mut manifest);
    Ok(AdmittedObject { manifest, warnings })
}

/// See [`crate::admission::AdmitJob`].
fn admit_nested_job(
    manifest: &Value,
    context: &AdmitContext,
) -> Option<Result<Admitted, Vec<FieldError>>> {
    let resource = Resource::of_manifest(manifest).ok()?;
    match admit_job(resource, resource.job()?, manifest, context, Platform::Muster) {
        Ok(job) => Some(Ok(job)),
        Err(Rejection::Invalid { errors, .. } | Rejection::Immutable { errors, .. }) => {
            Some(Err(errors))
        }
        Err(Rejection::Kind(_)) => None,
    }
}

/// Validates a job and expands it into a gang.
fn admit_job(
    resource: Resource,
    kind: &dyn Kind,
    manifest: &Value,
    context: &AdmitContext,
    platform: Platform,
) -> Result<Admitted, Rejection> {
    let mut findings = Findings::on(platform);
    let kind_info = kind.kind_info();
    let root = JsonCursor::root(manifest);
    let metadata =
        metadata::read(&root.field("metadata"), resource.definition(), context, &mut findings);

    schema::check_manifest(
        manifest,
        kind_info.kind,
        &[used("spec", Type::Object(kind.kind_info().spec))],
        &mut findings,
    );

    // The stored manifest stays as it was written. Only a well-formed one can be added to.
    let with_defaults = (!context.pod_defaults.is_empty() && findings.errors() == 0)
        .then(|| crate::pods::pod_default::apply(manifest, &context.pod_defaults, &mut findings));
    let root = with_defaults.as_ref().map_or(root, JsonCursor::root);
    let spec = root.field("spec");
    if !spec.is_set() {
        findings.required(spec.path(), "describe the job");
    }

    let name = JobName::new(&*metadata.name).ok();
    let policies = kind.policies(&spec, &mut findings);
    let job = Job {
        kind_info,
        name: name.as_ref().map_or("", |name| name.as_str()),
        namespace: metadata.namespace.as_ref().map_or("", |namespace| namespace.as_str()),
        metadata: root.field("metadata"),
        group: findings
            .on_muster_only(|findings| group::find(kind, &spec, &context.pod_groups, findings)),
        spec,
        policies: &policies,
        runtimes: &context.runtimes,
        pod_defaults: &context.pod_defaults,
        dependency_kind,
    };
    findings.on_muster_only(|findings| scheduling::check(&job.metadata, findings));

    let mut gang = kind.expand(&job, &mut findings);
    let mut workflow =
        if findings.errors() == 0 { kind.workflow(&job, &mut findings) } else { None };
    let options = JobOptions::of(manifest);
    if let Some(folder) = options.folder {
        let steps = workflow.iter_mut().flat_map(|workflow| &mut workflow.gangs);
        let gangs = gang.iter_mut().chain(steps.map(|step| &mut step.gang));
        findings
            .on_muster_only(|findings| annotate_folder(folder, options.workspace, gangs, findings));
    } else if options.workspace == Some(Workspace::Private) {
        findings.on_muster_only(|findings| note_missing_folder(WORKSPACE, findings));
    }

    if let Some(gang) = &gang {
        check_launcher(kind, gang, &mut findings);
        crate::jobs::anti_affinity::describe_effect(gang, &mut findings);
        findings.on_muster_only(|findings| restart_arguments::check(gang, findings));
        group::warn_about_differences(&job.group, gang, &mut findings);
    }

    if let Some(workflow) = &workflow
        && !findings.is_on_kubernetes()
    {
        gang = gang.and_then(|flat| step_chain::of_train_job(flat, workflow, &mut findings));
    }

    if let (Some(gang), Some(name)) = (&gang, &name) {
        check_replica_names(gang, name, &mut findings);
    }

    let runtime = context.runtimes.copy_for(&job.spec, job.namespace);
    let accepted = findings.finish().and_then(|warnings| {
        // If there are no errors, the name, namespace and gang are all present.
        let complete = (name, metadata.namespace.clone(), gang);
        match complete {
            (Some(name), Some(namespace), Some(gang)) => Ok((warnings, name, namespace, gang)),
            _ => Err(Vec::new()),
        }
    });

    let (warnings, name, namespace, gang) = accepted.map_err(|errors| Rejection::Invalid {
        object: format!("{} {}", kind_info.kind, metadata.name).trim_end().to_owned(),
        errors,
    })?;
    Ok(Admitted {
        key: JobKey { namespace, kind: kind_info.job_kind(), name },
        gang,
        workflow,
        runtime,
        warnings,
        submit_dir: options.submit_dir.map(str::to_owned),
        labels: metadata.labels.clone(),
        annotations: metadata.annotations.clone(),
        managed_by_other: policies.managed_by_other,
        manifest: metadata.manifest(resource.info(), manifest),
    })
}

/// Annotates all pods with the digest of the job's uploaded folder and the choice of a private
/// workspace, or warns if no folder was uploaded.
fn annotate_folder<'g>(
    folder: Folder<'_>,
    workspace: Option<Workspace>,
    gangs: impl Iterator<Item = &'g mut GangSpec>,
    findings: &mut Findings,
) {
    let Folder::Sent(digest) = folder else {
        return note_missing_folder(FOLDER, findings);
    };
    for role in gangs.flat_map(GangSpec::all_roles_mut) {
        role.pod.annotations.insert(FOLDER.to_owned(), digest.to_owned());
        if let Some(workspace @ Workspace::Private) = workspace {
            role.pod.annotations.insert(WORKSPACE.to_owned(), workspace.to_string());
        }
    }
}

fn note_missing_folder(annotation: &str, findings: &mut Findings) {
    let path = FieldPath::root().field("metadata").field("annotations").field(annotation);
    findings
        .note(&path, "no folder was sent: `muster apply` and `muster run` do that, kubectl cannot");
}

/// Warns about the launcher annotation on kinds that ignore it. Pod templates are read without
/// knowing their kind, so this cannot be checked there.
fn check_launcher(kind: &dyn Kind, gang: &GangSpec, findings: &mut Findings) {
    if !kind.kind_info().scopes.contains(&Scope::PyTorchJob)
        && gang.roles.iter().any(|role| role.pod.annotations.contains_key(LAUNCHER))
    {
        let warning = format!("the annotation {LAUNCHER} has an effect only in a PyTorchJob");
        findings.note(&FieldPath::root().field("spec"), warning);
    }
}

/// Replica names are host names, so the longest must be a DNS label, too. Upstream accepts the job
/// and fails later, when it creates the Service of that name.
fn check_replica_names(gang: &GangSpec, name: &JobName, findings: &mut Findings) {
    const MAX_LABEL_LEN: usize = 63;
    let longest = gang
        .all_roles()
        .map(|role| role.replica_name(name, role.replicas.saturating_sub(1)))
        .max_by_key(String::len);
    let Some(longest) = longest.filter(|longest| longest.len() > MAX_LABEL_LEN) else {
        return;
    };
    findings.invalid(
        &FieldPath::root().field("metadata").field("name"),
        name.as_str(),
        format!(
            "its replica {longest} has {} characters and may have {MAX_LABEL_LEN}; shorten the \
             name by {}",
            longest.len(),
            longest.len() - MAX_LABEL_LEN
        ),
    );
}
