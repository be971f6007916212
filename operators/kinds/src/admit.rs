//! Admission: a manifest is accepted with everything it means, or rejected with everything that is
//! wrong with it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use muster_model::annotations::{FOLDER, Folder, JobOptions, LAUNCHER, Scope};
use muster_model::{FieldError, FieldPath, GangSpec, JobKey, JobName, Namespace};
use serde_json::Value;
use thiserror::Error;

use crate::findings::{Findings, Warning};
use crate::kind::{Job, Kind};
use crate::metadata;
use crate::node::Node;
use crate::object::{self, AdmittedObject};
use crate::register::Resource;
use crate::schema::{self, Type, used};
use crate::trainjob::Runtimes;
use crate::unknown_kind::UnknownKind;
use crate::update;

/// What admission needs to know besides the manifest.
#[derive(Debug, Clone)]
pub struct AdmitContext {
    /// The namespace of a job whose manifest names none.
    pub namespace: Namespace,
    /// What is appended to `generateName`: five random lower-case letters or digits.
    pub name_suffix: String,
    /// What a TrainJob may refer to.
    pub runtimes: Runtimes,
    /// What services answer for, each after its field of an experiment: `algorithm/NAME`, `earlyStopping/NAME`.
    pub services: BTreeSet<String>,
}

/// An accepted manifest of a job.
#[derive(Debug, Clone, PartialEq)]
pub struct Admitted {
    /// The job's kind, namespace and name.
    pub key: JobKey,
    /// The manifest as it is stored: with name and namespace, without status and without what only
    /// a server writes. Defaults are not filled in.
    pub manifest: Value,
    /// What it means.
    pub gang: GangSpec,
    /// What its author should know.
    pub warnings: Vec<Warning>,
    /// The job's labels.
    pub labels: BTreeMap<String, String>,
    /// The job's annotations.
    pub annotations: BTreeMap<String, String>,
    /// The directory that the manifest was submitted from.
    pub submit_dir: Option<String>,
    /// Whether another controller manages the job: it is stored and never acted on.
    pub managed_by_other: bool,
}

/// An accepted manifest of any resource.
#[derive(Debug, Clone, PartialEq)]
pub enum Admission {
    /// Of a job, with what it means.
    Job(Box<Admitted>),
    /// Of something that runs nothing by itself, or of a job that means the same as before.
    Object(AdmittedObject),
}

/// Why a manifest was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Rejection {
    /// It is of no known kind.
    #[error(transparent)]
    Kind(#[from] UnknownKind),
    /// Its fields are wrong.
    #[error("{object} is invalid:{}", list(errors))]
    Invalid {
        /// What it is about, as `Kind name`.
        object: String,
        /// All problems.
        errors: Vec<FieldError>,
    },
    /// It would change what cannot change.
    #[error(
        "{object} cannot be changed in these fields after its creation; delete it and create it again:{}",
        list(errors)
    )]
    Immutable {
        /// What it is about, as `Kind namespace/name`.
        object: String,
        /// The fields.
        errors: Vec<FieldError>,
    },
}

fn list(errors: &[FieldError]) -> String {
    errors.iter().map(|error| format!("\n  {error}")).collect()
}

impl Resource {
    /// Checks a manifest of this resource.
    ///
    /// # Errors
    /// Every problem of its fields at once.
    pub fn admit(self, manifest: &Value, context: &AdmitContext) -> Result<Admission, Rejection> {
        check_is_object(manifest)?;
        Ok(match self.job() {
            Some(kind) => Admission::Job(Box::new(admit_job(self, kind, manifest, context)?)),
            None => Admission::Object(object::admit(self, manifest, context)?),
        })
    }

    /// Checks a manifest that is to take the place of a stored one, which has this status. `None`: it is the same.
    ///
    /// # Errors
    /// As [`Self::admit`]; and every field that would change and cannot.
    pub fn admit_change(
        self,
        stored: &Value,
        status: &Value,
        new: &Value,
        context: &AdmitContext,
    ) -> Result<Option<Admission>, Rejection> {
        // What a job refers to may be gone by now; its labels and finalizers can change all the same.
        let keeps = |part: &str| new.pointer(part) == stored.pointer(part);
        let admission = if self.job().is_some()
            && keeps("/spec")
            && keeps("/metadata/annotations/muster.dev~1folder")
        {
            Admission::Object(object::admit(self, new, context)?)
        } else {
            self.admit(new, context)?
        };
        let new = admission.manifest();
        if new == stored {
            return Ok(None);
        }
        if let Some(error) = crate::pytorch::check_scale(stored, new) {
            return Err(Rejection::Invalid {
                object: metadata::describe(stored),
                errors: vec![error],
            });
        }
        let errors = match self.job() {
            Some(kind) => update::immutable(stored, new, kind),
            None => {
                let (mut to, mut old) = (Findings::default(), stored.clone());
                old["status"] = status.clone();
                self.definition().check_change(&Node::root(&old), &Node::root(new), &mut to);
                to.finish().err().unwrap_or_default()
            }
        };
        if errors.is_empty() {
            return Ok(Some(admission));
        }
        Err(Rejection::Immutable { object: metadata::describe(stored), errors })
    }

    /// Whether a job keeps its gang when an accepted manifest takes the place of the stored one.
    #[must_use]
    pub fn keeps_gang(self, stored: &Value, new: &Value) -> bool {
        self.job().is_none_or(|kind| update::keeps_gang(stored, new, kind))
    }
}

