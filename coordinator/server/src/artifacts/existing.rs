//! Whether artifacts are still there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use muster_buckets::Location;
use muster_controllers::Runs;
use muster_model::ObjectKey;
use muster_pipelines::in_bucket;
use muster_proto::v1::{answer, question};
use muster_sessions::AgentCalls;
use muster_state::State;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// How long nodes, and the server of a bucket, may take to look for a file.
const OF_NODES: Duration = Duration::from_secs(2);
const OF_BUCKETS: Duration = Duration::from_secs(10);

/// A wide loop asks for all of its results at once.
static TURNS: Semaphore = Semaphore::const_new(16);

/// Whether each of these URIs is on some node or in its bucket.
pub(crate) async fn are_there(
    agents: &Arc<AgentCalls>,
    state: &State,
    namespace: &str,
    uris: &BTreeSet<String>,
) -> bool {
    let _turn = TURNS.acquire().await;
    for uri in uris {
        let is_there = if in_bucket(uri) {
            let Ok(location) = Location::new(uri, |name| setting(state, namespace, name)) else {
                return false;
            };
            matches!(timeout(OF_BUCKETS, location.exists()).await, Ok(Ok(true)))
        } else {
            let answers = agents.ask_all(question::About::File(uri.clone()), OF_NODES).await;
            answers.values().any(|answer| *answer == answer::What::HasFile(true))
        };
        if !is_there {
            return false;
        }
    }
    true
}

fn setting(state: &State, namespace: &str, name: &str) -> Option<String> {
    let key = ObjectKey {
        resource: "secrets".into(),
        namespace: namespace.into(),
        name: Runs::STORAGE.into(),
    };
    let secret: Value = serde_json::from_str(&state.tables().objects.get(&key)?.json).ok()?;
    String::from_utf8(BASE64_STANDARD.decode(secret["data"][name].as_str()?).ok()?).ok()
}
