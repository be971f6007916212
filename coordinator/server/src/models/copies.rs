//! Makes a node keep a copy of each version, so that it survives the loss of the members' disks.
//!
//! The model's status names the node. A restored leader takes the files back from there, and
//! until then the status lists the version as missing.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_driver::{Driver, DriverError};
use muster_folders::{Digest, Store};
use muster_kinds::ResourceStatus as _;
use muster_kinds::models::{CopyState, MODELS, ModelCopies, NodeCopy};
use muster_model::{NodeId, ObjectKey, Uid};
use muster_proto::v1::{self as wire, answer, question};
use muster_service::Backoff;
use muster_sessions::AgentCalls;
use muster_state::{Body, PutStatus, State};
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior};

use super::missing::missing_among;

/// How often the leader looks for changed models and nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How soon the nodes are asked again while a copy is incomplete.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// How often the nodes check their copies otherwise.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// A node goes on fetching after this time, and reports the result in a later round.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The nodes that can keep copies, by name.
type Keepers = BTreeMap<String, NodeId>;

/// Returns the ready nodes that other machines can fetch from. That excludes one on a member's
/// machine, whose copy would be lost together with the member's.
pub(crate) fn keepers(state: &State) -> Keepers {
    let nodes = state
        .tables()
        .nodes
        .iter()
        .filter(|(_, node)| node.phase.is_ready() && !node.peer_address.is_empty());
    nodes.map(|(id, node)| (node.name.to_string(), *id)).collect()
}

/// What the assignment depends on.
#[derive(Default, PartialEq)]
struct Inputs {
    generations: Vec<(Uid, u64)>,
    keepers: Keepers,
    /// Another leader may have lacked other files.
    term: u64,
}

impl Inputs {
    fn of(state: &State, term: u64) -> Self {
        let models =
            state.objects_of(MODELS).map(|(_, model)| (model.uid.clone(), model.generation));
        let generations: Vec<_> = models.collect();
        if generations.is_empty() {
            return Self::default();
        }
        Self { generations, keepers: keepers(state), term }
    }
}

/// The copy of one version.
struct Assignment {
    model: ObjectKey,
    folder: Digest,
    bytes: u64,
    /// `None` if no node can keep it.
    copy: Option<NodeCopy>,
}

/// Slows down the rounds while copies fail, because each moves them on and so writes a status.
const BACKOFF: Backoff = Backoff::new(RETRY_INTERVAL, CHECK_INTERVAL);

/// Whether a copy has failed, and no other is under way.
fn is_stalled(assignments: &[Assignment]) -> bool {
    let copies = || assignments.iter().filter_map(|assignment| assignment.copy.as_ref());
    let has = |state| copies().any(|copy| copy.state == state);
    has(CopyState::Failed) && !has(CopyState::Copying)
}

/// Assigns copies to nodes while this member leads, until the driver stops.
pub(crate) async fn keep_copies(
    driver: Driver,
    agents: Arc<AgentCalls>,
    store: Store,
) -> Result<Infallible, DriverError> {
    let mut inputs = Inputs::default();
    let mut missing = HashSet::new();
    let mut next_search = Instant::now();
    let mut next_round = Instant::now() + CHECK_INTERVAL;
    let mut backoff = BACKOFF;
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        driver.leads().await?;
        let state = driver.applied();
        let current = Inputs::of(&state, driver.role().term);
        let mut has_regained = false;
        if Instant::now() >= next_search {
            has_regained = missing_among(&store, missing.clone()).await? != missing;
            next_search = Instant::now() + RETRY_INTERVAL;
        }
        if current == inputs && !has_regained && Instant::now() < next_round {
            continue;
        }
        if current != inputs {
            backoff.reset();
        }
        inputs = current;

        missing = missing_among(&store, crate::folders::of_models(&state).collect()).await?;
        let keepers = keepers(&state);
        let mut assignments = assign(&state, &keepers);
        let questions = questions(&assignments, &keepers, crate::folders::of_models(&state));
        let answers = agents.ask_each(questions, ANSWER_TIMEOUT).await;
        let is_complete = apply_answers(&mut assignments, &keepers, &answers);
        let is_recorded = record(&driver, &state, &assignments, &missing).await;
        let pause = if !is_recorded {
            RETRY_INTERVAL
        } else if is_complete {
            backoff.reset();
            CHECK_INTERVAL
        } else if is_stalled(&assignments) {
            backoff.next_delay()
        } else {
            RETRY_INTERVAL
        };
        next_round = Instant::now() + pause;
    }
}