impl Admission {
    /// As it is stored: with name and namespace, without status and without what only a server writes.
    #[must_use]
    pub fn manifest(&self) -> &Value {
        match self {
            Self::Job(job) => &job.manifest,
            Self::Object(object) => &object.manifest,
        }
    }

    /// What its author should know.
    #[must_use]
    pub fn warnings(&self) -> &[Warning] {
        match self {
            Self::Job(job) => &job.warnings,
            Self::Object(object) => &object.warnings,
        }
    }
}

/// Refuses what has no fields at all.
fn check_is_object(manifest: &Value) -> Result<(), Rejection> {
    if manifest.is_object() {
        return Ok(());
    }
    let mut to = Findings::default();
    to.wrong_type(&FieldPath::root(), "an object", manifest);
    let errors = to.finish().err().unwrap_or_default();
    Err(Rejection::Invalid { object: "the manifest".to_owned(), errors })
}

/// Reads and checks a job of a kind.
fn admit_job(
    resource: Resource,
    kind: &dyn Kind,
    manifest: &Value,
    context: &AdmitContext,
) -> Result<Admitted, Rejection> {
    let mut to = Findings::default();
    let facts = kind.facts();
    let root = Node::root(manifest);
    let metadata = metadata::read(&root.field("metadata"), resource.definition(), context, &mut to);
    schema::check_manifest(
        manifest,
        facts.kind,
        &[used("spec", Type::Object(kind.spec()))],
        &mut to,
    );
    let spec = root.field("spec");
    if !spec.is_set() {
        to.required(spec.path(), "describe the job");
    }
    let name = JobName::new(&*metadata.name).ok();
    let policies = kind.policies(&spec, &mut to);
    let job = Job {
        name: name.as_ref().map_or("", |name| name.as_str()),
        namespace: metadata.namespace.as_ref().map_or("", |namespace| namespace.as_str()),
        metadata: root.field("metadata"),
        spec,
        policies: &policies,
        runtimes: &context.runtimes,
    };
    let mut gang = kind.expand(&job, &mut to);
    let options = JobOptions::of(manifest);
    if let Some(folder) = options.folder {
        sent(folder, gang.as_mut(), &mut to);
    }
    if let Some(gang) = &gang {
        check_launcher(kind, gang, &mut to);
    }
    if let (Some(gang), Some(name)) = (&gang, &name) {
        check_replica_names(gang, name, &mut to);
    }
    let accepted = to.finish().and_then(|warnings| {
        // Without errors there are a name, a namespace and a gang.
        let complete = (name, metadata.namespace.clone(), gang);
        match complete {
            (Some(name), Some(namespace), Some(gang)) => Ok((warnings, name, namespace, gang)),
            _ => Err(Vec::new()),
        }
    });
    let (warnings, name, namespace, gang) = accepted.map_err(|errors| Rejection::Invalid {
        object: format!("{} {}", facts.kind, metadata.name).trim_end().to_owned(),
        errors,
    })?;
    Ok(Admitted {
        key: JobKey { namespace, kind: facts.job_kind(), name },
        gang,
        warnings,
        submit_dir: options.submit_dir.map(str::to_owned),
        labels: metadata.labels.clone(),
        annotations: metadata.annotations.clone(),
        managed_by_other: policies.managed_by_other,
        manifest: metadata.manifest(resource.info(), manifest),
    })
}

/// Notes the folder that was sent for a job in all of its pods.
fn sent(folder: Folder<'_>, gang: Option<&mut GangSpec>, to: &mut Findings) {
    let Folder::Sent(digest) = folder else {
        let path = FieldPath::root().field("metadata").field("annotations").field(FOLDER);
        return to.note(
            &path,
            "no folder was sent: `muster apply` and `muster run` do that, kubectl cannot",
        );
    };
    for role in gang.into_iter().flat_map(|gang| &mut gang.roles) {
        role.pod.annotations.insert(FOLDER.to_owned(), digest.to_owned());
    }
}

/// Pod templates are read without regard to their kind, and only one kind has a choice of launchers.
fn check_launcher(kind: &dyn Kind, gang: &GangSpec, to: &mut Findings) {
    if !kind.scopes().contains(&Scope::PyTorchJob)
        && gang.roles.iter().any(|role| role.pod.annotations.contains_key(LAUNCHER))
    {
        let warning = format!("the annotation {LAUNCHER} has an effect only in a PyTorchJob");
        to.note(&FieldPath::root().field("spec"), warning);
    }
}

/// Replica names are host names, so the longest must be a DNS label, too. Upstream accepts the job
/// and fails later, when it creates the Service of that name.
fn check_replica_names(gang: &GangSpec, name: &JobName, to: &mut Findings) {
    const LONGEST: usize = 63;
    let longest = gang
        .roles
        .iter()
        .map(|role| role.replica_name(name, role.replicas.saturating_sub(1)))
        .max_by_key(String::len);
    let Some(longest) = longest.filter(|longest| longest.len() > LONGEST) else {
        return;
    };
    to.invalid(
        &FieldPath::root().field("metadata").field("name"),
        name.as_str(),
        format!(
            "its replica {longest} has {} characters and may have {LONGEST}; shorten the name by {}",
            longest.len(),
            longest.len() - LONGEST
        ),
    );
}
