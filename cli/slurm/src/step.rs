//! The step in which a job's daemons run, with one task on each node.
//!
//! At a preemption or a time limit, Slurm warns only the tasks of steps. The children of the batch
//! script are killed at once.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::IpAddr;
use std::process::Command;
use std::{fs, io};

use muster_model::matches_any_pattern as matches_any;
use rustix::process::{Pid, Signal, kill_process};

use crate::variables::HIDDEN_PREFIX;

/// Variables that `srun` would take as options, although they are meant for the user's own steps.
/// Since Slurm 23.11, `SLURM_CPUS_PER_TASK` cancels `--whole`.
const OPTION_VARIABLES: &str = "SLURM_NTASKS* SLURM_NPROCS SLURM_GPUS SLURM_GPUS_PER_* \
    SLURM_TRES_* SLURM_GPU_BIND SLURM_CPUS_PER_* SLURM_DISTRIBUTION SLURM_CPU_BIND* SLURM_HINT \
    SLURM_MEM_BIND* SLURM_LABELIO SLURM_STD* SLURM_EXACT SLURM_EXCLUSIVE SLURM_EXPORT_ENV \
    SLURM_TIMELIMIT SRUN_*";

/// Returns the command that runs `program` once on each node, with all of the job's resources.
/// Its standard input goes to all tasks.
pub fn command(
    nodes: u32,
    gpus_per_node: u32,
    other_resources: &BTreeMap<String, u64>,
    program: &OsStr,
) -> Command {
    let mut command = Command::new("srun");
    for (name, value) in std::env::vars_os() {
        if let Some(name) = name.to_str().filter(|name| matches_any(OPTION_VARIABLES, name)) {
            command.env_remove(name).env(format!("{HIDDEN_PREFIX}{name}"), value);
        }
    }
    // A rank that exceeds the memory must not take the daemons with it. Before 24.11, `srun` would
    // refuse the option for this.
    command.env("SLURM_OOM_KILL_STEP", "0");

    command.args([format!("--nodes={nodes}"), format!("--ntasks={nodes}")]);
    command.args(["--ntasks-per-node=1", "--overlap", "--whole", "--cpu-bind=none"]);
    command.args(["--mpi=none", "--export=ALL", "--job-name=muster", "--input=all"]);
    // If Slurm stopped the other tasks when one ends, they would take that for the job's end.
    command.args(["--kill-on-bad-exit=0", "--no-kill", "--wait=0"]);
    if gpus_per_node > 0 {
        // A step that names one generic resource inherits no other.
        let mut resources = vec![format!("gpu:{gpus_per_node}")];
        resources.extend(other_resources.iter().map(|(name, count)| format!("{name}:{count}")));
        command.arg(format!("--gres={}", resources.join(",")));
    }
    command.arg(program);
    command
}

/// Lets a step outlive the `srun` with this process id, so that its tasks get SIGTERM when the
/// script ends. Does nothing for another program, such as a site's wrapper.
///
/// `srun` forks a helper that kills the step when `srun` dies. At the end of a script, Slurm kills
/// both, and the helper sometimes acts first.
pub fn detach(srun: u32) -> io::Result<()> {
    let is_srun =
        |pid: &str| fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|it| it.ends_with("srun"));
    let children = |pid: &str| fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let srun = srun.to_string();
    if !is_srun(&srun) {
        return Ok(());
    }
    for child in children(&srun)?.split_whitespace() {
        // Unlike a real `srun` below a wrapper of that name, the helper has no children.
        if is_srun(child)
            && children(child)?.is_empty()
            && let Some(pid) = child.parse().ok().and_then(Pid::from_raw)
        {
            kill_process(pid, Signal::KILL)?;
        }
    }
    Ok(())
}

/// Returns the position in the allocation of the node on which this task runs.
pub fn node_index() -> Option<u32> {
    std::env::var("SLURM_NODEID").ok()?.parse().ok()
}

/// Whether this process is a task itself, and so gets the signals that Slurm sends to tasks.
pub fn is_task() -> bool {
    std::env::var("SLURM_TASK_PID").is_ok_and(|pid| pid == std::process::id().to_string())
}

/// Returns Slurm's name for the node on which this task runs.
pub fn node_name() -> Option<String> {
    std::env::var("SLURMD_NODENAME").ok()
}

/// Returns the address of the machine that has started this step.
pub fn launch_address() -> Option<IpAddr> {
    std::env::var("SLURM_LAUNCH_NODE_IPADDR").ok()?.parse().ok()
}
