//! `muster wait`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use muster_client::api::watch_event::Type;
use muster_client::{Client, JobPhase, JobPhases, api};
use muster_kinds::experiments::{ExperimentStatus, SuggestionStatus, TrialStatus};
use muster_kinds::pipelines::RunStatus;
use muster_kinds::{CommonStatus, Condition, Resource, ResourceStatus};
use muster_model::{ErrorCode, ObjectMeta};
use serde_json::Value;

use super::serve;
use crate::args::Global;
use crate::args::duration::seconds;
use crate::cluster::objects::parse;
use crate::cluster::watch::Watch;
use crate::connect::connect;
use crate::exit::{EXIT_JOB_FAILED, EXIT_TIMED_OUT, Failure};
use crate::inference;
use crate::jobs::findings::News;
use crate::output::{Spinner, elapsed, line, print_message};
use crate::resolve::{Family, Intent, resolve};
use crate::target::{Target, get_request, watch_of};

/// `muster wait`
#[derive(Debug, Args)]
pub(crate) struct Wait {
    /// NAME..., TYPE/NAME... or TYPE NAME...
    #[arg(value_name = "NAME", required = true)]
    pub(crate) jobs: Vec<String>,
    /// condition=NAME[=VALUE], phase=PHASE or delete.
    #[arg(long = "for", value_name = "WHAT", default_value = "condition=Succeeded")]
    pub(crate) what: String,
    /// How long to wait: seconds, or with units, such as 1h30m.
    #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "600")]
    pub(crate) timeout: Duration,
}

/// The state to wait for.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Goal {
    Condition { name: String, value: String },
    Phase(String),
    Gone,
}

/// Whether an object has reached a goal.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    Reached,
    NotYet,
    /// The object has ended, and will never reach the goal.
    Never(End),
}

/// How an object has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
struct End {
    phase: String,
    detail: String,
}

/// The conditions that a training job can have.
const CONDITIONS: [&str; 7] =
    ["Created", "Running", "Restarting", "Suspended", "Succeeded", "Complete", "Failed"];
/// Different kinds use different names for the success condition.
const SUCCESS_CONDITIONS: [&str; 2] = ["Succeeded", "Complete"];

/// Refuses a value that is not in `known`, because waiting for it would never end.
fn check_one_of(noun: &str, given: &str, known: &[&str]) -> Result<(), Failure> {
    if known.iter().any(|candidate| candidate.eq_ignore_ascii_case(given)) {
        return Ok(());
    }
    let known = known.join(", ");
    Err(Failure::usage(format!(
        "{given:?} is not a {noun} that can be waited for; use one of: {known}"
    )))
}

pub(super) async fn run(global: &Global, args: &Wait) -> Result<ExitCode, Failure> {
    let goal = Goal::parse(&args.what)?;
    let client = connect(global)?;
    let deadline = tokio::time::Instant::now() + args.timeout;
    let mut targets = Target::parse_all(&args.jobs);
    // The namesake of a job that is gone would never go.
    if goal != Goal::Gone {
        for target in &mut targets {
            let resolving = resolve(&client, global, target.clone(), Intent::Use, Family::ALL);
            let resolved = tokio::time::timeout_at(deadline, resolving).await;
            *target =
                resolved.map_err(|_| timeout_failure(&target.name, &args.what, args.timeout))??;
        }
    }
    if targets.iter().all(|target| has_known_conditions(&target.kind)) {
        goal.check()?;
    }

    for target in &targets {
        let name = &target.name;
        let waiting = wait_for_any_kind(&client, &global.namespace, target, &goal);
        match tokio::time::timeout_at(deadline, waiting).await {
            Ok(result) => result?,
            Err(_) => return Err(timeout_failure(name, &args.what, args.timeout)),
        }
        line(format!("{name} condition met"));
    }
    Ok(ExitCode::SUCCESS)
}

