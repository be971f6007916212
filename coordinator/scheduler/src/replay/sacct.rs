//! What is particular to the output of Slurm's `sacct -P`.

/// The column that has a job's GPUs. It marks a file as one of `sacct`.
pub(super) const RESOURCES: &str = "alloctres";

/// The columns that count only in the output of `sacct`.
const OWN_COLUMNS: [&str; 4] = ["account", "elapsed", "elapsedraw", "jobid"];

/// What `sacct` prints for a start or an end that has not happened.
pub(super) const MISSING_TIMES: [&str; 2] = ["Unknown", "None"];

/// Whether a column is ignored. Slurm's priority is a score for the order of waiting jobs, whereas
/// that of a trace preempts.
pub(super) fn ignores(column: &str, is_sacct: bool) -> bool {
    if is_sacct { column == "priority" } else { OWN_COLUMNS.contains(&column) }
}

pub(super) fn is_billed(resources: &str) -> bool {
    resources.split(',').any(|resource| resource.starts_with("billing="))
}

/// The GPUs in a list such as `cpu=8,gres/gpu=2,gres/gpu:a100=2`, or `None` if it is malformed.
pub(super) fn gpus(resources: &str) -> Option<u32> {
    let mut of_models = 0u32;
    for resource in resources.split(',').filter(|resource| !resource.is_empty()) {
        let (name, amount) = resource.split_once('=')?;
        if name == "gres/gpu" {
            return amount.parse().ok();
        }
        if name.starts_with("gres/gpu:") {
            of_models = of_models.checked_add(amount.parse().ok()?)?;
        }
    }
    Some(of_models)
}
