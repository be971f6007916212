//! Checks whether artifacts still exist.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_buckets::Location;
use muster_controllers::Runs;
use muster_pipelines::in_bucket;
use muster_proto::v1::{answer, question};
use muster_sessions::AgentCalls;
use muster_state::State;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Timeouts for looking up a file on the nodes and in a bucket.
const NODE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const BUCKET_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits concurrent lookups, because a large parallel loop checks all of its results at once.
static LOOKUP_PERMITS: Semaphore = Semaphore::const_new(16);

/// Returns whether every URI exists, on some node or in its bucket.
pub(crate) async fn all_exist(
    agents: &Arc<AgentCalls>,
    state: &State,
    namespace: &str,
    uris: &BTreeSet<String>,
) -> bool {
    let _permit = LOOKUP_PERMITS.acquire().await;
    for uri in uris {
        let exists = if in_bucket(uri) {
            let Ok(location) =
                Location::new(uri, |name| Runs::storage_setting(state, namespace, name))
            else {
                return false;
            };
            matches!(timeout(BUCKET_LOOKUP_TIMEOUT, location.exists()).await, Ok(Ok(true)))
        } else {
            let about = match uri.strip_prefix(Runs::CLAIM_ROOT) {
                Some(path) => question::About::Artifact(format!("{namespace}/{path}")),
                None => question::About::File(uri.clone()),
            };
            let answers = agents.ask_all(about, NODE_LOOKUP_TIMEOUT).await;
            answers.values().any(|answer| *answer == answer::What::HasFile(true))
        };
        if !exists {
            return false;
        }
    }
    true
}
