//! Models that replicas read from the node's cache, whatever their source.

use std::io;

use muster_blobs::Digest;
use muster_disk::Cache as _;
use muster_model::{LaunchSpec, ModelPin, ModelSource, without_query};
use serde_json::json;

use super::{Error, Located, Provider, digest};
use crate::child::TaskError;
use crate::content::{Content, Extent};
use crate::peers;
use crate::store::{CacheLock, Staging};
use crate::task::Task;

/// A smaller model comes faster from its source than by way of another node.
pub(super) const MIN_SHARED_BYTES: u64 = 16 << 20;

/// A model in the cache.
pub(super) struct Entry {
    pub(super) lease: CacheLock,
    /// See [`ModelPin::version`].
    pub(super) version: Option<String>,
    /// Whether its key changes with the source's files. Otherwise it would hide that they have
    /// been restored.
    pub(super) follows_source: bool,
}

impl From<CacheLock> for Entry {
    fn from(lease: CacheLock) -> Self {
        Self { lease, version: None, follows_source: false }
    }
}

impl Provider<'_> {
    /// Takes the pinned content from the cache, from the source with `load`, or from another node.
    /// Without a pin, it takes what `load` returns.
    pub(super) fn through_cache(
        &mut self,
        spec: &LaunchSpec,
        model: &ModelSource,
        load: impl FnOnce(&mut Self) -> Result<Entry, Error>,
    ) -> Result<Located, Error> {
        let Some(pin) = self.required_pin().cloned() else {
            let entry = load(self)?;
            return self.accept(spec, model, entry);
        };

        let id = pinned_id(spec, model, &pin);
        if let Some((lease, _)) = self.node.store.lease_recorded(id) {
            return self.accept(spec, model, lease.into());
        }

        let asks_peer_first = pin.bytes >= MIN_SHARED_BYTES;
        if asks_peer_first && let Some(located) = self.take_from_peer(spec, model, id) {
            return Ok(located);
        }
        match load(self).and_then(|entry| self.accept(spec, model, entry)) {
            Err(error) if !asks_peer_first => self.take_from_peer(spec, model, id).ok_or(error),
            result => result,
        }
    }

    fn take_from_peer(
        &mut self,
        spec: &LaunchSpec,
        model: &ModelSource,
        id: Digest,
    ) -> Option<Located> {
        let store = self.node.store;
        let staging = store.stage(id).ok()?;
        let lease = match store.lease(id) {
            Some(lease) => lease,
            None if self.receive(&staging, id, &model.uri) => store.commit(&staging, id).ok()?,
            None => return None,
        };
        self.provided.has_grown = true;
        self.accept(spec, model, lease.into()).ok()
    }

    /// Fills a staging folder with what the other node has under a key or an id. Returns whether
    /// all of it has arrived.
    pub(super) fn receive(&self, staging: &Staging, key: Digest, uri: &str) -> bool {
        let Some(peer) = self.node.peer.as_deref() else { return false };
        let Ok(folder) = staging.empty_folder() else { return false };
        let activity = format!("fetching {} from another node", self.subject(uri));
        let received =
            self.write(folder, self.temporary_account(Vec::new()), activity, |child, to| {
                child.run_with_input::<()>(&Task::Receive { to }, |input, is_abandoned| {
                    muster_service::block_on(peers::receive(peer, key, input, is_abandoned)).ok()?
                })
            });
        received.is_ok()
    }

    /// Keeps a cached model for the replica, unless the revision has pinned other content.
    fn accept(
        &mut self,
        spec: &LaunchSpec,
        model: &ModelSource,
        entry: Entry,
    ) -> Result<Located, Error> {
        let store = self.node.store;
        let key = entry.lease.key;
        let uri = without_query(&model.uri);
        let unusable = |source| Error::Unusable { uri: uri.to_owned(), source };

        if self.is_pinning {
            let content = self.content_of(&entry.lease, uri).map_err(unusable)?;
            let pin = match self.check_pin(model, content, entry.version) {
                Err(error) if !entry.follows_source => {
                    drop(entry.lease);
                    let _ = store.evict(&[key.digits()]);
                    return Err(error);
                }
                checked => checked?,
            };
            let recorded = store.record(pinned_id(spec, model, &pin), key, None);
            recorded.map_err(|error| unusable(error.into()))?;
            self.pins.push(pin);
        }

        for warning in entry.lease.warnings().map_err(|error| unusable(error.into()))? {
            self.provided.notices.push(format!("{uri}: {warning}"));
        }
        self.hold(entry.lease).map_err(|error| unusable(error.into()))
    }

    /// Keeps an entry in the cache while the replica exists, and lets the replica reach it.
    pub(super) fn hold(&mut self, lease: CacheLock) -> io::Result<Located> {
        self.node.store.register(lease.key, self.node.replica)?;
        let path = lease.files.clone();
        self.provided.paths.push(path.clone());
        self.provided.leases.push(lease);
        let rights = self.rights_with(Some(path.clone()));
        Ok(Located { path, is_file: false, is_cached: true, rights })
    }

    fn content_of(&self, lease: &CacheLock, uri: &str) -> Result<Content, TaskError> {
        let file = self.node.store.content_of_entry(lease.key);
        if let Some(content) = file.read() {
            return Ok(content);
        }

        // Other namespaces rely on the result, so it does not come from the job's account.
        let account = self.temporary_account(vec![lease.files.clone()]);
        let child = self.child(account, format!("checking {}", self.subject(uri)));
        let content = child.run(&Task::Digest(Extent::whole(&lease.files)))?;
        file.write(content)?;
        Ok(content)
    }
}

/// The id under which nodes record the pinned content of a revision, and ask each other for it. It
/// is free of credentials, because the revision has already shown that it may read the content.
fn pinned_id(spec: &LaunchSpec, model: &ModelSource, pin: &ModelPin) -> Digest {
    digest(json!([spec.job.namespace, model.revision, pin.digest]))
}
