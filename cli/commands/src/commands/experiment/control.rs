//! Suspends, resumes and stops experiments, and changes their budget.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use muster_client::{Client, api};
use muster_kinds::ResourceStatus as _;
use muster_kinds::experiments::{EXPERIMENTS, ExperimentStatus};
use muster_model::{ErrorCode, ObjectMeta};
use serde_json::Value;

use super::Budget;
use crate::args::{Format, Global};
use crate::cluster::edit::edit;
use crate::cluster::objects::{parse, report};
use crate::commands::run::experiment::best;
use crate::commands::suspend::Verb;
use crate::connect::connect;
use crate::exit::{EXIT_TIMED_OUT, Failure};
use crate::output::{Spinner, counted, print_message};
use crate::resolve::{Family, Intent, name_in};
use crate::target::{Target, get_request};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the controller may take to act on a change.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Suspends, resumes or stops an experiment, and waits until its controller has done so.
pub(crate) async fn change(
    client: &Client,
    global: &Global,
    name: &str,
    verb: Verb,
    format: Format,
) -> Result<ExitCode, Failure> {
    let target = Target { kind: EXPERIMENTS.into(), name: name.into() };
    let has_changed =
        edit(client, &global.namespace, &target, |experiment| apply(experiment, verb)).await?;

    let request = get_request(EXPERIMENTS, &global.namespace, name);
    let waiting = wait_until(client, &request, |status| match verb {
        Verb::Suspend => status.has_suspension() || status.is_completed(),
        Verb::Resume => has_reacted_to_resume(status),
        Verb::Stop => status.is_completed() && status.counts.trials == status.counts.ended(),
    });
    let experiment = Spinner::show_during("waiting for the trials", waiting).await?;
    let status = ExperimentStatus::of(&experiment)?;
    if verb == Verb::Suspend && status.is_completed() {
        return Err(ended(&experiment, &status));
    }
    if verb == Verb::Suspend
        && !status.is_suspended()
        && let Some(obstacle) = &status.waiting_for
    {
        let message = format!("{name} starts no more trials, but is not suspended: {obstacle}");
        return Err(Failure::refused(ErrorCode::IMMUTABLE_FIELD, message));
    }

    report(client, request, &format!("{name} {}", verb.outcome(has_changed)), format).await?;
    match (verb, &status.waiting_for) {
        (Verb::Stop, _) => print_message(match best(&experiment["spec"], &status) {
            Some(best) => format!("the best trial is {best}; {}", results_advice(name)),
            None => "no trial has a result".to_owned(),
        }),
        (Verb::Resume, Some(reason)) => print_message(format!("it waits: {reason}")),
        _ => {}
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether the experiment has resumed, or says why it cannot. The reason why a trial could not be
/// suspended dates from before the request, so it does not count.
fn has_reacted_to_resume(status: &ExperimentStatus) -> bool {
    !status.has_suspension() || (status.is_suspended() && status.waiting_for.is_some())
}

/// Sets the field for a verb, and returns whether that has changed it.
fn apply(experiment: &mut Value, verb: Verb) -> Result<bool, Failure> {
    let status = ExperimentStatus::of(experiment)?;
    let is_stopped = experiment["spec"]["terminate"] == true;
    // Trials may run on after the goal is reached.
    let has_active_trials = status.counts.trials > status.counts.ended();
    let is_possible = match verb {
        Verb::Stop => is_stopped || has_active_trials || !status.is_completed(),
        Verb::Suspend | Verb::Resume => !is_stopped && !status.is_completed(),
    };
    if !is_possible && verb == Verb::Stop {
        let name = experiment.name();
        let message = format!("{name} has already ended; {}", results_advice(name));
        return Err(Failure::refused(ErrorCode::JOB_ENDED, message));
    }
    if !is_possible {
        return Err(ended(experiment, &status));
    }

    let resource = muster_kinds::Resource::stored_as(EXPERIMENTS);
    let action = resource.and_then(|resource| resource.action(verb.name()));
    Ok(action.expect("experiments have an action for each verb").apply(experiment, None))
}

/// Says that an experiment has ended, and whether it can continue.
fn ended(experiment: &Value, status: &ExperimentStatus) -> Failure {
    let name = experiment.name();
    let spec = &experiment["spec"];
    let message = if spec["terminate"] == true {
        format!("{name} was stopped, and cannot continue; {}", results_advice(name))
    } else if can_continue(spec, status) {
        let trials = counted(status.counts.trials, "trial");
        format!(
            "{name} has ended after {trials}; `muster experiment budget {name} --trials N` with a \
             larger number continues it"
        )
    } else {
        format!("{name} has ended, and cannot continue; {}", results_advice(name))
    };
    Failure::refused(ErrorCode::JOB_ENDED, message)
}

fn results_advice(name: &str) -> String {
    format!("`muster describe experiment/{name}` shows the results")
}

/// Whether a larger budget continues an experiment that has ended.
fn can_continue(spec: &Value, status: &ExperimentStatus) -> bool {
    status.has_used_up_trials() && spec["resumePolicy"] != "Never"
}

/// Returns the experiment once its status shows the effect of a change.
async fn wait_until(
    client: &Client,
    request: &api::GetRequest,
    is_done: impl Fn(&ExperimentStatus) -> bool,
) -> Result<Value, Failure> {
    let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
    loop {
        let experiment = parse(&client.get(request.clone()).await?)?;
        if is_done(&ExperimentStatus::of(&experiment)?) {
            return Ok(experiment);
        }

        if Instant::now() > deadline {
            let name = &request.name;
            let message = format!(
                "{name} was changed, but the change has not taken effect; `muster describe \
                 experiment/{name}` shows its state"
            );
            return Err(Failure::refused(ErrorCode::TIMEOUT, message).with_exit(EXIT_TIMED_OUT));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn set_budget(global: &Global, args: &Budget) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let named = &args.named;
    let name = name_in(&client, global, &named.experiment, Intent::Use, Family::Experiment).await?;
    let target = Target { kind: EXPERIMENTS.into(), name: name.clone() };
    let has_changed =
        edit(&client, &global.namespace, &target, |experiment| apply_budget(experiment, args))
            .await?;

    let request = get_request(EXPERIMENTS, &global.namespace, &name);
    // Otherwise a `muster wait` that follows could still see the earlier end.
    let has_continued = |status: &ExperimentStatus| {
        let has_more = args.trials.is_some_and(|trials| trials as usize > status.counts.trials);
        !(has_changed && has_more && status.has_used_up_trials())
    };
    let experiment = wait_until(&client, &request, has_continued).await?;

    let started = ExperimentStatus::of(&experiment)?.counts.trials;
    let summary = format!("{name} {}", if has_changed { "changed" } else { "unchanged" });
    report(&client, request, &summary, named.output.output).await?;
    if args.trials.is_some_and(|trials| (trials as usize) < started) {
        let started = counted(started, "trial");
        print_message(format!("it has started {started} already, and ends when they have ended"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Sets the counts, and returns whether that has changed them.
fn apply_budget(experiment: &mut Value, args: &Budget) -> Result<bool, Failure> {
    let status = ExperimentStatus::of(experiment)?;
    let before = experiment["spec"].clone();
    for (field, count) in [("maxTrialCount", args.trials), ("parallelTrialCount", args.parallel)] {
        if let Some(count) = count {
            experiment["spec"][field] = count.into();
        }
    }
    if experiment["spec"] == before {
        return Ok(false);
    }

    let has_more = experiment["spec"]["maxTrialCount"].as_u64() > Some(status.counts.trials as u64);
    let stays_ended = status.is_completed() && !(has_more && can_continue(&before, &status));
    if stays_ended || before["terminate"] == true {
        return Err(ended(experiment, &status));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use muster_model::Timestamp;

    use super::*;

    #[test]
    fn a_resume_waits_until_the_obstacle_to_the_suspension_is_withdrawn() {
        let mut status = ExperimentStatus::default();
        assert!(has_reacted_to_resume(&status));

        status.mark_not_suspended("a Pod runs on", Timestamp(1));
        assert!(!has_reacted_to_resume(&status));
        status.mark_suspended(None, Timestamp(2));
        assert!(!has_reacted_to_resume(&status));
        status.mark_suspended(Some("the quota is used up"), Timestamp(3));
        assert!(has_reacted_to_resume(&status));
    }
}
