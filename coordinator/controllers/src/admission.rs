//! Admission of the manifests that controllers create, by the same rules as a user's.

use std::collections::BTreeSet;

use muster_kinds::{Admission, AdmitContext, Admitted, Rejection, Resource, UnknownKind};
use muster_model::annotations::FOLDER;
use muster_model::{NameError, Namespace};
use serde_json::Value;

use crate::controller::View;
use crate::folder_owners::{DIGEST_PREFIX, digests_in, namespaces_with, values_of};
use crate::jobs::{has_default_queue, known_pod_defaults, known_pod_groups, known_runtimes};

/// Why a manifest that a controller built is not admitted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    #[error(transparent)]
    UnknownKind(#[from] UnknownKind),
    #[error(transparent)]
    InvalidNamespace(#[from] NameError),
    #[error("{}", on_one_line(.0))]
    Rejected(#[from] Rejection),
    #[error("{kind} is not a kind of job")]
    NotAJob { kind: String },
    #[error(
        "the folder {DIGEST_PREFIX}{digits} belongs to no object of this namespace; put it into \
         the experiment's own annotation {FOLDER}"
    )]
    ForeignFolder { digits: String },
    #[error(transparent)]
    Mount(#[from] crate::MountRefusal),
    #[error(transparent)]
    Unreadable(#[from] muster_kinds::UnreadableStatus),
}

/// Formats a rejection for the message of a status.
fn on_one_line(rejection: &Rejection) -> String {
    match rejection {
        Rejection::Invalid { errors, .. } => join(errors),
        other => other.to_string(),
    }
}

/// Joins several errors into one message.
pub(crate) fn join(errors: &[impl ToString]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Validates a manifest, and applies its defaults, in the namespace of the reconciled object.
pub(crate) fn admit(view: &View<'_>, manifest: &Value) -> Result<Admission, AdmissionError> {
    admit_in(view, &Namespace::new(&*view.key.namespace)?, manifest)
}

/// Like [`admit`], for the job of a trial. The folders that its experiment names were checked when
/// that was written, unlike one from a ConfigMap, a suggestion service or several parameters.
pub(crate) fn admit_trial(view: &View<'_>, manifest: &Value) -> Result<Admission, AdmissionError> {
    for digits in &values_of(&manifest.to_string(), FOLDER) - &digests_in(&view.object.json) {
        if !namespaces_with(view.state, &digits).contains(&view.key.namespace) {
            return Err(AdmissionError::ForeignFolder { digits });
        }
    }
    admit(view, manifest)
}

/// Like [`admit`], in another namespace.
pub(crate) fn admit_in(
    view: &View<'_>,
    namespace: &Namespace,
    manifest: &Value,
) -> Result<Admission, AdmissionError> {
    let resource = Resource::of_manifest(manifest)?;
    let context = AdmitContext {
        namespace: namespace.clone(),
        name_suffix: String::new(),
        runtimes: known_runtimes(view.state),
        serving_runtimes: Default::default(),
        pod_groups: known_pod_groups(view.state, &view.key.namespace),
        pod_defaults: known_pod_defaults(view.state, namespace.as_str()),
        services: BTreeSet::new(),
    };
    Ok(resource.admit(manifest, &context)?)
}

/// Like [`admit`], for a manifest that must be a job.
pub(crate) fn admit_job(view: &View<'_>, manifest: &Value) -> Result<Admitted, AdmissionError> {
    let mut manifest = manifest.clone();
    let has_default_queue = has_default_queue(view.state, &view.key.namespace);
    Resource::of_manifest(&manifest)?.leave_start_to_queue(&mut manifest, None, has_default_queue);
    match admit(view, &manifest)? {
        Admission::Job(mut job) => {
            crate::data_sets::locate_all(view.state, &view.key.namespace, &mut job.gang)?;
            Ok(*job)
        }
        Admission::Object(_) => Err(AdmissionError::NotAJob {
            kind: manifest["kind"].as_str().unwrap_or_default().into(),
        }),
    }
}
