//! Measures the CPU and memory of the backends that scale by them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_model::routes::{Backend, ScaleMetric};
use muster_model::{JobId, ResourceName};
use muster_proto::v1::{UsageWanted, answer, question};
use muster_sessions::AgentCalls;
use muster_state::State;

/// How often the agents are asked.
pub(crate) const USAGE_INTERVAL: Duration = Duration::from_secs(5);
const AGENT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    at_millis: u64,
    cpu_millis: u64,
    memory: u64,
}

pub(crate) type Readings = BTreeMap<JobId, Reading>;

/// Asks the nodes on which the replicas of `jobs` run.
pub(crate) async fn read(calls: Arc<AgentCalls>, state: Arc<State>, jobs: Vec<JobId>) -> Readings {
    let mut questions = BTreeMap::new();
    for replica in jobs.iter().filter_map(|job| state.ready_replica(*job)) {
        questions.insert(replica.node, question::About::Usage(UsageWanted {}));
    }
    let mut readings = Readings::new();
    for answer in calls.ask_each(questions, AGENT_TIMEOUT).await.into_values() {
        let answer::What::Usage(measured) = answer else { continue };
        for replica in measured.replicas {
            let Some((id, usage)) = replica.replica.zip(replica.usage) else { continue };
            let reading =
                Reading { at_millis: usage.at_ms, cpu_millis: usage.cpu_ms, memory: usage.memory };
            readings.insert(JobId(id.job), reading);
        }
    }
    // A replica that is still loading its model uses more than it will later.
    readings.retain(|job, _| state.ready_replica(*job).is_some());
    readings
}

/// The last two readings.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    previous: Readings,
    latest: Readings,
}

impl Usage {
    pub(crate) fn record(&mut self, readings: Readings) {
        self.previous = std::mem::replace(&mut self.latest, readings);
    }

    /// Returns the average use of the backend's metric by its replicas, in percent of their
    /// request.
    pub(crate) fn percent(&self, state: &State, backend: &Backend) -> Option<f64> {
        let of_job = |job: &JobId| {
            let latest = self.latest.get(job)?;
            let request = state.job(*job)?.gang.request();
            let (used, requested) = if backend.scaling.metric == ScaleMetric::Cpu {
                let previous = self.previous.get(job)?;
                let span = latest.at_millis.checked_sub(previous.at_millis)?;
                let used = latest.cpu_millis.checked_sub(previous.cpu_millis)?;
                ((used * 1000).checked_div(span)?, request.get(&ResourceName::cpu()))
            } else {
                (latest.memory, request.get(&ResourceName::memory()))
            };
            (requested > 0).then(|| 100.0 * used as f64 / requested as f64)
        };
        let shares: Vec<f64> = backend.jobs.iter().filter_map(of_job).collect();
        (!shares.is_empty()).then(|| shares.iter().sum::<f64>() / shares.len() as f64)
    }
}
