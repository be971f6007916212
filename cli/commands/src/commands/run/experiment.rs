//! `muster run` for experiments: follows each one until it ends, and prints its best trial.

pub(crate) mod earlier;
mod status;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use muster_client::api::watch_event::Type;
use muster_client::{Client, api};
use muster_kinds::experiments::{EXPERIMENTS, ExperimentStatus};
use muster_kinds::{ResourceStatus, parse_documents};
use muster_model::ObjectMeta;
use muster_model::annotations::JobOptions;
use serde_json::Value;

use self::earlier::Earlier;
use self::status::{has_ended, job_of};
use super::args::Run;
use super::node_files::{self, namespace_option};
use crate::args::{Format, Global};
use crate::cluster::deletion::{self, DeleteOptions};
use crate::cluster::submit::{
    ApplyOptions, is_bad_manifest, refused, show_warnings, submit, submit_accepted,
};
use crate::cluster::watch::Watch;
use crate::commands::cp;
use crate::commands::experiment::results::Results;
use crate::exit::{EXIT_JOB_FAILED, Failure};
use crate::files::Manifest;
use crate::jobs::outputs;
use crate::json::decode;
use crate::output::{Spinner, line, print_message, print_value, printable, stderr_is_terminal};
use crate::project::fetched;
use crate::target::is_job;
use crate::target::{Target, watch_of};

/// Without a terminal, progress is printed at most this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const PACKAGES_ADVICE: &str = "name the packages in the annotation muster.dev/packages of the \
    trial's pod template, or set muster.dev/environment: host there to use your active virtual \
    environment";

/// Returns whether the manifests contain experiments, and no jobs that could be followed.
pub(super) fn should_follow(manifests: &[Manifest]) -> bool {
    let documents = |manifest: &Manifest| parse_documents(&manifest.bytes).unwrap_or_default();
    let kinds = manifests.iter().flat_map(documents);
    let kinds: Vec<Value> = kinds.map(|document| document.value["kind"].clone()).collect();
    let is_job = |kind: &Value| kind.as_str().is_some_and(is_job);
    kinds.iter().any(|kind| kind == "Experiment") && !kinds.iter().any(is_job)
}

/// Checks that manifests have experiments, and makes all trials keep their jobs unless an
/// experiment says otherwise.
pub(super) fn prepare_search(manifests: &mut [Manifest]) -> Result<(), Failure> {
    // An unreadable manifest is refused later, when it is submitted.
    let are_readable = manifests.iter().all(|it| parse_documents(&it.bytes).is_ok());
    if are_readable && !should_follow(manifests) {
        return Err(Failure::usage(
            "`muster search` takes manifests with a Katib Experiment, and without jobs; submit \
             others with `muster run`",
        ));
    }

    for manifest in manifests {
        let documents = parse_documents(&manifest.bytes).unwrap_or_default();
        let mut documents: Vec<Value> = documents.into_iter().map(|it| it.value).collect();
        let mut is_changed = false;
        for experiment in documents.iter_mut().filter(|it| it["kind"] == "Experiment") {
            if let Some(Value::Object(template)) = experiment.pointer_mut("/spec/trialTemplate")
                && !template.contains_key("retain")
            {
                template.insert("retain".into(), true.into());
                is_changed = true;
            }
        }
        if is_changed {
            manifest.set_documents(&documents);
        }
    }
    Ok(())
}

