//! Models in buckets, on web servers, on a hub and in a registry.

use std::path::Path;

use muster_agent_core::launch::value_of;
use muster_blobs::Digest;
use muster_buckets::LENT_VARIABLE;
use muster_model::{LaunchSpec, ModelLocation, ModelSource, without_query};
use muster_privileges::Confinement;
use serde_json::json;

use super::cached::{Entry, MIN_SHARED_BYTES};
use super::{Error, Located, Provider, digest};
use crate::child::TaskError;
use crate::settings::{
    DEFAULT_HUB, EMULATOR_VARIABLE, ENDPOINT_VARIABLE, MLFLOW_SERVER, MLFLOW_TOKEN, Settings,
};
use crate::store::Staging;
use crate::task::{Listing, Purpose, Remote, Task};

impl Provider<'_> {
    pub(super) fn fetch(
        &mut self,
        spec: &LaunchSpec,
        model: &ModelSource,
        is_for_transformers: bool,
    ) -> Result<Located, Error> {
        let ModelLocation::Remote { uri, secret, .. } = &model.location else {
            return self.locate(spec, model);
        };
        let remote = Remote {
            uri: uri.clone(),
            settings: Settings::collect(
                spec,
                &model.location,
                self.node.variables,
                &mut self.provided.notices,
            ),
            is_for_transformers,
            purpose: self.purpose,
            resolved: self.required_pin().and_then(|pin| pin.version.clone()),
        };

        self.through_cache(spec, model, |provider| {
            let revision = digest(json!([spec.job.namespace, model.revision, remote]));
            let fetched = match provider.required_pin() {
                Some(pin) => provider.fetch_listed(&remote, digest(json!([revision, pin.digest]))),
                None => provider.fetch_once(&remote, revision),
            };
            let fetched = fetched.map_err(|error| match error {
                // The job has read this source before, so the refusal may pass.
                TaskError::Permanent(reason) if provider.required_pin().is_some() => {
                    TaskError::Failed(reason)
                }
                other => other,
            });
            fetched.map_err(|source| remote_error(&remote, secret.as_deref(), source))
        })
    }

    /// Returns a temporary account that reaches the credentials which are lent to the job.
    fn fetching_account(&self) -> Option<Confinement> {
        let folder =
            value_of(self.node.variables, LENT_VARIABLE).map(Path::new).and_then(Path::parent);
        self.temporary_account(folder.into_iter().map(Path::to_owned).collect())
    }

    /// Fetches the model of a revision without a pin, unless this node has done so before.
    fn fetch_once(&mut self, remote: &Remote, revision: Digest) -> Result<Entry, TaskError> {
        let store = self.node.store;
        let entry = match store.lease_recorded(revision) {
            Some((lease, version)) => Entry { version, ..lease.into() },
            None => self.fetch_listed(remote, revision)?,
        };
        store.record(revision, entry.lease.key, entry.version.as_deref())?;
        Ok(entry)
    }

    /// Fetches what the source lists now. `request` stands in for the version of files that have
    /// none.
    fn fetch_listed(&mut self, remote: &Remote, request: Digest) -> Result<Entry, TaskError> {
        let store = self.node.store;
        let activity = format!("fetching {}", self.subject(&remote.uri));
        (self.node.progress)(activity.clone());

        let key_of = |listing: &Listing| {
            // A registry's files have no versions of their own.
            let unversioned = || match &listing.resolved {
                Some(resolved) => digest(json!([request, resolved])),
                None => request,
            };
            digest(json!([
                remote.uri,
                remote.settings.for_cache_key(),
                listing.version.unwrap_or_else(unversioned)
            ]))
        };
        let entry = |lease, listing: Listing| Entry {
            lease,
            follows_source: listing.version.is_some(),
            version: listing.resolved,
        };

        let child = self.child(self.fetching_account(), activity.clone());
        let mut listing: Listing = child.run(&Task::List(remote.clone()))?;
        let key = key_of(&listing);
        let staging = store.stage(key)?;
        if let Some(lease) = store.lease(key) {
            return Ok(entry(lease, listing));
        }

        if listing.bytes < MIN_SHARED_BYTES || !self.receive(&staging, key, &remote.uri) {
            let remote = Remote { resolved: listing.resolved, ..remote.clone() };
            let download = Download { remote, key, version: listing.version, activity };
            listing = self.download(&staging, download)?;
        }
        self.provided.has_grown = true;
        Ok(entry(store.commit(&staging, key_of(&listing))?, listing))
    }

    /// Downloads a model, continuing where the last attempt has failed.
    fn download(&self, staging: &Staging, download: Download) -> Result<Listing, TaskError> {
        let Download { remote, key, version, activity } = download;
        let store = self.node.store;
        let account = self.fetching_account();
        let result = self.write(store.resume(staging, key)?, account, activity, |child, to| {
            child.run(&Task::Download { remote, to, partial: version })
        });
        if version.is_some()
            && matches!(result, Err(TaskError::Failed(_) | TaskError::Permanent(_)))
        {
            let _ = store.keep_partial(staging, key);
        }
        result
    }
}

/// A model that has been listed, and is not in the cache.
struct Download {
    remote: Remote,
    key: Digest,
    /// See [`Listing::version`].
    version: Option<Digest>,
    activity: String,
}

fn remote_error(remote: &Remote, secret: Option<&str>, source: TaskError) -> Error {
    let settings = &remote.settings;
    let (scheme, rest) = remote.uri.split_once("://").unwrap_or_default();
    let (server, entry) = match scheme {
        "s3" => (settings.get(ENDPOINT_VARIABLE).unwrap_or("Amazon S3"), "AWS_SECRET_ACCESS_KEY"),
        "gs" => (
            settings.get(EMULATOR_VARIABLE).unwrap_or("Google Cloud Storage"),
            crate::settings::GOOGLE_KEY,
        ),
        "hf" => (settings.get("HF_ENDPOINT").unwrap_or(DEFAULT_HUB), "HF_TOKEN"),
        _ if remote.uri.starts_with("models:") => {
            let server = settings.get(MLFLOW_SERVER).unwrap_or("MLflow");
            // The address may begin with a user and a password.
            (server.rsplit('@').next().unwrap_or(server), MLFLOW_TOKEN)
        }
        _ => (rest.split('/').next().unwrap_or_default(), "headers"),
    };
    let credentials = match (secret, settings.has_credentials()) {
        _ if scheme == "s3" && settings.uses_identity() => "with the node's identity".to_owned(),
        (Some(secret), true) => format!("with the Secret {secret}"),
        (Some(secret), false) => format!("anonymously (the Secret {secret} gave no {entry})"),
        (None, true) => "with the credentials in the container's variables".to_owned(),
        (None, false) if remote.purpose == Purpose::Mount && matches!(scheme, "s3" | "hf") => {
            let first = if scheme == "s3" { "--secret AWS_ACCESS_KEY_ID " } else { "" };
            format!("anonymously (`{first}--secret {entry}` passes your credentials)")
        }
        (None, false) => format!("anonymously (no Secret with {entry} is named for it)"),
    };
    let uri = without_query(&remote.uri).to_owned();
    let server = server.to_owned();
    if remote.purpose == Purpose::Mount {
        Error::Download { uri, server, credentials, source }
    } else {
        Error::Remote { uri, server, credentials, source }
    }
}
