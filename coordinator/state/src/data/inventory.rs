//! Compares what a node has on its disk with the records.
//!
//! The leader does this outside the thread that drives Raft, with the state from before it asked
//! the node. Each update names the record that it replaces, and is dropped if that has changed.

use std::collections::BTreeMap;

use muster_model::data::DataKind;
use muster_model::{NodeId, UserName};

use super::{DataKey, DataPhase, DataRecord, DataRole, Place, claim_object};
use crate::state::State;

/// Between explicit requests, a size is recorded again once it has changed by a tenth, and by at
/// least this many bytes.
const MIN_SIZE_CHANGE: u64 = 1 << 20;

/// What a node has on its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inventory {
    pub node: NodeId,
    /// See [`super::NodeStorage::volume`].
    pub volume: String,
    /// Whether `items` includes what is in the node's `--claims-dir`.
    pub lists_claims: bool,
    pub items: Vec<FoundData>,
    /// Whether to record even small changes of sizes.
    pub is_exact: bool,
}

/// An item of an [`Inventory`]. The fields are those of [`DataKey`] and [`DataRecord`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundData {
    pub kind: DataKind,
    pub namespace: String,
    pub name: String,
    pub owner: Option<UserName>,
    pub bytes: Option<u64>,
}

/// A change of a record, which applies only if the record is still `before`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataUpdate {
    pub key: DataKey,
    pub before: Option<DataRecord>,
    pub after: Option<DataRecord>,
}

/// The records of a state, grouped once for the inventories of all nodes.
#[derive(Debug)]
pub struct RecordsByPlace<'s> {
    state: &'s State,
    places: BTreeMap<Place, Vec<(&'s DataKey, &'s DataRecord)>>,
}

impl<'s> RecordsByPlace<'s> {
    pub fn of(state: &'s State) -> Self {
        let mut places: BTreeMap<Place, Vec<_>> = BTreeMap::new();
        for (key, record) in state.tables().data.iter() {
            places.entry(key.place).or_default().push((key, record));
        }
        Self { state, places }
    }

    pub fn at(&self, place: Place) -> &[(&'s DataKey, &'s DataRecord)] {
        self.places.get(&place).map_or(&[], Vec::as_slice)
    }

    /// Returns the changes that bring the records in line with an inventory.
    pub fn updates(&self, inventory: &Inventory) -> Vec<DataUpdate> {
        let state = self.state;
        let own = Place::Node(inventory.node);
        let is_shared = state.shares_claims(inventory.node)
            || state.nodes_with_volume(&inventory.volume).any(|other| other != inventory.node);
        let place_of =
            |kind: DataKind| if is_shared && kind.is_in_claims_dir() { Place::Shared } else { own };

        let mut after: BTreeMap<DataKey, Option<DataRecord>> = BTreeMap::new();
        let shared = if is_shared { self.at(Place::Shared) } else { &[] };
        for (key, record) in self.at(own).iter().chain(shared) {
            if key.place != place_of(key.kind) {
                // The node has turned out to share this directory.
                let target = key.at(Place::Shared);
                if state.tables().data.get(&target).is_none() {
                    after.insert(target, as_shared(record));
                }
                after.insert((*key).clone(), None);
            } else if inventory.lists_claims || !key.kind.is_in_claims_dir() {
                after.insert((*key).clone(), self.when_absent(key, record));
            }
        }

        for found in &inventory.items {
            let key = DataKey {
                kind: found.kind,
                namespace: found.namespace.clone(),
                name: found.name.clone(),
                place: place_of(found.kind),
            };
            let record = match state.tables().data.get(&key) {
                Some(record) => Some(when_present(record, found, inventory.is_exact)),
                None => self.when_new(&key, found, &mut after),
            };
            after.insert(key, record);
        }

        let updates = after.into_iter().map(|(key, after)| {
            let before = state.tables().data.get(&key).cloned();
            DataUpdate { key, before, after }
        });
        updates.filter(|update| update.before != update.after).collect()
    }

    /// Returns the changes that forget the lost outputs of deleted jobs, and that cancel the
    /// deletions which a job has overtaken. Only a claim holds back its jobs until it is deleted.
    pub fn obsolete(&self) -> Vec<DataUpdate> {
        let state = self.state;
        let mut updates = Vec::new();
        for (key, record) in state.tables().data.iter() {
            if key.kind == DataKind::Outputs
                && state.is_on_removed_node(key)
                && state.job_of_data(key).is_none()
            {
                let before = Some(record.clone());
                updates.push(DataUpdate { key: key.clone(), before, after: None });
            } else if record.phase == DataPhase::Discarded
                && key.kind != DataKind::Claim
                && state.user_of_data(key).is_some()
            {
                let last_error = Some("a job has started to use it, so it is kept".to_owned());
                let after = DataRecord { phase: DataPhase::Present, last_error, ..record.clone() };
                let before = Some(record.clone());
                updates.push(DataUpdate { key: key.clone(), before, after: Some(after) });
            }
        }
        updates
    }