/// Submits experiments and follows them.
pub(super) async fn run(
    client: &Client,
    global: &Global,
    args: &Run,
    manifests: &[Manifest],
) -> Result<ExitCode, Failure> {
    let mut experiments = Vec::new();
    let mut warned: Vec<String> = Vec::new();
    for manifest in manifests {
        make_way(client, global, manifest).await?;
        let reply =
            submit_accepted(client, manifest, &global.namespace, ApplyOptions::default()).await?;
        reply.applied.iter().for_each(show_warnings);
        warned.extend(reply.applied.iter().flat_map(|applied| applied.warnings.clone()));
        let applied = reply.applied.into_iter().filter_map(|applied| applied.r#ref);
        experiments.extend(applied.filter(|reference| reference.kind == "Experiment"));
    }
    Box::pin(follow_all(client, global, args, &experiments, &warned)).await
}

/// Deletes the ended experiments that a manifest runs again.
async fn make_way(client: &Client, global: &Global, manifest: &Manifest) -> Result<(), Failure> {
    let mut ended = Vec::new();
    for document in parse_documents(&manifest.bytes).unwrap_or_default() {
        let new = document.value;
        let name = if new["kind"] == "Experiment" { new.given_name() } else { None };
        let Some(name) = name else { continue };

        let namespace = new.namespace().unwrap_or(&global.namespace);
        // If the name is invalid, the submission says so.
        match Earlier::fetch(client, namespace, name).await.ok().flatten() {
            Some(earlier) if !earlier.has_ended() => print_message(format!(
                "{name} is already running; to start anew, run `muster experiment stop {}{name}` \
                 first",
                namespace_option(&earlier.reference)
            )),
            Some(earlier) if earlier.is_continued_by(&new) => {
                print_message(format!("continuing {name} with a larger budget"));
            }
            earlier => ended.extend(earlier),
        }
    }

    if ended.is_empty() {
        return Ok(());
    }

    let options = ApplyOptions { dry_run: true, ..ApplyOptions::default() };
    let mut refusals = submit(client, manifest, &global.namespace, options).await?.refused;
    refusals.retain(is_bad_manifest);
    if !refusals.is_empty() {
        return Err(refused(manifest, &refusals));
    }
    for earlier in ended {
        earlier.replace(client, global).await?;
    }

    Ok(())
}

/// Follows experiments one after the other, and prints their results. `warned` has the warnings
/// that were printed at submission.
pub(super) async fn follow_all(
    client: &Client,
    global: &Global,
    args: &Run,
    experiments: &[api::Ref],
    warned: &[String],
) -> Result<ExitCode, Failure> {
    let mut results = Vec::new();
    let mut exit = ExitCode::SUCCESS;
    for experiment in experiments {
        if args.detach {
            line(format!("experiment/{}", experiment.name));
            continue;
        }

        let ended = follow(client, experiment, warned).await?;
        let status = ExperimentStatus::of(&ended)?;
        let failed = status.failure();
        if let Some(reason) = failed {
            print_message(format!("{}: {reason}", experiment.name));
            exit = ExitCode::from(EXIT_JOB_FAILED);
        } else if status.was_stopped() {
            print_message(format!("{} was stopped", experiment.name));
        }

        if status.best_trial().is_some() {
            report_missing_results(client, &ended, &status).await;
        }

        let best_job = match status.best_trial() {
            Some(trial) => job_of(client, experiment, trial).await,
            None => None,
        };
        if matches!(args.output.output, Format::Json | Format::Yaml) {
            results.push(ended);
        } else if let Some(best) = best(&ended["spec"], &status) {
            line(best);
        } else if failed.is_none() {
            print_message(format!("{}: no trial has reported the objective", experiment.name));
            exit = ExitCode::from(EXIT_JOB_FAILED);
        }

        if args.rm {
            warn_of_deletion(client, experiment, status.best_trial()).await;
        }
        clean_up(client, global, args, experiment, best_job.as_ref()).await?;
    }

    if !results.is_empty() {
        print_value(&Value::Array(results), args.output.output)?;
    }
    Ok(exit)
}

/// Says how many trials of an experiment have no result, if any.
async fn report_missing_results(client: &Client, experiment: &Value, status: &ExperimentStatus) {
    let name = experiment.name();
    let mut missing = status.counts.trials_failed + status.counts.trial_metrics_unavailable;
    // The status does not count the trials that have succeeded without a result.
    if status.first_failure.is_some() {
        match Results::fetch(client, experiment).await {
            Ok(results) => missing += results.discarded().len(),
            Err(failure) => {
                print_message(format!("warning: cannot read the trials of {name}: {failure}"));
            }
        }
    }
    if missing > 0 {
        let trials = status.counts.trials;
        print_message(format!("{name}: no result from {missing} of {trials} trials"));
    }
}

/// Names the files that are deleted with the trials of an experiment, `except` those of one trial.
pub(crate) async fn warn_of_deletion(client: &Client, experiment: &api::Ref, except: Option<&str>) {
    // If the experiment cannot be read, its deletion says why.
    let Ok(Some(found)) = Earlier::fetch(client, &experiment.namespace, &experiment.name).await
    else {
        return;
    };
    if JobOptions::of(&found.object).folder.is_none() {
        return;
    }
    let trials = match Results::fetch(client, &found.object).await {
        Ok(results) => results.trials.iter().map(|trial| trial.name.clone()).collect::<Vec<_>>(),
        Err(failure) => {
            let name = &experiment.name;
            return print_message(format!("warning: files may be deleted with {name}: {failure}"));
        }
    };

    for trial in trials.iter().filter(|trial| except != Some(trial.as_str())) {
        if let Some(job) = job_of(client, experiment, trial).await {
            outputs::warn_of_deletion(client, &job).await;
        }
    }
}

/// Carries out `--fetch` for the best trial, and `--rm`.
async fn clean_up(
    client: &Client,
    global: &Global,
    args: &Run,
    experiment: &api::Ref,
    best_job: Option<&api::Ref>,
) -> Result<(), Failure> {
    match (best_job, &args.fetch) {
        (Some(job), Some(to)) => {
            let coverage = fetched::remember(global, to, cp::fetch(client, job, to)).await?;
            if args.rm && coverage != cp::Coverage::Complete {
                node_files::report_kept(experiment, job, coverage);
                return Ok(());
            }
        }
        (Some(job), None) => node_files::report(client, job, args.rm).await,
        (None, Some(_)) => print_message("nothing to fetch: there is no job of a best trial"),
        (None, None) => {}
    }
    if args.rm {
        let target = Target { kind: EXPERIMENTS.into(), name: experiment.name.clone() };
        deletion::delete(client, &experiment.namespace, &target, DeleteOptions::default()).await?;
    } else if best_job.is_some() && !args.quiet {
        let name = &experiment.name;
        let option = namespace_option(experiment);
        print_message(format!(
            "all trials: `muster describe {option}experiment {name}`, `muster experiment export \
             {option}{name}`"
        ));
    }
    Ok(())
}

/// Shows the progress of an experiment until it ends, and returns the final object.
async fn follow(
    client: &Client,
    experiment: &api::Ref,
    warned: &[String],
) -> Result<Value, Failure> {
    let request = watch_of(EXPERIMENTS, &experiment.namespace, &experiment.name);

    let spinner = Spinner::start(&format!("{}: Ctrl-C leaves it running", experiment.name));
    let mut last_progress = String::new();
    let mut last_printed = None::<Instant>;
    let mut has_shown_failure = false;
    let mut shown_warnings = warned.to_vec();
    let mut was_waiting = false;

    let mut watch = Watch::open(client, request).await?;
    loop {
        let event = watch.next().await?;
        if event.r#type() == Type::Deleted || (event.r#type() == Type::Synced && watch.is_empty()) {
            return Err(Failure::not_found(format!("{} was deleted", experiment.name)));
        }

        let Some(object) = event.object else { continue };
        let object: Value = decode(&object.json)?;
        let status = ExperimentStatus::of(&object)?;
        for warning in &status.warnings {
            if !shown_warnings.contains(warning) {
                spinner.println(&format!("warning: {}: {}", experiment.name, printable(warning)));
                shown_warnings.push(warning.clone());
            }
        }

        if let Some(failure) = &status.first_failure
            && !has_shown_failure
        {
            has_shown_failure = true;
            spinner.println(&format!("first trial without a result: {failure}"));
            if failure.contains("ModuleNotFoundError") && JobOptions::of(&object).run.is_none() {
                spinner.println(PACKAGES_ADVICE);
            }
        }

        if has_ended(&object["spec"], &status) {
            return Ok(object);
        }

        let current = progress(&object["spec"], &status);
        // Without a terminal, avoid printing a line for every trial. A wait is printed at once,
        // because no further change may follow it.
        let is_due = stderr_is_terminal()
            || was_waiting != status.waiting_for.is_some()
            || last_printed.is_none_or(|last_printed| last_printed.elapsed() >= PROGRESS_INTERVAL);
        if current != last_progress && is_due {
            last_printed = Some(Instant::now());
            spinner.set_message(&format!("{}: {current}", experiment.name));
            last_progress = current;
            was_waiting = status.waiting_for.is_some();
        }
    }
}

