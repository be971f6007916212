//! Deletions: of anything, with the same preconditions, and with or without what the object owns.

use std::sync::Arc;

use muster_driver::DriverError;
use muster_kinds::{Resource, Source};
use muster_model::{Millis, Namespace, Reason, RequestId, Uid};
use muster_state::{
    Apply, Body, DeleteJob, DeleteObject, Index, Owned, PutObject, State, UpdateJob,
};
use serde_json::{Value, json};

use super::existing::{self, Existing, job_key};
use super::refusal::Refusal;
use super::request::{Change, Patch, UnknownFields, Write, WriteError, WriteOptions};
use super::{ATTEMPTS, Writer, is_stale, try_out};
use crate::objects::object_key;

/// The finalizer of an object that goes after what it owns.
const FOREGROUND: &str = "foregroundDeletion";

/// What is to go.
#[derive(Debug, Clone)]
pub struct Deletion {
    /// Its resource.
    pub resource: Resource,
    /// Its namespace; not looked at for what belongs to the whole cluster.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The uid that it must have, if the caller cares.
    pub uid: Option<Uid>,
    /// The index after which it must not have changed, if the caller cares.
    pub unchanged_since: Option<Index>,
    /// What becomes of what it owns.
    pub propagation: Propagation,
    /// How long the ranks of a job have to end, if not as long as they say.
    pub grace: Option<Millis>,
    /// Whether everything is checked and nothing changed.
    pub dry_run: bool,
}

/// What becomes of what a deleted object owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// It goes afterwards.
    Background,
    /// It goes first.
    Foreground,
    /// It stays, without its owner.
    Orphan,
}

