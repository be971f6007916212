//! The controller of Kubeflow's profiles. It creates a team's namespace with its roles, service
//! accounts, quota and queue, and restores what is deleted. The profile owns them, so they are
//! collected with it.

mod parts;

use muster_kinds::queues::ChangeError;
use muster_kinds::{Condition, ConditionStatus, ProfileCondition, ProfileStatus, Resource, Source};
use muster_model::{
    MetaField, Millis, Namespace, ObjectKey, ObjectMeta, Severity, UnreadableManifest,
};
use muster_state::{Notice, Owned, PutObject, PutOwned, Step};
use serde_json::{Value, json};

use self::parts::{Managed, Part};
use crate::admission::{AdmissionError, admit_in};
use crate::controller::{Controller, Outcome, Reconciled, View, object_key};
use crate::jobs::is_held;
use crate::quotas::quota_of;

pub use self::parts::team_gpus;

/// How often a profile looks again at an object that is in its way.
const RETRY_INTERVAL: Millis = Millis(1_000);

/// The controller of profiles.
#[derive(Debug)]
pub struct Profiles;

/// Why a part of a team cannot be created.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0} is being deleted")]
    Deleting(ObjectKey),
    #[error("{0} exists and does not belong to this profile; delete it, and it is replaced")]
    Foreign(ObjectKey),
    #[error(
        "{0} cannot follow the profile's number of GPUs; use `muster team update`, because {1}"
    )]
    Queue(ObjectKey, ChangeError),
    #[error(transparent)]
    Invalid(#[from] AdmissionError),
    #[error(transparent)]
    Unreadable(#[from] UnreadableManifest),
}

impl Controller for Profiles {
    fn resource(&self) -> &'static str {
        "profiles.kubeflow.org"
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let spec = view.object.spec::<Option<Value>>(view.key)?;
        let namespace = Namespace::new(view.key.name.as_str()).ok();
        let (Some(namespace), Some(spec)) = (namespace, spec) else {
            return Ok(Outcome::finished());
        };
        if view.object.deleting.is_some() {
            return Ok(Outcome::finished());
        }

        let parts = parts::of_team(&namespace, &spec, is_older_than_profile(view, &namespace));
        let mut step = Step::default();
        let mut errors = Vec::new();
        for part in &parts {
            match put(view, &namespace, part) {
                Ok(object) => {
                    step.put.extend(object.map(|object| PutOwned { object, status: None }))
                }
                Err(error) => errors.push(error),
            }
            // Nothing can be created in a namespace that is being deleted, and the namespace comes
            // first.
            if matches!(&errors[..], [Error::Deleting(key)] if key.resource == "namespaces") {
                break;
            }
        }

        step.delete = obsolete(view, &parts);
        if !step.put.is_empty() {
            let name = |put: &PutOwned| {
                let ObjectKey { resource, name, .. } = &put.object.key;
                format!("{}/{name}", resource.split('.').next().unwrap_or_default())
            };
            let names: Vec<String> = step.put.iter().map(name).collect();
            let message = format!("wrote {}", names.join(", "));
            step.events.push(Notice {
                severity: Severity::Normal,
                reason: "Synced".into(),
                message,
            });
        }

        step.status = Some(json!(status(view, &errors)).to_string());
        let wake = (!errors.is_empty()).then(|| view.now.plus(RETRY_INTERVAL));
        Ok(Outcome { step, wake, ..Outcome::default() })
    }
}

/// Whether the namespace was in use before the profile was created. It then outlives the profile.
fn is_older_than_profile(view: &View<'_>, namespace: &Namespace) -> bool {
    let created = |item| match item {
        Owned::Job(id) => view.state.job(id).map(|job| job.created),
        Owned::Object(key) => view.state.tables().objects.get(&key).map(|object| object.created),
    };
    let key = object_key("namespaces", "", namespace.to_string());
    // A stored namespace is never rewritten, so its contents need no scan.
    view.state.tables().objects.get(&key).is_some()
        || *namespace == Namespace::default_namespace()
        || view.state.in_namespace(namespace).filter_map(created).any(|at| at < view.object.created)
}

/// Returns the write that creates a part or restores its managed field, if one is needed.
fn put(view: &View<'_>, namespace: &Namespace, part: &Part) -> Result<Option<PutObject>, Error> {
    let mut manifest = part.manifest.clone();
    if part.is_owned {
        let owners = view.owner_references("kubeflow.org/v1", "Profile");
        manifest.set_meta(MetaField::OwnerReferences, owners);
    }

    let resource = Resource::of_manifest(&manifest).map_err(AdmissionError::from)?;
    let mut manifest = admit_in(view, namespace, &manifest)?.manifest().clone();
    let info = resource.info();
    let key = ObjectKey {
        resource: info.qualified(),
        namespace: if info.namespaced { namespace.to_string() } else { String::new() },
        name: part.name().to_owned(),
    };

    let objects = &view.state.tables().objects;
    if let Some(old) = objects.get(&key) {
        if old.deleting.is_some() {
            return Err(Error::Deleting(key));
        }
        if part.managed == Managed::Nothing {
            return Ok(None);
        }
        if !view.state.owners_of(&Owned::Object(key.clone())).contains(&view.object.uid) {
            return Err(Error::Foreign(key));
        }

        let stored: Value = old.manifest(&key)?;
        let mut restored = stored.clone();
        if let Err(error) = part.managed.restore(&mut restored, &manifest) {
            return Err(Error::Queue(key, error));
        }
        if restored == stored {
            return Ok(None);
        }
        manifest = restored;
    }

    Ok(Some(PutObject {
        based_on: objects.version(&key),
        uid: view.new_uid(&key),
        json: manifest.to_string(),
        held: is_held(&manifest) || resource.source() == Source::Namespaces,
        quota: quota_of(resource, &manifest),
        owner: None,
        key,
    }))
}

/// Returns the quota and queues that the profile has made, and no longer asks for.
fn obsolete(view: &View<'_>, parts: &[Part]) -> Vec<Owned> {
    let is_obsolete = |key: &&ObjectKey| {
        let Some(kind) = Resource::stored_as(&key.resource).map(|found| found.info().kind) else {
            return false;
        };
        parts::is_optional(&view.key.name, kind, &key.name)
            && !parts.iter().any(|part| part.manifest["kind"] == kind && part.name() == key.name)
    };
    let owned = view.owned.into_iter().flat_map(|owned| owned.objects()).filter(is_obsolete);
    let owned = owned.map(|key| Owned::Object(key.clone()));
    owned.filter(|item| !crate::namespaces::is_deleting(view.state, item)).collect()
}

fn status(view: &View<'_>, errors: &[Error]) -> ProfileStatus {
    let kind =
        if errors.is_empty() { ProfileCondition::Successful } else { ProfileCondition::Failed };
    let message = crate::admission::join(errors);
    let condition = Condition { message, ..Condition::new(kind, ConditionStatus::True) };
    ProfileStatus { conditions: vec![condition], observed_generation: view.object.generation }
}
