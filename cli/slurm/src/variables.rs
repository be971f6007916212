//! Which variables of a Slurm job its programs get.

use std::collections::BTreeMap;

use muster_model::matches_any_pattern as matches_any;

// In these lists, `*` at the start or the end of a pattern stands for any text.

/// Slurm's variables.
const SLURM: &str = "SLURM_* SLURMD_* SRUN_*";
/// Variables that describe tasks and steps, which libraries would take for their ranks, and the
/// token for Slurm's API.
const OF_STEP: &str = "SLURM_JWT SLURM_NTASKS* SLURM_NPROCS SLURM_PROCID SLURM_LOCALID \
    SLURM_NODEID SLURM_GTIDS SLURM_TASK_PID SLURM_TASKS_PER_NODE SLURM_STEP* SLURM_SRUN_* SRUN_* \
    SLURM_LAUNCH_NODE_IPADDR SLURM_CPU_BIND* SLURM_MEM_BIND* SLURM_DISTRIBUTION SLURM_MPI_TYPE \
    SLURM_PMI* SLURM_PTY_* SLURM_OVERLAP SLURM_WHOLE SLURM_UMASK SLURM_EXPORT_ENV \
    SLURM_OOM_KILL_STEP";
/// Variables that have another value on each node.
const OF_NODE: &str = "SLURMD_* SLURM_CPUS_ON_NODE SLURM_GPUS_ON_NODE SLURM_JOB_GPUS \
    SLURM_TOPOLOGY_* HOSTNAME *_VISIBLE_DEVICES GPU_DEVICE_ORDINAL";
/// Variables for which a shell or a launcher gives each process its own value.
const OF_PROCESS: &str = "_ PWD OLDPWD SHLVL TORCHELASTIC_* MASTER_ADDR MASTER_PORT RANK \
    LOCAL_RANK WORLD_SIZE LOCAL_WORLD_SIZE";

/// The prefix under which a variable reaches the tasks without being read by `srun`.
pub(crate) const HIDDEN_PREFIX: &str = "SRUN_HIDDEN_";

/// Returns the variables of a task that describe its job and its node.
pub fn of_job(task: &[(String, String)]) -> Vec<(String, String)> {
    let hidden = task.iter().filter_map(|(name, value)| {
        Some((name.strip_prefix(HIDDEN_PREFIX)?.to_owned(), value.clone()))
    });
    let mut all: BTreeMap<String, String> = task.iter().cloned().chain(hidden).collect();
    all.retain(|name, _| matches_any(SLURM, name) && !matches_any(OF_STEP, name));
    all.into_iter().collect()
}

/// Whether a program inherits a variable from the job's script.
pub fn is_inherited(name: &str) -> bool {
    ![OF_STEP, OF_NODE, OF_PROCESS].iter().any(|list| matches_any(list, name))
}

/// Whether Slurm sets a variable, which may therefore differ between the attempts of a job.
pub fn is_set_by_slurm(name: &str) -> bool {
    matches_any(SLURM, name)
}

/// Whether Slurm has named GPUs for this process. Without them, it sets no variable at all.
pub fn has_named_gpus() -> bool {
    let names = ["CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"];
    names.iter().any(|name| std::env::var_os(name).is_some())
}

/// Returns the number of GPUs that the job has on the script's node.
pub fn gpus_on_node() -> Option<u32> {
    std::env::var("SLURM_GPUS_ON_NODE").ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_learns_of_its_job_but_not_of_tasks() {
        for (name, is_of_job, is_from_script) in [
            ("SLURM_ARRAY_TASK_ID", true, true),
            ("SLURM_CPUS_PER_TASK", true, true),
            ("SRUN_HIDDEN_SLURM_CPUS_PER_TASK", true, false),
            ("SRUN_HIDDEN_SLURM_NTASKS", false, false),
            ("SLURMD_NODENAME", true, false),
            ("SLURM_NTASKS", false, false),
            ("SLURM_PROCID", false, false),
            ("SLURM_JWT", false, false),
            ("CUDA_VISIBLE_DEVICES", false, false),
            ("SCRATCH", false, true),
            ("HF_TOKEN", false, true),
        ] {
            let passed = of_job(&[(name.to_owned(), String::new())]);
            assert_eq!(
                (passed.len() == 1, is_inherited(name)),
                (is_of_job, is_from_script),
                "{name}"
            );
        }
    }
}
