//! Asks nodes for their data, finds out whose it is, and records what has changed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_model::data::DataKind;
use muster_model::{NAMESPACE_IDS, NodeId, Uid};
use muster_proto::v1 as wire;
use muster_proto::v1::{answer, question};
use muster_state::{
    DataCommand, DataKey, DataPhase, DataRecord, DataRole, DataUpdate, FoundData, Inventory, Place,
    RecordsByPlace, State,
};
use tracing::debug;

use super::{DataContext, wire_name};

/// How long an agent may wait for sizes that it is measuring.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_UPDATES_PER_COMMAND: usize = 500;

/// Why inventories are taken.
#[derive(Debug)]
pub(crate) enum Purpose {
    /// Jobs may be waiting for the result. The nodes delete these directories first.
    Urgent(BTreeMap<NodeId, Vec<DataKey>>),
    Routine,
    /// A user wants current numbers.
    Request,
}

/// Takes the inventories of nodes and records the changes. `state` must be from before this call.
/// Returns the answers. Their only items are the sizes of the copies of outputs and of replaced
/// files, under the names of the records that include those.
pub(crate) async fn take_inventories(
    context: &DataContext,
    state: Arc<State>,
    nodes: BTreeSet<NodeId>,
    purpose: Purpose,
) -> BTreeMap<NodeId, wire::NodeInventory> {
    let questions = questions(context, &state, &nodes, &purpose);
    let answers = context.calls.ask_each(questions, ANSWER_TIMEOUT).await;
    let answers = answers.into_iter().filter_map(|(node, answer)| match answer {
        answer::What::Inventory(inventory) => Some((node, inventory)),
        _ => None,
    });
    let mut answers: BTreeMap<NodeId, wire::NodeInventory> = answers.collect();

    // A node that does not answer must not hold back new claims for ever.
    let mut listed = nodes;
    let connected = context.hub.connected();
    listed.retain(|node| answers.contains_key(node) || connected.contains(node));

    let compare = move || {
        let commands = commands(&state, &listed, &mut answers, &purpose);
        (commands, answers)
    };
    let Ok((commands, answers)) = tokio::task::spawn_blocking(compare).await else {
        return BTreeMap::new();
    };
    for command in commands {
        if let Err(error) = context.submit(command).await {
            debug!(%error, "an inventory is not recorded; the next one repeats it");
            return BTreeMap::new();
        }
    }
    answers
}

fn questions(
    context: &DataContext,
    state: &State,
    nodes: &BTreeSet<NodeId>,
    purpose: &Purpose,
) -> BTreeMap<NodeId, question::About> {
    let lists_shared = nodes.iter().find(|node| state.shares_claims(**node));
    let question = |node: &NodeId| {
        let skip_claims = state.shares_claims(*node) && lists_shared != Some(node);
        let mut wanted = wire::InventoryWanted {
            skip_claims,
            pipeline_root: context.pipeline_root.clone(),
            ..wire::InventoryWanted::default()
        };
        match purpose {
            Purpose::Urgent(discards) => {
                wanted.discard.extend(discards.get(node).into_iter().flatten().map(wire_name));
            }
            _ => wanted.wait_ms = MEASURE_TIMEOUT.as_millis() as u64,
        }
        (*node, question::About::Inventory(wanted))
    };
    nodes.iter().map(question).collect()
}

/// Returns the commands that record the answers, and takes the items out of them.
fn commands(
    state: &State,
    listed: &BTreeSet<NodeId>,
    answers: &mut BTreeMap<NodeId, wire::NodeInventory>,
    purpose: &Purpose,
) -> Vec<DataCommand> {
    let records = RecordsByPlace::of(state);
    let accounts = state.tables().namespace_accounts.iter();
    let teams: BTreeMap<String, &String> =
        accounts.map(|(namespace, account)| (account.id.to_string(), namespace)).collect();
    let is_exact = matches!(purpose, Purpose::Request);

    let mut updates = records.obsolete();
    for (node, answer) in answers.iter_mut() {
        let mut items =
            Items { state, teams: &teams, found: BTreeMap::new(), parts: BTreeMap::new() };
        for item in std::mem::take(&mut answer.items) {
            items.add(item, *node, is_exact);
        }
        for (key, parts) in items.parts {
            answer.items.push(wire::InventoryItem { data: Some(wire_name(&key)), ..parts });
        }
        // An agent of the previous release also reports the sum of its data sets as a cache.
        items.found.retain(|key, _| key.kind != DataKind::Cache || key.name != "kept-data-sets");
        updates.extend(records.updates(&Inventory {
            node: *node,
            volume: answer.volume.clone(),
            lists_claims: answer.lists_claims,
            items: items.found.into_values().collect(),
            is_exact,
        }));
        if let Purpose::Urgent(discards) = purpose {
            let keys = discards.get(node).into_iter().flatten();
            updates.extend(keys.map(|key| after_discard(state, key, answer)));
        }
    }

    let batches = updates.chunks(MAX_UPDATES_PER_COMMAND);
    let mut commands: Vec<_> = batches.map(|batch| DataCommand::Update(batch.to_vec())).collect();
    for node in listed {
        let volume = answers.get(node).map(|answer| answer.volume.clone()).unwrap_or_default();
        let old = state.tables().storages.get(node);
        if old.is_none_or(|old| old.volume != volume && !volume.is_empty()) {
            commands.push(DataCommand::Listed { node: *node, volume });
        }
    }
    commands
}

