//! Checks whether artifacts still exist.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::NamespaceBuckets;
use muster_controllers::Runs;
use muster_pipelines::{StepFolder, in_bucket};
use muster_proto::v1::{answer, question};
use muster_sessions::{AgentCalls, FolderSurvey, Whereabouts};
use muster_state::State;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Timeouts for looking up a file on the nodes and in a bucket.
const NODE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const BUCKET_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// A node reads the metadata of every file to measure an artifact.
const MEASURING_TIMEOUT: Duration = Duration::from_secs(60);

/// Limits concurrent lookups, because a large parallel loop checks all of its results at once.
static LOOKUP_PERMITS: Semaphore = Semaphore::const_new(16);

/// Returns whether every URI exists, on some node or in its bucket.
pub(crate) async fn all_exist(
    agents: &Arc<AgentCalls>,
    buckets: &NamespaceBuckets,
    state: &State,
    namespace: &str,
    uris: &BTreeSet<String>,
) -> bool {
    let _permit = LOOKUP_PERMITS.acquire().await;
    for uri in uris {
        let exists = if in_bucket(uri) {
            let Ok(location) = buckets.open(state, namespace, uri) else { return false };
            matches!(timeout(BUCKET_LOOKUP_TIMEOUT, location.exists()).await, Ok(Ok(true)))
        } else {
            is_on_nodes(agents, state, namespace, uri).await
        };
        if !exists {
            return false;
        }
    }
    true
}

/// Returns whether the entries of a step's folder still have at least their recorded sizes, on
/// every node from which a step could get them. A clean-up by age, for example, deletes some files
/// of a directory and leaves the directory.
pub(crate) async fn is_complete(
    agents: &Arc<AgentCalls>,
    state: &State,
    namespace: &str,
    folder: &str,
    sizes: &BTreeMap<String, u64>,
) -> bool {
    let Some(folder) = StepFolder::parse(folder) else { return true };
    if sizes.is_empty() {
        return true;
    }

    let _permit = LOOKUP_PERMITS.acquire().await;
    let mut survey = FolderSurvey::new(agents, state, namespace, [folder]);
    survey.search().await;
    let nodes = match survey.locate(folder) {
        Whereabouts::Whole(nodes) => nodes,
        // The recorded sizes are those on the node of the first rank.
        Whereabouts::Spread(nodes) => nodes.into_iter().take(1).collect(),
        Whereabouts::Missing(_) => return false,
    };

    let about = question::About::EntrySizes(survey.to_wire(folder));
    let questions = nodes.iter().map(|node| (*node, about.clone())).collect();
    let answers = agents.ask_each(questions, MEASURING_TIMEOUT).await;
    nodes.iter().all(|node| match answers.get(node) {
        Some(answer::What::EntrySizes(present)) => sizes
            .iter()
            .all(|(name, recorded)| present.bytes.get(name).is_some_and(|bytes| bytes >= recorded)),
        _ => false,
    })
}

/// Returns whether a step could get an artifact, from the nodes that wrote it or from a copy.
async fn is_on_nodes(agents: &Arc<AgentCalls>, state: &State, namespace: &str, uri: &str) -> bool {
    let about = match uri.strip_prefix(Runs::CLAIM_ROOT) {
        Some(path) => question::About::Artifact(format!("{namespace}/{path}")),
        None => question::About::File(uri.to_owned()),
    };
    let answers = agents.ask_all(about, NODE_LOOKUP_TIMEOUT).await;
    let has_file = answers.values().any(|answer| *answer == answer::What::HasFile(true));

    let Some(folder) = StepFolder::of_artifact(uri) else { return has_file };
    let mut survey = FolderSurvey::new(agents, state, namespace, [folder]);
    if has_file && survey.has_one_writer(folder) {
        return true;
    }

    survey.search().await;
    match survey.locate(folder) {
        // A step on a node that has the rest of the original would use that.
        Whereabouts::Whole(nodes) => {
            has_file || nodes.iter().all(|node| !survey.has_original(*node, folder))
        }
        Whereabouts::Spread(_) => has_file,
        Whereabouts::Missing(_) => false,
    }
}