impl Writer {
    /// Deletes an object. What holds it, such as a finalizer or ranks that have to stop, keeps it for a while. Answers its uid.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn delete(
        &self,
        request: Option<RequestId>,
        deletion: &Deletion,
    ) -> Result<Uid, WriteError> {
        let Deletion { resource, namespace, name, .. } = deletion;
        let state = self.driver.snapshot().await?;
        let old = existing::find(&state, &self.cluster, *resource, namespace, name);
        let old = old.ok_or(Refusal::NotFound)?;
        if let Some(wanted) = deletion.uid.as_ref().filter(|uid| **uid != old.uid) {
            let (wanted, is) = (wanted.0.clone(), old.uid.clone());
            return Err(Refusal::OtherUid { wanted, is }.into());
        }
        let is_namespace = resource.source() == Source::Namespaces;
        if is_namespace && name == "default" {
            return Err(Refusal::Forbidden("this namespace may not be deleted".into()).into());
        }
        if old.version.is_none() && !is_namespace {
            return Err(Refusal::Shipped.into());
        }
        let body = body(deletion, &old)?;
        if deletion.dry_run {
            if old.version.is_some() {
                try_out(&state, body)?;
            }
            return Ok(old.uid);
        }
        if old.version.is_none() {
            self.store_namespace(deletion, &old).await?;
        }
        match deletion.propagation {
            Propagation::Background => {}
            Propagation::Foreground => self.hold(deletion, &old).await?,
            Propagation::Orphan => self.release(state, &old.uid).await?,
        }
        match self.driver.submit(request, body).await {
            Ok(_) | Err(DriverError::Rejected(Reason::BeingDeleted { .. })) => Ok(old.uid),
            Err(DriverError::Rejected(
                Reason::JobNotFound { .. } | Reason::ObjectNotFound { .. },
            )) => Err(Refusal::NotFound.into()),
            Err(DriverError::Rejected(Reason::StalePlan { .. })) => {
                Err(Refusal::OtherVersion.into())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// A namespace that came into being by use is stored, so that it can be said of it that it goes.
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
        };
        match self.driver.submit(None, Body::PutObject(put)).await {
            Ok(_) | Err(DriverError::Rejected(Reason::ObjectExists { .. })) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Lets an object stay until everything that it owns is gone.
    async fn hold(&self, deletion: &Deletion, old: &Existing) -> Result<(), WriteError> {
        let finalizers = old.manifest["metadata"]["finalizers"].as_array();
        let mut finalizers = finalizers.cloned().unwrap_or_default();
        if old.is_deleting || finalizers.iter().any(|one| one == FOREGROUND) {
            return Ok(());
        }
        finalizers.push(FOREGROUND.into());
        let metadata = json!({"uid": old.uid.0, "finalizers": finalizers});
        let write = Write {
            resource: deletion.resource,
            namespace: Namespace::new(&*deletion.namespace)
                .unwrap_or_else(|_| Namespace::default_namespace()),
            name: deletion.name.clone(),
            change: Change::Patch(Patch::Merge(json!({"metadata": metadata}))),
        };
        let options = WriteOptions {
            manager: "garbage-collector".into(),
            dry_run: false,
            unknown_fields: UnknownFields::Ignore,
            submit_dir: String::new(),
            virtual_environment: String::new(),
            folder: String::new(),
        };
        self.write(None, &[write], &options).await.map(drop)
    }

    /// Takes an owner's name off what it owns, so that this stays.
    async fn release(&self, mut state: Arc<State>, owner: &Uid) -> Result<(), WriteError> {
        for _ in 0..ATTEMPTS {
            let released = released(&state, owner);
            if released.is_empty() {
                return Ok(());
            }
            match self.driver.submit(None, Body::Apply(released)).await {
                Ok(_) => return Ok(()),
                Err(DriverError::Rejected(reason)) if is_stale(&reason) => {}
                Err(error) => return Err(error.into()),
            }
            state = self.driver.snapshot().await?;
        }
        Err(WriteError::Contended)
    }
}

fn body(deletion: &Deletion, old: &Existing) -> Result<Body, Refusal> {
    let Deletion { resource, namespace, name, unchanged_since, .. } = deletion;
    let (uid, unchanged_since) = (Some(old.uid.clone()), *unchanged_since);
    if resource.is_job() {
        let key = job_key(*resource, namespace, name).ok_or(Refusal::NotFound)?;
        return Ok(Body::DeleteJob(DeleteJob { key, uid, unchanged_since, grace: deletion.grace }));
    }
    // A namespace that is only now stored is newer than whatever was seen of it.
    let unchanged_since = unchanged_since.filter(|_| old.version.is_some());
    let key = object_key(*resource, namespace, name);
    Ok(Body::DeleteObject(DeleteObject { key, uid, unchanged_since, released: false }))
}

/// What an object owns, without it among the owners. What is on its way out goes on.
pub(super) fn released(state: &State, owner: &Uid) -> Vec<Apply> {
    let tables = state.tables();
    let release = |owned: Owned| match owned {
        Owned::Job(id) => {
            let job = state.job(id).filter(|job| job.deleting.is_none())?;
            Some(Apply::Update(Box::new(UpdateJob {
                key: job.key.clone(),
                based_on: tables.jobs.version(&id)?,
                manifest: without_owner(&job.manifest, owner)?.to_string(),
                managed: None,
                gang: job.gang.clone(),
                spec_changed: false,
                held: job.held,
            })))
        }
        Owned::Object(key) => {
            let object = tables.objects.get(&key).filter(|object| object.deleting.is_none())?;
            Some(Apply::Keep(Box::new(PutObject {
                based_on: tables.objects.version(&key),
                uid: object.uid.clone(),
                held: object.held,
                quota: object.quota.clone(),
                json: without_owner(&object.json, owner)?.to_string(),
                key,
            })))
        }
    };
    state.owned(owner).filter_map(release).collect()
}

/// A manifest without one of its owners; `None` when it has no such owner.
fn without_owner(manifest: &str, owner: &Uid) -> Option<Value> {
    let mut manifest: Value = serde_json::from_str(manifest).ok()?;
    let owners = manifest["metadata"]["ownerReferences"].as_array_mut()?;
    let before = owners.len();
    owners.retain(|one| one["uid"] != owner.0.as_str());
    (owners.len() < before).then_some(manifest)
}
