//! Commands with only the fields that they require.

use std::collections::BTreeMap;

use muster_model::{GangSpec, JobKey, NodeName, ObjectKey, Resources, Uid};

use super::{CreateJob, DeleteJob, DeleteObject, PutObject, RegisterNode, UpdateJob};
use crate::table::Index;

impl CreateJob {
    /// Creates a job that has no owner and no finalizer.
    pub fn new(key: JobKey, uid: Uid, manifest: String, gang: GangSpec) -> Self {
        Self {
            key,
            uid,
            manifest,
            managed: String::new(),
            runtime: None,
            gang,
            submit_dir: None,
            external: false,
            held: false,
            warnings: Vec::new(),
            owner: None,
        }
    }
}

impl UpdateJob {
    /// Changes only the metadata of a job that has no finalizer afterwards.
    pub fn new(key: JobKey, based_on: Index, manifest: String, gang: GangSpec) -> Self {
        Self {
            key,
            based_on,
            manifest,
            managed: None,
            gang,
            spec_changed: false,
            reopens: false,
            owner: None,
            held: false,
        }
    }
}

impl DeleteJob {
    /// Deletes a job without preconditions.
    pub fn new(key: JobKey) -> Self {
        Self { key, uid: None, unchanged_since: None, grace: None }
    }
}

impl PutObject {
    /// Creates an object that has no owner and no finalizer.
    pub fn new(key: ObjectKey, uid: Uid, json: String) -> Self {
        Self { key, based_on: None, uid, json, held: false, quota: None, owner: None }
    }
}

impl DeleteObject {
    /// Deletes an object without preconditions, once its finalizers allow it.
    pub fn new(key: ObjectKey) -> Self {
        Self { key, uid: None, unchanged_since: None, released: false }
    }
}

impl RegisterNode {
    /// Registers a node of whose agent nothing is known.
    pub fn new(name: NodeName, address: String, capacity: Resources) -> Self {
        Self {
            name,
            address,
            capacity,
            labels: BTreeMap::new(),
            version: String::new(),
            agent: String::new(),
            cut_off: None,
            peer_address: String::new(),
            watch_address: None,
            members: Vec::new(),
        }
    }
}
