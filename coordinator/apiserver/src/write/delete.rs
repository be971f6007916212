//! Deletes objects of any resource, with preconditions and a propagation policy.

use std::sync::Arc;

use muster_driver::DriverError;
use muster_kinds::{Resource, Source};
use muster_model::{
    MetaField, Millis, Namespace, ObjectMeta, Reason, RequestId, Uid, UnreadableManifest,
};
use muster_state::{
    Apply, Body, DeleteJob, DeleteObject, Index, Owned, PutObject, State, UpdateJob,
};
use serde_json::{Value, json};

use super::existing::{self, Existing, job_key};
use super::refusal::Refusal;
use super::request::{Change, Patch, Write, WriteError, WriteOptions};
use super::{MAX_ATTEMPTS, Writer, is_stale, simulate};
use crate::audit::{self, Effect};
use crate::objects::object_key;

/// The finalizer that keeps an object until its dependents are deleted.
const FOREGROUND_FINALIZER: &str = "foregroundDeletion";

/// A request to delete an object.
#[derive(Debug, Clone)]
pub struct Deletion {
    pub resource: Resource,
    /// Ignored for cluster-scoped resources.
    pub namespace: String,
    pub name: String,
    /// Precondition: the uid that the object must have.
    pub uid: Option<Uid>,
    /// Precondition: the object must not have changed after this index.
    pub unchanged_since: Option<Index>,
    pub propagation: Propagation,
    /// Overrides the termination grace period of a job's ranks.
    pub grace: Option<Millis>,
    /// Runs all checks without changing anything.
    pub dry_run: bool,
}

/// What happens to the dependents of a deleted object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// They are deleted after the owner.
    Background,
    /// They are deleted before the owner.
    Foreground,
    /// They are kept, and lose their owner reference.
    Orphan,
}

impl Writer {
    /// Deletes an object and returns its uid. Finalizers, or ranks that must stop first, can delay
    /// its removal.
    pub async fn delete(
        &self,
        request: Option<RequestId>,
        deletion: &Deletion,
    ) -> Result<Uid, WriteError> {
        let Deletion { resource, namespace, name, .. } = deletion;
        audit::attempted(*resource, namespace, name);
        let uid = self.commit_deletion(request, deletion).await?;
        if deletion.dry_run {
            audit::dry_run()
        } else {
            audit::applied(*resource, namespace, name, Effect::Deleted)
        }
        Ok(uid)
    }