/// Describes the progress of an experiment in finished trials.
fn progress(spec: &Value, status: &ExperimentStatus) -> String {
    let ended = status.counts.ended();
    let max_trials = spec["maxTrialCount"].as_u64();
    let max_trials = max_trials.map_or_else(String::new, |max_trials| format!(" of {max_trials}"));
    let mut text = format!("{ended}{max_trials} trials have ended");
    if let Some(best) = best(spec, status) {
        text += &format!("; best so far: {best}");
    }
    if status.is_suspended() {
        text += "; suspended";
    }
    if let Some(reason) = &status.waiting_for {
        text += &format!("; waiting: {reason}");
    }
    text
}

/// Describes the best trial in one line: `NAME: loss=0.1 with lr=0.03`.
pub(crate) fn best(spec: &Value, status: &ExperimentStatus) -> Option<String> {
    let name = status.best_trial()?;
    let best = &status.current_optimal_trial;
    let objective = &spec["objective"];
    let metric = objective["objectiveMetricName"].as_str()?;
    let observed = best.observation.metrics.iter().find(|observed| observed.name == metric)?;
    let value = observed.value(objective)?;
    if best.parameter_assignments.is_empty() {
        return None;
    }

    let assigned = best.parameter_assignments.iter();
    let assigned = assigned.map(|entry| format!("{}={}", entry.name, entry.value));
    let assigned = assigned.collect::<Vec<_>>().join(", ");
    Some(format!("{name}: {metric}={value} with {assigned}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_best_trial_shows_the_value_of_its_metric_strategy() {
        let metric = json!({"name": "loss", "min": "0.1", "max": "9", "latest": "0.2"});
        let experiment = json!({
            "spec": {"maxTrialCount": 8, "objective": {
                "objectiveMetricName": "loss",
                "metricStrategies": [{"name": "loss", "value": "min"}],
            }},
            "status": {"trials": 5, "trialsRunning": 2, "currentOptimalTrial": {
                "bestTrialName": "a-b",
                "parameterAssignments": [{"name": "lr", "value": "0.03"}],
                "observation": {"metrics": [metric]},
            }},
        });
        let expected = "3 of 8 trials have ended; best so far: a-b: loss=0.1 with lr=0.03";
        let status = ExperimentStatus::of(&experiment).unwrap();
        assert_eq!(progress(&experiment["spec"], &status), expected);
        assert_eq!(progress(&json!({}), &ExperimentStatus::default()), "0 trials have ended");
    }
}
