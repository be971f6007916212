//! How many threads the processes of a replica get. The number can change numerical results, so it
//! never depends on what else runs.

use serde::{Deserialize, Serialize};

use crate::{ResourceName, RoleSpec, UsageRate};

/// The number of threads of the run whose checkpoint a new job continues.
pub const RESUME_THREADS_VARIABLE: &str = "MUSTER_RESUME_THREADS";

/// The value that Muster has given `OMP_NUM_THREADS`. It is missing if the user has set that.
pub const CHOSEN_THREADS_VARIABLE: &str = "MUSTER_THREADS";

/// What a replica asks for, as far as its threads depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThreadRequest {
    /// The main container's CPU request, else its limit, else 0.
    pub milli_cpus: u64,
    pub milli_gpus: u64,
    pub processes: u32,
}

impl ThreadRequest {
    pub fn of(role: &RoleSpec) -> Self {
        let main = role.pod.main_container();
        let cpus = [&main.requests, &main.limits].map(|amounts| amounts.get(&ResourceName::cpu()));
        Self {
            milli_cpus: cpus.into_iter().find(|amount| *amount > 0).unwrap_or(0),
            milli_gpus: UsageRate::of(&role.pod.request(), role.gpu_share()).milli_gpus,
            processes: role.processes,
        }
    }

    /// The threads of a process if `replicas` of its gang have these cores to themselves.
    /// Fractions are rounded down: one thread too many costs more than one too few.
    pub fn alone(self, milli_cpus: u64, replicas: u32) -> u64 {
        let share = match self.milli_cpus {
            0 => milli_cpus / u64::from(replicas.max(1)),
            requested => requested,
        };
        (share / 1000 / u64::from(self.processes.max(1))).max(1)
    }

    /// Like [`Self::alone`], but leaves cores for the node's other GPUs or, without GPUs, for the
    /// other trials of its experiment.
    pub fn shared(self, node: UsageRate, replicas: u32, parallel_trials: u32) -> u64 {
        if self.milli_gpus == 0 {
            return self.alone(node.milli_cpus, replicas.saturating_mul(parallel_trials.max(1)));
        }
        let all_gpus = node.milli_gpus.max(self.milli_gpus);
        let share = node.milli_cpus.saturating_mul(self.milli_gpus) / all_gpus;
        self.alone(share, 1).min(self.alone(node.milli_cpus, replicas))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_follows_the_request_then_the_gpus_then_the_trials() {
        let node = UsageRate { milli_cpus: 64_000, milli_gpus: 8000 };
        for (milli_cpus, milli_gpus, processes, replicas, trials, expected) in [
            (0, 0, 1, 1, 1, 64),
            (0, 0, 2, 2, 4, 4),
            (0, 0, 1, 1, 100, 1),
            (0, 500, 1, 1, 1, 4),
            (0, 2000, 2, 3, 1, 8),
            (0, 8000, 1, 1, 4, 64),
            (20_000, 1000, 2, 2, 4, 10),
        ] {
            let request = ThreadRequest { milli_cpus, milli_gpus, processes };
            assert_eq!(request.shared(node, replicas, trials), expected, "{request:?}");
        }
    }
}
