//! Decides the commands that record, move and delete data.

use muster_model::data::{DataKind, DataRefusal};
use muster_model::{GangPhase, ISOLATION_LABEL, NodeId, Reason};

use super::{DataKey, DataPhase, DataRecord, DataRole, DataUpdate, NodeStorage, Place};
use crate::command::Accepted;
use crate::draft::Draft;
use crate::record::Node;
use crate::state::State;

/// A change of the records of data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataCommand {
    /// Applies what inventories have found, or forgets files that a node has deleted.
    Update(Vec<DataUpdate>),
    /// A node's inventory has been applied. See [`NodeStorage`].
    Listed { node: NodeId, volume: String },
    /// Starts to move data to the first of these nodes that can take it.
    StartMove { key: DataKey, targets: Vec<NodeId> },
    /// The target of a move has received this many bytes.
    MoveProgress { key: DataKey, id: u64, copied: u64 },
    /// The target of a move has verified and stored the data, so the source can be deleted.
    FinishMove { key: DataKey, id: u64 },
    /// A move has failed, and the data stays where it is.
    FailMove { key: DataKey, id: u64, error: String },
    /// Deletes the files of these copies, or accepts that they are lost.
    Delete(Vec<DataKey>),
}

pub(crate) fn decide(draft: &mut Draft<'_>, command: &DataCommand) -> Result<Accepted, Reason> {
    let state = draft.base;
    let refused =
        |key: &DataKey, reason| Reason::DataRefused { data: state.describe_data(key), reason };

    match command {
        DataCommand::Update(updates) => {
            for update in updates {
                apply_update(draft, update);
            }
        }
        DataCommand::Listed { node, volume } => record_storage(draft, *node, volume),
        DataCommand::StartMove { key, targets } => {
            start_move(draft, key, targets).map_err(|reason| refused(key, reason))?;
        }
        DataCommand::MoveProgress { key, id, copied } => {
            let (mut record, to) = moving(state, key, *id)?;
            record.phase = DataPhase::Moving { to, id: *id, copied: *copied };
            draft.set_data(key.clone(), Some(record));
        }
        DataCommand::FinishMove { key, id } => {
            let (record, to) = moving(state, key, *id)?;
            state.check_move(key, to).map_err(|reason| refused(key, reason))?;
            if state.is_read_by_start(key) {
                return Err(Reason::StalePlan { reason: "the job is starting".into() });
            }
            finish_move(draft, key, record, to);
            let logs = DataKey { kind: DataKind::Logs, ..key.clone() };
            if key.kind == DataKind::Outputs
                && let Some(record) = state.tables().data.get(&logs)
                && record.phase != DataPhase::Discarded
            {
                finish_move(draft, &logs, record.clone(), to);
            }
        }
        DataCommand::FailMove { key, id, error } => {
            let (mut record, _) = moving(state, key, *id)?;
            record.phase = DataPhase::Present;
            record.last_error = Some(error.clone());
            draft.set_data(key.clone(), Some(record));
        }
        DataCommand::Delete(keys) => {
            for key in keys {
                delete(draft, key).map_err(|reason| refused(key, reason))?;
            }
        }
    }
    Ok(Accepted::Done)
}

fn apply_update(draft: &mut Draft<'_>, DataUpdate { key, before, after }: &DataUpdate) {
    let state = draft.base;
    let is_current = state.tables().data.get(key) == before.as_ref();
    let is_allowed = match (after, key.place) {
        (Some(_), _) => !state.is_on_removed_node(key),
        (None, Place::Node(node)) if state.shares_claims(node) => true,
        (None, _) => !state.keeps_claim_for_user(key),
    };
    if is_current && is_allowed {
        draft.set_data(key.clone(), after.clone());
    }
}

fn record_storage(draft: &mut Draft<'_>, node: NodeId, volume: &str) {
    let state = draft.base;
    let old = state.tables().storages.get(&node);
    if state.node(node).is_none()
        || old.is_some_and(|old| volume.is_empty() || old.volume == volume)
    {
        return;
    }
    let others: Vec<NodeId> = state.nodes_with_volume(volume).collect();
    let storage = NodeStorage { volume: volume.to_owned(), is_shared: !others.is_empty() };
    for id in others.into_iter().chain([node]) {
        draft.set_storage(id, Some(storage.clone()));
    }
}

/// Returns the record and the target of a move that is in progress.
fn moving(state: &State, key: &DataKey, move_id: u64) -> Result<(DataRecord, NodeId), Reason> {
    match state.tables().data.get(key) {
        Some(record @ DataRecord { phase: DataPhase::Moving { to, id, .. }, .. })
            if *id == move_id =>
        {
            Ok((record.clone(), *to))
        }
        _ => Err(Reason::StalePlan { reason: "the move has ended".into() }),
    }
}