/// A service never ends, so it has succeeded once its latest revision serves, and a graph or a
/// notebook once it is ready.
async fn wait_for_any_kind(
    client: &Client,
    namespace: &str,
    target: &Target,
    goal: &Goal,
) -> Result<(), Failure> {
    let holds = |name: &str| Goal::Condition { name: name.into(), value: "True".into() };
    let never_ends = inference::can_explain(&target.kind) || Family::Notebook.includes(target);
    if *goal != holds("Succeeded") || !never_ends {
        return wait(client, namespace, target, goal).await;
    }
    if !Family::Service.includes(target) {
        return wait(client, namespace, target, &holds("Ready")).await;
    }
    client.get(get_request(&target.kind, namespace, &target.name)).await?;
    serve::follow(client, namespace, &target.name, false).await.map(drop)
}

/// Whether the conditions of a type are those of the training operators.
fn has_known_conditions(kind: &str) -> bool {
    let is_training_job =
        |resource: &Resource| resource.is_job() && resource.info().group == "kubeflow.org";
    kind.is_empty() || Resource::named(kind).first().is_some_and(is_training_job)
}

/// Returns the status of an object that is a pipeline run.
fn run_status(object: &Value) -> Result<Option<RunStatus>, Failure> {
    Ok((object["kind"] == "PipelineRun").then(|| RunStatus::of(object)).transpose()?)
}

/// Returns how a job, a run, or an experiment or one of its parts, has ended, if it has.
fn end_of(object: &Value, summary: &api::JobSummary) -> Result<Option<End>, Failure> {
    if summary.is_finished() {
        return Ok(Some(End { phase: summary.phase.clone(), detail: summary.detail.clone() }));
    }
    if let Some(RunStatus { state, error, .. }) = run_status(object)? {
        return Ok(state.is_final().then(|| End { phase: state.to_string(), detail: error }));
    }
    let conditions = match object["kind"].as_str() {
        Some("Experiment") => ExperimentStatus::of(object)?.conditions,
        Some("Trial") => TrialStatus::of(object)?.conditions,
        Some("Suggestion") => SuggestionStatus::of(object)?.conditions,
        _ => return Ok(None),
    };
    Ok(conditions.end().map(|end| End { phase: end.kind.to_string(), detail: end.message.clone() }))
}

/// Whether two names mean the same condition.
fn is_same_condition(first: &str, second: &str) -> bool {
    let is_success =
        |name: &str| SUCCESS_CONDITIONS.iter().any(|success| success.eq_ignore_ascii_case(name));
    first.eq_ignore_ascii_case(second) || (is_success(first) && is_success(second))
}

fn timeout_failure(name: &str, goal: &str, timeout: Duration) -> Failure {
    let message = match goal {
        "delete" => format!("{name} was not deleted within {}", elapsed(timeout)),
        goal => format!("{name} has not reached {goal} within {}", elapsed(timeout)),
    };
    Failure::refused(ErrorCode::TIMEOUT, message).with_exit(EXIT_TIMED_OUT)
}

/// Waits until all ranks of a job run.
pub(super) async fn until_running(
    client: &Client,
    namespace: &str,
    target: &Target,
) -> Result<(), Failure> {
    wait(client, namespace, target, &Goal::Phase(JobPhase::Running.to_string())).await
}