    /// Returns what becomes of a record whose directory the node does not have.
    fn when_absent(&self, key: &DataKey, record: &DataRecord) -> Option<DataRecord> {
        // Whoever deletes a claim and its directory knows that the files are gone.
        let is_expected = key.kind == DataKind::Claim
            && record.role != DataRole::Extra
            && record.has_files()
            && self.state.tables().objects.get(&claim_object(&key.namespace, &key.name)).is_some();
        match record.phase {
            DataPhase::Moving { .. } | DataPhase::Discarded => Some(record.clone()),
            DataPhase::Present | DataPhase::Missing if is_expected => {
                Some(DataRecord { phase: DataPhase::Missing, ..record.clone() })
            }
            _ if self.state.keeps_claim_for_user(key) => Some(record.clone()),
            _ => None,
        }
    }

    /// Returns the record of a directory that has none. It replaces the record of the same
    /// directory under another key.
    fn when_new(
        &self,
        key: &DataKey,
        found: &FoundData,
        after: &mut BTreeMap<DataKey, Option<DataRecord>>,
    ) -> Option<DataRecord> {
        let state = self.state;
        let object = state.tables().objects.get(&claim_object(&key.namespace, &key.name));
        let mut record = DataRecord {
            node: state.name_of_place(key.place),
            owner: found.owner.clone().or_else(|| object?.owner.clone()),
            bytes: found.bytes,
            role: DataRole::Found,
            phase: DataPhase::Present,
            origin: None,
            further_origins: Vec::new(),
            last_error: None,
        };
        if !key.kind.is_original() {
            return Some(record);
        }

        for (other, old) in state.copies_of(key) {
            // The move records its target when it has finished.
            if matches!(old.phase, DataPhase::Moving { to, .. } if Place::Node(to) == key.place) {
                return None;
            }
            let is_same_directory = match other.place {
                Place::Node(node) if key.place == Place::Shared => state.shares_claims(node),
                Place::Node(node) => state.node(node).is_none() && old.node == record.node,
                Place::Shared => {
                    !state.tables().nodes.iter().any(|(id, _)| state.shares_claims(*id))
                }
            };
            if is_same_directory && (found.bytes != Some(0) || !old.has_files()) {
                record.role = old.role;
                record.owner = old.owner.clone();
                if let (DataKind::Outputs, Place::Node(node)) = (key.kind, other.place) {
                    record.origin = old.origin.or(Some(node));
                    record.further_origins.clone_from(&old.further_origins);
                }
                after.insert(other.clone(), None);
            }
        }
        Some(record)
    }
}

fn when_present(record: &DataRecord, found: &FoundData, is_exact: bool) -> DataRecord {
    let mut record = record.clone();
    let has_changed = match (record.bytes, found.bytes) {
        (Some(old), Some(new)) if is_exact || old == 0 || new == 0 => old != new,
        (Some(old), Some(new)) => old.abs_diff(new) >= MIN_SIZE_CHANGE.max(old / 10),
        (_, new) => new.is_some(),
    };

    match record.phase {
        DataPhase::Moving { .. } | DataPhase::Discarded => return record,
        // An empty directory in place of the files is no sign that they are back.
        DataPhase::Missing if found.bytes == Some(0) => return record,
        DataPhase::Copied { .. } if !has_changed => {}
        _ => record.phase = DataPhase::Present,
    }
    if has_changed {
        record.bytes = found.bytes;
    }
    record
}

fn as_shared(record: &DataRecord) -> Option<DataRecord> {
    let is_settled = matches!(record.phase, DataPhase::Reserved | DataPhase::Present);
    is_settled.then(|| DataRecord { node: String::new(), ..record.clone() })
}

impl State {
    /// Returns the nodes that have reported this identity of their `--claims-dir`.
    pub(super) fn nodes_with_volume(&self, volume: &str) -> impl Iterator<Item = NodeId> {
        let storages = self.tables().storages.iter();
        let same = storages.filter(move |(_, other)| !volume.is_empty() && other.volume == volume);
        same.map(|(id, _)| *id)
    }

    /// Whether a job may be about to create the directory of a claim.
    pub(super) fn keeps_claim_for_user(&self, key: &DataKey) -> bool {
        key.kind == DataKind::Claim && self.user_of_data(key).is_some()
    }
}