fn start_move(draft: &mut Draft<'_>, key: &DataKey, targets: &[NodeId]) -> Result<(), DataRefusal> {
    let state = draft.base;
    let record = state.tables().data.get(key).ok_or(DataRefusal::NotFound)?;
    match record.phase {
        _ if !key.is_movable() => return Err(DataRefusal::NotMovable),
        // The request is a repetition.
        DataPhase::Moving { to, .. } if targets.contains(&to) => return Ok(()),
        DataPhase::Discarded => return Err(DataRefusal::NotFound),
        DataPhase::Missing => return Err(DataRefusal::Unavailable),
        _ => {}
    }
    let source = state.movable_source(key)?;
    if state.is_moving(key) && key.kind != DataKind::Home && key.kind != DataKind::Artifacts {
        return Err(DataRefusal::Moving);
    }

    let can_receive = |id: &NodeId| {
        Place::Node(*id) != key.place
            && state.node(*id).is_some_and(|node| {
                node.phase.is_ready()
                    && node.cordoned.is_none()
                    && node.label(ISOLATION_LABEL) == source.label(ISOLATION_LABEL)
            })
    };
    let targets: Vec<NodeId> = targets.iter().copied().filter(can_receive).collect();
    let first = *targets.first().ok_or(DataRefusal::NoTarget)?;
    let free = targets.iter().copied().find(|to| !state.is_occupied(key, *to));
    let nesting = targets.iter().copied().find(|to| state.may_nest(key, *to));
    let occupied = || DataRefusal::Occupied { node: state.name_of_place(Place::Node(first)) };
    let to = free.or(nesting).ok_or_else(occupied)?;

    let phase = DataPhase::Moving { to, id: state.applied().0, copied: 0 };
    draft.set_data(key.clone(), Some(DataRecord { phase, last_error: None, ..record.clone() }));
    Ok(())
}

fn finish_move(draft: &mut Draft<'_>, key: &DataKey, source: DataRecord, to: NodeId) {
    let state = draft.base;
    if key.kind == DataKind::Artifacts {
        let phase = DataPhase::Copied { to };
        return draft.set_data(key.clone(), Some(DataRecord { phase, ..source }));
    }

    let target = key.at(state.place_of(key.kind, to));
    let origin = match key.place {
        Place::Node(node) => source.origin.or(Some(node)),
        Place::Shared => None,
    };
    let mut record = match state.tables().data.get(&target) {
        Some(own) if state.may_nest(key, to) => {
            let bytes = own.bytes.zip(source.bytes).map(|(own, moved)| own + moved);
            DataRecord { bytes, ..own.clone() }
        }
        _ => DataRecord { node: state.name_of_place(target.place), origin, ..source.clone() },
    };
    if matches!(key.kind, DataKind::Outputs | DataKind::Logs) {
        let own = match key.place {
            Place::Node(node) => Some(node),
            Place::Shared => None,
        };
        for node in source.origins().chain(own) {
            if record.origins().all(|known| known != node) {
                record.further_origins.push(node);
            }
        }
    }
    record.phase = DataPhase::Present;
    draft.set_data(target, Some(record));
    draft.set_data(key.clone(), Some(DataRecord { phase: DataPhase::Discarded, ..source }));
}

fn delete(draft: &mut Draft<'_>, key: &DataKey) -> Result<(), DataRefusal> {
    let state = draft.base;
    // The request may be a repetition.
    let Some(record) = state.tables().data.get(key) else { return Ok(()) };
    let is_unmounted = key.place == Place::Shared
        && !state.tables().nodes.iter().any(|(id, _)| state.shares_claims(*id));
    if state.is_on_removed_node(key) || is_unmounted {
        draft.set_data(key.clone(), None);
        return Ok(());
    }

    if !matches!(key.kind, DataKind::Claim | DataKind::Home) {
        return Err(DataRefusal::NotDeletable);
    }
    if state.is_moving(key) {
        return Err(DataRefusal::Moving);
    }
    if let Some(job) = state.user_of_data(key) {
        return Err(DataRefusal::InUse { job: job.key.name.to_string() });
    }
    draft.set_data(key.clone(), Some(DataRecord { phase: DataPhase::Discarded, ..record.clone() }));
    Ok(())
}

/// Keeps only those records of a removed node that tell of a loss.
pub(crate) fn forget_node(draft: &mut Draft<'_>, node: NodeId) {
    let state = draft.base;
    draft.set_storage(node, None);
    // The last node with a directory no longer shares it, which its next inventory records.
    if let Some(storage) = state.tables().storages.get(&node) {
        let others = state.nodes_with_volume(&storage.volume).filter(|other| *other != node);
        if let [last] = others.collect::<Vec<_>>()[..] {
            draft.set_storage(last, None);
        }
    }

    for (key, record) in state.tables().data.iter() {
        if key.place != Place::Node(node) {
            continue;
        }
        if state.place_of(key.kind, node) == Place::Shared {
            let shared = key.at(Place::Shared);
            if state.tables().data.get(&shared).is_none() {
                draft.set_data(shared, Some(DataRecord { node: String::new(), ..record.clone() }));
            }
            draft.set_data(key.clone(), None);
            continue;
        }

        // The size of a primary copy may be from before its last user.
        let is_lost = key.kind.is_original()
            && (record.has_files() || record.role == DataRole::Primary)
            && !matches!(record.phase, DataPhase::Discarded | DataPhase::Copied { .. });
        let lost = DataRecord { phase: DataPhase::Present, ..record.clone() };
        draft.set_data(key.clone(), is_lost.then_some(lost));
    }
}