    async fn commit_deletion(
        &self,
        request: Option<RequestId>,
        deletion: &Deletion,
    ) -> Result<Uid, WriteError> {
        let Deletion { resource, namespace, name, .. } = deletion;
        let state = self.driver.snapshot().await?;
        let old = existing::find(&state, &self.cluster, *resource, namespace, name);
        if old.is_none() && resource.source() == Source::Pods {
            return self.delete_index(request, &state, deletion).await;
        }
        let old = old.ok_or(Refusal::NotFound)?;
        if let Some(expected) = deletion.uid.as_ref().filter(|uid| **uid != old.uid) {
            let expected = expected.0.clone();
            let actual = old.uid.clone();
            return Err(Refusal::UidMismatch { expected, actual }.into());
        }

        let is_namespace = resource.source() == Source::Namespaces;
        if is_namespace && name == "default" {
            return Err(Refusal::Forbidden("this namespace may not be deleted".into()).into());
        }
        if old.version.is_none() && !is_namespace {
            return Err(Refusal::Shipped.into());
        }

        let body = delete_command(deletion, &old)?;
        if deletion.dry_run {
            if old.version.is_some() {
                simulate(&state, body)?;
            }
            return Ok(old.uid);
        }

        if old.version.is_none() {
            self.store_namespace(deletion, &old).await?;
        }
        match deletion.propagation {
            Propagation::Background => {}
            Propagation::Foreground => self.add_foreground_finalizer(deletion, &old).await?,
            Propagation::Orphan => self.orphan_dependents(state, &old.uid).await?,
        }

        match self.driver.submit(request, body).await {
            Ok(_) | Err(DriverError::Rejected(Reason::BeingDeleted { .. })) => Ok(old.uid),
            Err(DriverError::Rejected(
                Reason::JobNotFound { .. } | Reason::ObjectNotFound { .. },
            )) => Err(Refusal::NotFound.into()),
            Err(DriverError::Rejected(Reason::StalePlan { .. })) => {
                Err(Refusal::VersionMismatch.into())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Stores an implied namespace, so that it can be marked as being deleted.
    async fn store_namespace(&self, deletion: &Deletion, old: &Existing) -> Result<(), WriteError> {
        let name = &deletion.name;
        let manifest = json!({
            "apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name},
        });
        let put = PutObject {
            key: object_key(deletion.resource, "", name),
            based_on: None,
            uid: old.uid.clone(),
            held: true,
            quota: None,
            json: manifest.to_string(),
            owner: None,
        };
        match self.driver.submit(None, Body::PutObject(put)).await {
            Ok(_) | Err(DriverError::Rejected(Reason::ObjectExists { .. })) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Adds the finalizer that keeps an object until its dependents are deleted. An unreadable
    /// object cannot get it, so its dependents are deleted after it.
    async fn add_foreground_finalizer(
        &self,
        deletion: &Deletion,
        old: &Existing,
    ) -> Result<(), WriteError> {
        let mut finalizers = old.manifest.finalizers().to_vec();
        if old.is_deleting
            || old.is_unreadable()
            || finalizers.iter().any(|finalizer| finalizer == FOREGROUND_FINALIZER)
        {
            return Ok(());
        }

        finalizers.push(FOREGROUND_FINALIZER.into());
        let metadata = json!({"uid": old.uid.0, "finalizers": finalizers});
        let write = Write {
            resource: deletion.resource,
            namespace: Namespace::new(&*deletion.namespace)
                .unwrap_or_else(|_| Namespace::default_namespace()),
            name: deletion.name.clone(),
            change: Change::Patch(Patch::Merge(json!({"metadata": metadata}))),
        };

        let options = WriteOptions::new("garbage-collector".into());

        self.commit(None, &[write], &options).await.map(drop)
    }

    /// Removes `owner` from the owner references of its dependents, so that they survive it.
    async fn orphan_dependents(
        &self,
        mut state: Arc<State>,
        owner: &Uid,
    ) -> Result<(), WriteError> {
        for _ in 0..MAX_ATTEMPTS {
            let commands = orphan_commands(&state, owner).map_err(Refusal::from)?;
            if commands.is_empty() {
                return Ok(());
            }
            match self.driver.submit(None, Body::Apply(commands)).await {
                Ok(_) => return Ok(()),
                Err(DriverError::Rejected(reason)) if is_stale(&reason) => {}
                Err(error) => return Err(error.into()),
            }
            state = self.driver.snapshot().await?;
        }
        Err(WriteError::Contended)
    }
}

pub(super) fn delete_command(deletion: &Deletion, old: &Existing) -> Result<Body, Refusal> {
    let Deletion { resource, namespace, name, unchanged_since, .. } = deletion;
    let uid = Some(old.uid.clone());
    let unchanged_since = *unchanged_since;
    if resource.is_job() {
        let key = job_key(*resource, namespace, name).ok_or(Refusal::NotFound)?;
        return Ok(Body::DeleteJob(DeleteJob { key, uid, unchanged_since, grace: deletion.grace }));
    }
    // An implied namespace is stored just before its deletion, so it is newer than any version that
    // the client saw.
    let unchanged_since = if old.version.is_some() { unchanged_since } else { None };
    let key = object_key(*resource, namespace, name);
    // Nobody can remove a finalizer from an unreadable manifest. A namespace is held by its
    // contents instead, and its controller releases it.
    let released = old.is_unreadable() && resource.source() != Source::Namespaces;
    Ok(Body::DeleteObject(DeleteObject { key, uid, unchanged_since, released }))
}

/// Returns the commands that remove `owner` from its dependents, except from those that are already
/// being deleted.
pub(super) fn orphan_commands(
    state: &State,
    owner: &Uid,
) -> Result<Vec<Apply>, UnreadableManifest> {
    let tables = state.tables();
    let mut commands = Vec::new();
    for owned in state.owned(owner) {
        match owned {
            Owned::Job(id) => {
                if let Some(job) = state.job(id).filter(|job| job.deleting.is_none())
                    && let Some(based_on) = state.tables_of(id).jobs.version(&id)
                    && let Some(manifest) = without_owner(job.manifest()?, owner)
                {
                    commands.push(Apply::Update(Box::new(UpdateJob {
                        held: job.held,
                        ..UpdateJob::new(
                            job.key.clone(),
                            based_on,
                            manifest.to_string(),
                            job.gang.clone(),
                        )
                    })));
                }
            }
            Owned::Object(key) => {
                if let Some(object) = tables.objects.get(&key).filter(|it| it.deleting.is_none())
                    && let Some(manifest) = without_owner(object.manifest(&key)?, owner)
                {
                    commands.push(Apply::PutObject(Box::new(PutObject {
                        based_on: tables.objects.version(&key),
                        uid: object.uid.clone(),
                        held: object.held,
                        quota: object.quota.clone(),
                        json: manifest.to_string(),
                        key,
                        owner: None,
                    })));
                }
            }
        }
    }
    Ok(commands)
}

/// Removes `owner` from the owner references of a manifest. Returns `None` if it is not among them.
fn without_owner(mut manifest: Value, owner: &Uid) -> Option<Value> {
    let owners = manifest.meta_mut(MetaField::OwnerReferences).as_array_mut()?;
    let before = owners.len();
    owners.retain(|reference| reference["uid"] != owner.0.as_str());
    (owners.len() < before).then_some(manifest)
}