/// Drops the record of a deleted directory, or restores that of one which could not be deleted.
fn after_discard(state: &State, key: &DataKey, answer: &wire::NodeInventory) -> DataUpdate {
    let before = state.tables().data.get(key).cloned();
    let mut after = None;
    if let Some(record) = before.clone()
        && !answer.discarded.contains(&wire_name(key))
    {
        let is_primary = |other: &DataRecord| {
            other.role == DataRole::Primary && other.phase != DataPhase::Discarded
        };
        let is_replaced = state.copies_of(key).any(|(_, other)| is_primary(other));
        after = Some(DataRecord {
            role: if is_replaced { DataRole::Extra } else { record.role },
            phase: DataPhase::Present,
            last_error: Some(format!("it cannot be deleted: {}", answer.discard_error)),
            ..record
        });
    }
    DataUpdate { key: key.clone(), before, after }
}

/// The items of one inventory, with their namespaces and owners.
struct Items<'s> {
    state: &'s State,
    /// The namespace of each Unix id.
    teams: &'s BTreeMap<String, &'s String>,
    found: BTreeMap<DataKey, FoundData>,
    /// What the copies of outputs take among the logs, and replaced files in claims.
    parts: BTreeMap<DataKey, wire::InventoryItem>,
}

impl Items<'_> {
    fn add(&mut self, item: wire::InventoryItem, node: NodeId, is_exact: bool) {
        let wire::DataName { kind, namespace, name } = item.data.unwrap_or_default();
        // A newer agent may know more kinds.
        let Some(kind) = DataKind::named(&kind) else { return };
        let mut data = FoundData { kind, namespace, name, owner: None, bytes: item.bytes };
        match kind {
            DataKind::Claim | DataKind::Artifacts => self.mark_if_retired(&mut data, item.group),
            DataKind::Home => {
                data.namespace = self.teams.get(&data.name).copied().cloned().unwrap_or_default();
            }
            DataKind::Outputs | DataKind::Folders | DataKind::Logs => {
                self.assign_to_job(&mut data, node)
            }
            DataKind::ArtifactCopies => {
                let run = Uid(std::mem::take(&mut data.name));
                if data.namespace.is_empty() {
                    // Other clusters and other files may be in the same root.
                    let Some(run) = self.state.object_by_uid(&run) else { return };
                    data.namespace.clone_from(&run.namespace);
                }
                // A copy is the last one once the node of the original is gone.
                if !self.state.shares_claims(node) {
                    data.kind = DataKind::Artifacts;
                }
            }
            _ => {}
        }

        let key = DataKey {
            kind: data.kind,
            namespace: data.namespace.clone(),
            name: data.name.clone(),
            place: Place::Node(node),
        };
        // Most folders turn out to have no outputs once the agent has compared them.
        let is_unconfirmed = data.kind == DataKind::Outputs && data.bytes.is_none() && !is_exact;
        if is_unconfirmed && self.state.tables().data.get(&key).is_none() {
            return;
        }
        if item.output_bytes > 0 || item.replaced_bytes.is_some() {
            let parts = self.parts.entry(key.clone()).or_default();
            parts.output_bytes += item.output_bytes;
            parts.replaced_bytes = item.replaced_bytes;
        }
        match self.found.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(data);
            }
            Entry::Occupied(mut entry) => {
                let sum = &mut entry.get_mut().bytes;
                *sum = sum.zip(data.bytes).map(|(sum, bytes)| sum + bytes);
            }
        }
    }

    /// Keeps the files of a deleted namespace apart from those of a new one with its name.
    fn mark_if_retired(&self, data: &mut FoundData, group: u32) {
        let is_current = self.teams.get(&group.to_string()) == Some(&&data.namespace);
        if NAMESPACE_IDS.contains(&group) && !is_current && !data.namespace.contains('.') {
            data.namespace = format!("{}.{group}", data.namespace);
        }
    }

    fn assign_to_job(&self, data: &mut FoundData, node: NodeId) {
        let tables = self.state.tables();
        let id = self.state.job_by_uid(&Uid(data.name.clone()));
        let job = id.and_then(|id| tables.jobs.get(&id));
        let key = id.and_then(|id| self.state.job_key(id));
        data.namespace = key.map(|key| key.namespace.to_string()).unwrap_or_default();

        let has_model = |job: &muster_state::Job| {
            let mut models = job.gang.roles.iter().flat_map(|role| role.pod.models());
            job.gang.is_service() && models.next().is_some()
        };
        if data.kind != DataKind::Logs && job.is_some_and(has_model) {
            data.kind = DataKind::Model;
        } else if data.kind == DataKind::Outputs && id.is_none() {
            // The job has been deleted, and the agent is about to delete its folder.
            data.kind = DataKind::Folders;
        }

        let is_tracked =
            data.kind == DataKind::Logs && job.is_some_and(|job| self.state.tracks_logs(job, node));
        if is_tracked || matches!(data.kind, DataKind::Outputs | DataKind::Model) {
            data.owner = job.and_then(|job| job.owner.clone());
        } else if key.is_some_and(|key| key.is_earlier_run()) {
            muster_state::DataKey::EARLIER_RUNS.clone_into(&mut data.name);
        } else {
            data.name.clear();
        }
    }
}
