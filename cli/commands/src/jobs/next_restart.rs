//! Whether the next restart of a running job will be warm, and why not.

use std::collections::BTreeMap;

use muster_client::{Client, api};
use muster_disk::human_size;
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::output::line;

const MAX_NAMED_REPLICAS: usize = 3;
const NO_ANSWER: &str = "unknown: the node has not answered";

#[derive(Debug, Default)]
pub(crate) struct NextRestart {
    /// The replicas that would start cold, by the reason.
    cold: BTreeMap<String, Vec<String>>,
    /// How many running replicas have not been reported on.
    unknown: usize,
    standby_memory: u64,
}

impl NextRestart {
    /// Asks the nodes. Returns `None` unless the object is a job with running replicas.
    pub(crate) async fn of(client: &Client, job: &api::Object) -> Result<Option<Self>, Failure> {
        let (Some(summary), Some(reference)) = (&job.summary, &job.r#ref) else { return Ok(None) };
        let running: usize = summary.roles.iter().map(|role| role.running as usize).sum();
        if running == 0 {
            return Ok(None);
        }

        let usage = client.usage(&reference.namespace).await?;
        let mut next = Self { unknown: running, ..Self::default() };
        for replica in usage.nodes.into_iter().flat_map(|node| node.replicas) {
            let is_own = replica.job.is_some_and(|job| job.uid == reference.uid);
            let (true, Some(found)) = (is_own, replica.next_restart) else { continue };
            next.unknown = next.unknown.saturating_sub(1);
            next.standby_memory += found.standby_memory;
            if !found.warm {
                next.cold.entry(found.reason).or_default().push(replica.replica);
            }
        }
        Ok(Some(next))
    }

    fn is_warm(&self) -> bool {
        self.cold.is_empty() && self.unknown == 0
    }

    /// Returns one reason why the restart would not be warm.
    pub(crate) fn cold_reason(&self) -> Option<String> {
        let unknown = (self.unknown > 0).then(|| NO_ANSWER.to_owned());
        self.cold.keys().next().cloned().or(unknown)
    }

    pub(crate) fn to_json(&self) -> Value {
        let cold = self.cold.iter();
        let cold = cold.map(|(reason, replicas)| json!({"reason": reason, "replicas": replicas}));
        json!({
            "warm": self.is_warm(),
            "cold": cold.collect::<Vec<_>>(),
            "unknownReplicas": self.unknown,
            "standbyMemoryBytes": self.standby_memory,
        })
    }

    pub(crate) fn print(&self) {
        line("\nNext restart:");
        if self.is_warm() && self.standby_memory == 0 {
            line("  warm (from a fork server)");
        } else if self.is_warm() {
            line(format!("  warm (standbys hold {})", human_size(self.standby_memory)));
        }

        for (reason, replicas) in &self.cold {
            let mut names = replicas[..replicas.len().min(MAX_NAMED_REPLICAS)].join(", ");
            if replicas.len() > MAX_NAMED_REPLICAS {
                names = format!("{names} and {} more", replicas.len() - MAX_NAMED_REPLICAS);
            }
            line(format!("  cold: {reason} ({names})"));
        }
        if self.unknown > 0 {
            line(format!("  {NO_ANSWER}"));
        }
    }
}
