//! Tells the user how many threads the processes of a run get.

use muster_model::run_record::THREADS_VARIABLE;
use muster_model::threads::{RESUME_THREADS_VARIABLE, ThreadRequest};
use muster_model::{Quantity, UsageRate};

use crate::manifest::TrainingSpec;

/// Returns the line about the number of threads, unless the program chooses them itself.
pub fn describe(training: &TrainingSpec, parallel_trials: u32) -> Option<String> {
    if let Some(value) = variable(training, THREADS_VARIABLE) {
        return Some(format!("threads: {value} for each process, from {THREADS_VARIABLE}"));
    }
    let request = request(training)?;
    let resumed = variable(training, RESUME_THREADS_VARIABLE).and_then(|text| text.parse().ok());
    let trials = parallel_trials.div_ceil(nodes(training).count().max(1) as u32);
    let counts = nodes(training).map(|node| match resumed {
        Some(count) => request.alone(node.milli_cpus, 1).min(count),
        None => request.shared(node, 1, trials),
    });
    let counts: Vec<u64> = counts.collect();
    let most = counts.iter().max()?;

    // Replicas without requests divide the cores if they are placed on one node.
    let may_divide = training.nodes > 1 && request.milli_cpus == 0 && request.milli_gpus == 0;
    let may_be_fewer = (may_divide && *most > 1) || counts.iter().any(|count| count < most);
    Some(format!("threads: {}{most} for each process", if may_be_fewer { "up to " } else { "" }))
}

/// Like [`describe`], for a job that runs again and has `recorded` its number.
pub fn describe_kept(training: &TrainingSpec, recorded: Option<u32>) -> Option<String> {
    if training.cpus.is_some() || request(training).is_none() {
        return describe(training, 1);
    }
    let count = recorded.map(|count| format!("{count} for each process ")).unwrap_or_default();
    Some(format!("threads: {count}as before, unless you have changed the job's size"))
}

/// Gives a new job the threads of the run that it continues. A run that has not `recorded` them had
/// all cores of its node.
pub fn inherit(training: &mut TrainingSpec, recorded: Option<u64>) {
    let Some(request) = request(training).filter(|request| request.milli_cpus == 0) else { return };
    let whole = nodes(training).map(|node| request.alone(node.milli_cpus, 1)).max();
    let Some(count) = recorded.or(whole) else { return };
    training.env.retain(|(name, _)| name != RESUME_THREADS_VARIABLE);
    if nodes(training).any(|node| request.shared(node, 1, 1) != count) {
        training.env.push((RESUME_THREADS_VARIABLE.to_owned(), count.to_string()));
    }
}

/// Returns `None` if the user or the program chooses the threads.
fn request(training: &TrainingSpec) -> Option<ThreadRequest> {
    let is_chosen = training.is_launcher
        || training.is_ray_driver
        || training.scheduling.array.is_some()
        || variable(training, THREADS_VARIABLE).is_some();
    let cpus = training.cpus.as_ref().and_then(|text| text.parse::<Quantity>().ok()?.millis());
    (!is_chosen).then(|| ThreadRequest {
        milli_cpus: cpus.unwrap_or(0),
        milli_gpus: training.gpu_share.map_or(training.gpus * 1000, u64::from),
        processes: training.processes,
    })
}

fn nodes(training: &TrainingSpec) -> impl Iterator<Item = UsageRate> {
    let fitting = training.node_sizes.iter().filter(|node| node.gpus >= training.gpus);
    fitting.map(|node| UsageRate { milli_gpus: node.gpus * 1000, milli_cpus: node.cores * 1000 })
}

fn variable<'t>(training: &'t TrainingSpec, wanted: &str) -> Option<&'t str> {
    training.env.iter().rfind(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
}