async fn wait(
    client: &Client,
    namespace: &str,
    target: &Target,
    goal: &Goal,
) -> Result<(), Failure> {
    let request = watch_of(&target.kind, namespace, &target.name);

    let mut watch = Watch::open(client, request).await?;
    let mut spinner = None;
    let mut findings = News::default();
    loop {
        let event = watch.next().await?;
        let summary = event.object.as_ref().and_then(|object| object.summary.as_ref());
        for message in summary.map(|summary| findings.messages(summary)).unwrap_or_default() {
            // The spinner would overwrite it.
            spinner = None;
            print_message(format!("{}: {message}", target.name));
        }

        let verdict = match (event.r#type(), &event.object) {
            (Type::Deleted, _) if *goal == Goal::Gone => Verdict::Reached,
            (Type::Deleted, _) => {
                return Err(Failure::not_found(format!("{} was deleted", target.name)));
            }
            (Type::Synced, _) if watch.is_empty() && *goal == Goal::Gone => Verdict::Reached,
            (Type::Synced, _) if watch.is_empty() => {
                let kind = if target.kind.is_empty() { "job" } else { &target.kind };
                return Err(Failure::not_found(format!("{kind} {:?} not found", target.name)));
            }
            (Type::Synced, _) => {
                let message = format!("waiting for {}", target.name);
                spinner.get_or_insert_with(|| Spinner::start(&message));
                continue;
            }
            (_, Some(object)) => goal.evaluate(object)?,
            (_, None) => Verdict::NotYet,
        };

        match verdict {
            Verdict::Reached => return Ok(()),
            Verdict::NotYet => {}
            Verdict::Never(End { phase, detail }) => {
                let message = format!("{} has ended as {phase}: {detail}", target.name);
                return Err(Failure::refused(ErrorCode::CONDITION_UNREACHABLE, message)
                    .with_exit(EXIT_JOB_FAILED));
            }
        }
    }
}

impl Goal {
    fn parse(text: &str) -> Result<Self, Failure> {
        let parts: Vec<&str> = text.splitn(3, '=').collect();
        match parts[..] {
            ["delete"] => Ok(Self::Gone),
            ["phase", phase] => Ok(Self::Phase(phase.into())),
            ["condition", name] => Ok(Self::Condition { name: name.into(), value: "True".into() }),
            ["condition", name, value] => {
                check_one_of("status of a condition", value, &["True", "False", "Unknown"])?;
                Ok(Self::Condition { name: name.into(), value: value.into() })
            }
            _ => Err(Failure::usage(format!(
                "--for={text} cannot be waited for; write condition=NAME[=VALUE], phase=PHASE or \
                 delete"
            ))),
        }
    }

    /// Refuses a goal that no training job ever reaches.
    fn check(&self) -> Result<(), Failure> {
        match self {
            Self::Gone => Ok(()),
            Self::Phase(phase) => {
                check_one_of("phase", phase, &JobPhase::ALL.map(JobPhase::as_str))
            }
            Self::Condition { name, .. } => check_one_of("condition", name, &CONDITIONS),
        }
    }