fn assign(state: &State, keepers: &Keepers) -> Vec<Assignment> {
    let mut assignments = Vec::new();
    for model in super::all(state) {
        let stored = state.tables().objects.get(&model.key).and_then(|it| it.status.as_deref());
        // The nodes' answers rebuild a status that cannot be read.
        let status = ModelCopies::read(&model.key, stored).unwrap_or_default();
        let sizes: BTreeMap<_, _> =
            model.spec.versions.iter().map(|version| (&version.digest, version.bytes)).collect();
        for (digest, bytes) in sizes {
            let Ok(folder) = digest.parse() else { continue };
            let copy = status.copies.get(digest).filter(|it| state.node_id(&it.node).is_some());
            let copy = copy.cloned();
            assignments.push(Assignment { model: model.key.clone(), folder, bytes, copy });
        }
    }
    choose_nodes(&mut assignments, keepers);
    assignments
}

/// Gives each version whose node is away to the node with the fewest bytes, and one whose copy has
/// failed to the next node.
fn choose_nodes(assignments: &mut [Assignment], keepers: &Keepers) {
    let mut loads: BTreeMap<&String, u64> = keepers.keys().map(|name| (name, 0)).collect();
    for Assignment { copy, bytes, .. } in assignments.iter() {
        if let Some(load) = copy.as_ref().and_then(|copy| loads.get_mut(&copy.node)) {
            *load += bytes;
        }
    }

    for assignment in assignments {
        let current = assignment.copy.as_ref().filter(|copy| keepers.contains_key(&copy.node));
        let chosen = match current {
            Some(copy) if copy.state == CopyState::Failed && keepers.len() > 1 => {
                keepers.keys().find(|name| **name > copy.node).or(keepers.keys().next())
            }
            Some(_) => continue,
            None => loads.iter().min_by_key(|(_, load)| **load).map(|(name, _)| *name),
        };
        if let Some(name) = chosen {
            *loads.entry(name).or_default() += assignment.bytes;
            let node = name.clone();
            assignment.copy =
                Some(NodeCopy { node, state: CopyState::Copying, message: String::new() });
        }
    }
}

/// An earlier keeper retains its copy until the new one is complete.
///
/// A folder in `named` without an assignment is retained too, because its model is unreadable.
fn questions(
    assignments: &[Assignment],
    keepers: &Keepers,
    named: impl Iterator<Item = Digest>,
) -> BTreeMap<NodeId, question::About> {
    let mut wanted: BTreeMap<NodeId, Vec<wire::FolderToKeep>> = BTreeMap::new();
    let mut retained: BTreeSet<_> = named.map(|folder| folder.to_bytes()).collect();
    for assignment in assignments {
        retained.remove(&assignment.folder.to_bytes());
    }

    for Assignment { folder, bytes, copy, .. } in assignments {
        if let Some(node) = copy.as_ref().and_then(|copy| keepers.get(&copy.node)) {
            let folder = wire::FolderToKeep { digest: folder.to_bytes(), bytes: *bytes };
            wanted.entry(*node).or_default().push(folder);
        }
        if copy.as_ref().is_none_or(|copy| copy.state != CopyState::Complete) {
            retained.insert(folder.to_bytes());
        }
    }

    let mut questions = BTreeMap::new();
    for node in keepers.values() {
        let wanted = wanted.remove(node).unwrap_or_default();
        let retained = retained.iter().cloned().collect();
        questions
            .insert(*node, question::About::KeepFolders(wire::KeepFolders { wanted, retained }));
    }
    questions
}

