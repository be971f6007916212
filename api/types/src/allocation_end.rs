//! Why a job was suspended when the Slurm allocation in which it runs came to an end.

use serde_json::Value;

use crate::annotations::ALLOCATION_END;
use crate::metadata::ObjectMeta;

/// What ends an allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllocationEnd {
    /// The time limit is near.
    TimeLimit,
    /// A node has stayed away.
    NodeLost,
    /// Slurm has sent SIGTERM, because it cancels, preempts or requeues the job.
    Terminated,
    /// The previous attempt has ended without suspending the job.
    Requeued,
}

impl AllocationEnd {
    const ALL: [Self; 4] = [Self::TimeLimit, Self::NodeLost, Self::Terminated, Self::Requeued];

    /// Returns the value of [`ALLOCATION_END`] for a suspension that starts `generation`.
    pub fn annotation(self, generation: u64) -> String {
        let reason = match self {
            Self::TimeLimit => "time-limit",
            Self::NodeLost => "node-lost",
            Self::Terminated => "terminated",
            Self::Requeued => "requeued",
        };
        format!("{generation}:{reason}")
    }

    /// Returns what has suspended a job in `generation`. An earlier suspension does not count.
    pub fn of(manifest: &Value, generation: u64) -> Option<Self> {
        let value = manifest.annotation(ALLOCATION_END)?;
        Self::ALL.into_iter().find(|end| end.annotation(generation) == value)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_current_suspension_counts() {
        for end in AllocationEnd::ALL {
            let mut manifest = json!({});
            manifest.set_annotation(ALLOCATION_END, end.annotation(2));
            assert_eq!(AllocationEnd::of(&manifest, 2), Some(end));
            assert_eq!(AllocationEnd::of(&manifest, 4), None);
        }
    }
}