/// Drops the records of a deleted namespace, so that a new one of that name does not inherit them.
/// Inventories find the files again.
pub(crate) fn forget_namespace(draft: &mut Draft<'_>, namespace: &str) {
    let state = draft.base;
    for (key, record) in state.tables().data.iter() {
        if key.namespace == namespace && record.phase != DataPhase::Discarded {
            draft.set_data(key.clone(), None);
        }
    }
}

impl State {
    /// Checks that a move to `to` can go on.
    ///
    /// # Errors
    /// If one of the two nodes is lost, or the data may have been written since the move started.
    pub fn check_move(&self, key: &DataKey, to: NodeId) -> Result<(), DataRefusal> {
        self.movable_source(key)?;
        match self.node(to) {
            Some(node) if node.phase.is_ready() => Ok(()),
            _ => Err(DataRefusal::NoTarget),
        }
    }

    /// Whether this is the outputs of a gang that is being prepared. Its nodes have been told where
    /// to fetch them, so they must stay there until it has started.
    pub fn is_read_by_start(&self, key: &DataKey) -> bool {
        let gang = self.job_of_data(key).and_then(|job| self.gang(job));
        key.kind == DataKind::Outputs && gang.is_some_and(|gang| gang.phase == GangPhase::Preparing)
    }

    /// Whether moved data goes into a subdirectory if the target has a directory of its own. The
    /// files that jobs expect in a claim must keep their paths. Outputs and logs are joined.
    pub fn may_nest(&self, key: &DataKey, to: NodeId) -> bool {
        let data = &self.tables().data;
        let own = data.get(&key.at(self.place_of(key.kind, to)));
        if own.is_some_and(|own| matches!(own.phase, DataPhase::Discarded | DataPhase::Missing)) {
            return false;
        }
        match (key.kind, data.get(key).map(|record| record.role)) {
            (DataKind::Home | DataKind::Logs | DataKind::Outputs, _)
            | (DataKind::Claim, Some(DataRole::Extra)) => true,
            (DataKind::Claim, _) if self.is_per_node(&key.namespace, &key.name) => true,
            (DataKind::Claim, Some(DataRole::Found)) => {
                own.is_some_and(|own| own.has_files() && own.role != DataRole::Extra)
            }
            _ => false,
        }
    }

    /// Whether this is a home or a claim on its way into a subdirectory of the target's own copy.
    pub fn is_being_nested(&self, key: &DataKey) -> bool {
        let data = &self.tables().data;
        let Some(DataPhase::Moving { to, .. }) = data.get(key).map(|record| &record.phase) else {
            return false;
        };
        matches!(key.kind, DataKind::Home | DataKind::Claim)
            && data.get(&key.at(self.place_of(key.kind, *to))).is_some()
            && self.may_nest(key, *to)
    }

    /// Returns the node of data that nothing can write to during a move.
    fn movable_source(&self, key: &DataKey) -> Result<&Node, DataRefusal> {
        let id = match key.place {
            Place::Node(id) if self.place_of(key.kind, id) == key.place => id,
            _ => return Err(DataRefusal::Shared),
        };
        let node = self.node(id).filter(|node| node.phase.is_ready());
        let node = node.ok_or(DataRefusal::Unavailable)?;
        if let Some(job) = self.user_of_data(key) {
            return Err(DataRefusal::InUse { job: job.key.name.to_string() });
        }
        // Only a claim holds back the jobs that would use it.
        if key.kind != DataKind::Claim && node.cordoned.is_none() {
            return Err(DataRefusal::NotCordoned);
        }
        Ok(node)
    }

    /// Whether any copy of some data is being moved.
    fn is_moving(&self, key: &DataKey) -> bool {
        self.copies_of(key).any(|(_, record)| matches!(record.phase, DataPhase::Moving { .. }))
    }

    /// Whether a node has a directory for the same data, which a move must not replace.
    fn is_occupied(&self, key: &DataKey, node: NodeId) -> bool {
        let own = key.at(self.place_of(key.kind, node));
        let has_files = self
            .tables()
            .data
            .get(&own)
            .is_some_and(|record| record.has_files() || record.phase == DataPhase::Discarded);
        key.kind != DataKind::Artifacts && (has_files || self.user_of_data(&own).is_some())
    }
}