/// Returns whether the nodes have confirmed every copy that was assigned to them.
fn apply_answers(
    assignments: &mut [Assignment],
    keepers: &Keepers,
    answers: &BTreeMap<NodeId, answer::What>,
) -> bool {
    let mut errors = BTreeMap::new();
    for (node, answer) in answers {
        if let answer::What::KeptFolders(kept) = answer {
            errors.extend(kept.folders.iter().map(|it| ((*node, it.digest.clone()), &it.error)));
        }
    }

    let mut is_complete = true;
    for Assignment { folder, copy, .. } in assignments {
        let Some(copy) = copy else { continue };
        let Some(node) = keepers.get(&copy.node) else { continue };
        let error = errors.get(&(*node, folder.to_bytes()));
        is_complete &= error.is_some_and(|error| error.is_empty());
        if let Some(error) = error {
            copy.state = if error.is_empty() { CopyState::Complete } else { CopyState::Failed };
            copy.message.clone_from(error);
        }
    }
    is_complete
}

/// Writes the statuses that have changed. Returns whether that has succeeded.
async fn record(
    driver: &Driver,
    state: &State,
    assignments: &[Assignment],
    missing: &HashSet<Digest>,
) -> bool {
    let mut statuses: BTreeMap<ObjectKey, ModelCopies> =
        super::all(state).map(|model| (model.key, ModelCopies::default())).collect();
    for Assignment { model, folder, copy, .. } in assignments {
        let Some(status) = statuses.get_mut(model) else { continue };
        status.copies.extend(copy.clone().map(|copy| (folder.to_string(), copy)));
        if missing.contains(folder) {
            status.missing.insert(folder.to_string());
        }
    }

    let objects = &state.tables().objects;
    let mut is_recorded = true;
    for (key, status) in &statuses {
        let status = json!(status).to_string();
        if let Some(based_on) = objects.version(key)
            && objects.get(key).is_some_and(|model| model.status.as_ref() != Some(&status))
        {
            let put = PutStatus { key: key.clone(), based_on, status };
            is_recorded &= driver.submit(None, Body::PutStatus(put)).await.is_ok();
        }
    }
    is_recorded
}

#[cfg(test)]
mod tests {
    use muster_controllers::model_versions::Model;

    use super::*;

    fn assignment(bytes: u64, copy: Option<(&str, CopyState)>) -> Assignment {
        let copy =
            copy.map(|(node, state)| NodeCopy { node: node.into(), state, message: String::new() });
        let folder = Digest::of(&bytes.to_be_bytes());
        Assignment { model: Model::new("team", "churn").key, folder, bytes, copy }
    }

    #[test]
    fn a_failed_copy_slows_the_rounds_unless_another_is_under_way() {
        let failed = || assignment(1, Some(("a", CopyState::Failed)));
        assert!(is_stalled(&[failed()]));

        let copying = assignment(2, Some(("b", CopyState::Copying)));
        assert!(!is_stalled(&[failed(), copying]));
    }

    #[test]
    fn copies_leave_lost_and_failing_nodes_and_are_retained_until_replaced() {
        let keepers = Keepers::from([("a".into(), NodeId(1)), ("b".into(), NodeId(2))]);
        let mut assignments = [
            assignment(100, Some(("a", CopyState::Complete))),
            assignment(10, Some(("lost", CopyState::Complete))),
            assignment(5, Some(("b", CopyState::Failed))),
            assignment(1, None),
        ];
        choose_nodes(&mut assignments, &keepers);
        let nodes = assignments.each_ref().map(|it| it.copy.clone().unwrap().node);
        assert_eq!(nodes, ["a", "b", "a", "b"]);

        let question::About::KeepFolders(asked) =
            &questions(&assignments, &keepers, std::iter::empty())[&NodeId(2)]
        else {
            panic!("another question was asked");
        };
        assert_eq!(asked.wanted.iter().map(|it| it.bytes).collect::<Vec<_>>(), [10, 1]);
        assert_eq!(asked.retained.len(), 3);
        assert!(!asked.retained.contains(&assignments[0].folder.to_bytes()));
    }

    #[test]
    fn the_folder_of_an_unreadable_model_is_retained() {
        let folder = Digest::of(b"weights");
        let keepers = Keepers::from([("a".to_owned(), NodeId(1))]);
        let expected = wire::KeepFolders { wanted: Vec::new(), retained: vec![folder.to_bytes()] };

        let asked = questions(&[], &keepers, std::iter::once(folder));
        assert_eq!(asked[&NodeId(1)], question::About::KeepFolders(expected));
    }
}
