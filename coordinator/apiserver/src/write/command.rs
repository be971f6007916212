//! Builds the command that stores an accepted manifest.

use muster_controllers::{creation, is_held, quota_of};
use muster_kinds::{Admission, AdmittedObject, Resource, Source};
use muster_model::{GangSpec, MetaField, ObjectMeta, SchedulingPolicy, Uid, UserName};
use muster_state::{Apply, CreateJob, PutObject, UpdateJob};
use serde_json::Value;

use super::existing::Existing;
use super::indexes::only_throttles;
use super::owner;
use crate::objects::object_key;

/// An object that passed admission and is ready to be stored.
pub(super) struct Accepted {
    pub(super) resource: Resource,
    pub(super) admission: Admission,
    /// `metadata.managedFields`. See [`super::managers`] for the meaning of null.
    pub(super) managed: Value,
    pub(super) uid: Uid,
    pub(super) warnings: Vec<String>,
    /// See [`super::WriteOptions::user`].
    pub(super) user: Option<UserName>,
}

impl Accepted {
    /// Builds the command that stores the object, replacing `old` if there is one.
    pub(super) fn command(self, old: Option<&Existing>) -> Apply {
        let Self { resource, admission, managed, uid, warnings, user } = self;
        let managed_text = if managed.is_null() { String::new() } else { managed.to_string() };
        let before = old.and_then(|old| Some((old, old.job.as_ref()?)));
        match (admission, before) {
            (Admission::Job(job), None) => {
                let create = creation(*job, uid, managed_text, warnings);
                Apply::Create(Box::new(CreateJob { owner: user, ..create }))
            }
            (admission, Some((old, job))) => {
                let mut update = UpdateJob {
                    key: job.key.clone(),
                    based_on: old.version.unwrap_or_default(),
                    held: is_held(admission.manifest()),
                    manifest: admission.manifest().to_string(),
                    managed: Some(managed_text),
                    spec_changed: old.manifest["spec"] != admission.manifest()["spec"],
                    reopens: resource.resumes(&old.manifest, admission.manifest()),
                    gang: match admission {
                        // Keep the existing gang, because its sources, such as the runtime, may
                        // have changed since.
                        Admission::Job(new)
                            if resource.keeps_gang(&old.manifest, &new.manifest) =>
                        {
                            // A job stored without its sizes becomes elastic when it is scaled.
                            let is_elastic =
                                job.gang.elastic.is_some() || new.gang.size() != job.gang.size();
                            let elastic = if is_elastic { new.gang.elastic } else { None };
                            let array = job.gang.scheduling.array;
                            let mut run_policy = new.gang.run_policy;
                            if job.gang.steps.is_some() || new.gang.steps.is_some() {
                                // These depend on the step, and no update may change them.
                                run_policy.backoff_limit = job.gang.run_policy.backoff_limit;
                                run_policy.active_deadline = job.gang.run_policy.active_deadline;
                            }
                            GangSpec {
                                scheduling: SchedulingPolicy { array, ..new.gang.scheduling },
                                run_policy,
                                elastic,
                                ..job.gang.clone()
                            }
                        }
                        Admission::Job(new)
                            if only_throttles(resource, old, &new.manifest, &new.gang) =>
                        {
                            let array = job.gang.scheduling.array;
                            GangSpec {
                                scheduling: SchedulingPolicy { array, ..new.gang.scheduling },
                                run_policy: new.gang.run_policy,
                                parallelism: new.gang.parallelism,
                                ..job.gang.clone()
                            }
                        }
                        Admission::Job(new) => new.gang,
                        Admission::Object(new) => {
                            let mut gang = job.gang.clone();
                            if old.manifest["spec"] != new.manifest["spec"] {
                                gang.run_policy.suspend = resource.suspends(&new.manifest);
                            }
                            gang
                        }
                    },
                    owner: None,
                };
                if user.is_some() && owner::changes_programs(&job.gang, &update.gang) {
                    update.owner = user;
                }
                Apply::Update(Box::new(update))
            }
            (Admission::Object(AdmittedObject { mut manifest, .. }), None) => {
                let key =
                    object_key(resource, manifest.namespace().unwrap_or_default(), manifest.name());
                // The contents of a namespace delay its deletion, as a finalizer does.
                let held = is_held(&manifest) || resource.source() == Source::Namespaces;
                let quota = quota_of(resource, &manifest);
                if !managed.is_null() {
                    manifest.set_meta(MetaField::ManagedFields, managed);
                }

                let based_on = old.and_then(|old| old.version);
                let stored = old.filter(|old| old.version.is_some());
                let changes_work =
                    stored.is_none_or(|old| owner::changes_work(&old.manifest, &manifest));
                let owner = if changes_work { user } else { None };

                let json = manifest.to_string();
                Apply::PutObject(Box::new(PutObject {
                    key,
                    based_on,
                    uid,
                    json,
                    held,
                    quota,
                    owner,
                }))
            }
        }
    }
}