    fn evaluate(&self, object: &api::Object) -> Result<Verdict, Failure> {
        let summary = object.summary.clone().unwrap_or_default();
        let json = parse(object)?;
        let reached = match self {
            // An object whose status is unreadable can still be deleted.
            Self::Gone => return Ok(Verdict::NotYet),
            Self::Phase(phase) => {
                let shown = CommonStatus::of(&json)?.phase;
                summary.phase.eq_ignore_ascii_case(phase)
                    || shown.is_some_and(|shown| shown.eq_ignore_ascii_case(phase))
                    || run_status(&json)?
                        .is_some_and(|run| run.state.as_str().eq_ignore_ascii_case(phase))
            }
            Self::Condition { name, value } => {
                let mut conditions = CommonStatus::of(&json)?.conditions;
                // Pods and runs have no terminal conditions, so derive them from the phase.
                if summary.is_finished() {
                    conditions.push(Condition::new(summary.phase.clone(), true.into()));
                } else if let Some(run) = run_status(&json)? {
                    conditions.push(Condition::new(run.state.as_str().to_owned(), true.into()));
                }

                conditions.iter().any(|condition| {
                    is_same_condition(&condition.kind, name)
                        && condition.status.as_str().eq_ignore_ascii_case(value)
                        && condition
                            .observed_generation
                            .is_none_or(|seen| json.generation() == Some(seen))
                })
            }
        };

        if reached {
            return Ok(Verdict::Reached);
        }
        Ok(end_of(&json, &summary)?.map_or(Verdict::NotYet, Verdict::Never))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_are_read_as_kubectl_writes_them() {
        assert_eq!(Goal::parse("delete").unwrap(), Goal::Gone);
        assert_eq!(Goal::parse("phase=Running").unwrap(), Goal::Phase("Running".into()));
        let condition =
            |value: &str| Goal::Condition { name: "Succeeded".into(), value: value.into() };
        assert_eq!(Goal::parse("condition=Succeeded").unwrap(), condition("True"));
        assert_eq!(Goal::parse("condition=Succeeded=false").unwrap(), condition("false"));
        assert!(Goal::parse("jsonpath={.x}").is_err());
        assert!(Goal::parse("condition=Ready").unwrap().check().is_err());
    }

    fn evaluate(goal: &str, phase: &str, json: &str) -> Result<Verdict, Failure> {
        let summary = Some(api::JobSummary { phase: phase.into(), ..Default::default() });
        let object = api::Object { summary, json: json.to_owned().into(), ..Default::default() };
        Goal::parse(goal).unwrap().evaluate(&object)
    }

    fn never(phase: &str, detail: &str) -> Verdict {
        Verdict::Never(End { phase: phase.into(), detail: detail.into() })
    }

    #[test]
    fn the_state_of_a_run_counts_as_its_phase_and_its_condition() {
        for (goal, state, expected) in [
            ("condition=Succeeded", "RUNNING", Verdict::NotYet),
            ("phase=Running", "RUNNING", Verdict::Reached),
            ("condition=Succeeded", "SUCCEEDED", Verdict::Reached),
            ("condition=Succeeded", "FAILED", never("FAILED", "why")),
        ] {
            let status = serde_json::json!({"state": state, "error": "why"});
            let run = serde_json::json!({"kind": "PipelineRun", "status": status}).to_string();
            assert_eq!(evaluate(goal, "", &run).unwrap(), expected, "{goal} {state}");
        }
    }

    #[test]
    fn a_job_that_has_ended_otherwise_is_not_waited_for() {
        let holds = r#"{"status":{"conditions":[{"type":"Succeeded","status":"True"}]}}"#;
        for (goal, phase, json, expected) in [
            ("condition=Succeeded", "Succeeded", holds, Verdict::Reached),
            ("condition=complete", "Succeeded", holds, Verdict::Reached),
            ("condition=complete", "Succeeded", "{}", Verdict::Reached),
            ("condition=Succeeded", "Failed", "{}", never("Failed", "")),
            ("condition=Succeeded", "Running", "{}", Verdict::NotYet),
            ("delete", "Failed", "{}", Verdict::NotYet),
        ] {
            assert_eq!(evaluate(goal, phase, json).unwrap(), expected, "{goal} {phase} {json}");
        }
    }

    #[test]
    fn an_experiment_that_has_failed_is_not_waited_for() {
        let failed = r#"{"kind":"Experiment","status":{"conditions":[
            {"type":"Failed","status":"True","message":"no result"}]}}"#;
        let verdict = evaluate("condition=Succeeded", "", failed).unwrap();
        assert_eq!(verdict, never("Failed", "no result"));
    }

    #[test]
    fn an_unreadable_object_ends_the_wait_with_an_error() {
        for (json, expected) in [
            ("{", "invalid JSON"),
            (r#"{"status":"{"}"#, "cannot be read"),
            (r#"{"status":{"conditions":7}}"#, "cannot be read"),
            (r#"{"kind":"Experiment","status":{"trials":"many"}}"#, "cannot be read"),
        ] {
            for goal in ["condition=Succeeded", "phase=Running"] {
                let error = evaluate(goal, "", json).unwrap_err().to_string();
                assert!(error.contains(expected), "{json}: {error}");
            }
        }
        assert_eq!(evaluate("delete", "", r#"{"status":"{"}"#).unwrap(), Verdict::NotYet);
    }
}
