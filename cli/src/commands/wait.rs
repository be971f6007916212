//! `muster wait`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use muster_client::api::watch_event::Type;
use muster_client::{Client, JobPhase, JobPhases, api};
use muster_kinds::Resource;
use muster_kinds::serving::SERVICES;
use muster_model::ErrorCode;
use serde_json::Value;

use super::serve;
use crate::args::Global;
use crate::args::duration::seconds;
use crate::connect::connect;
use crate::exit::{EXIT_JOB_FAILED, EXIT_TIMED_OUT, Failure};
use crate::inference;
use crate::output::{Spinner, elapsed, line};
use crate::target::{Target, get_request};

/// `muster wait`
#[derive(Debug, Args)]
pub(crate) struct Wait {
    /// NAME..., TYPE/NAME... or TYPE NAME...; the default type is a job.
    #[arg(value_name = "JOB", required = true)]
    pub(crate) jobs: Vec<String>,
    /// condition=NAME[=VALUE], phase=PHASE or delete.
    #[arg(long = "for", value_name = "WHAT", default_value = "condition=Succeeded")]
    pub(crate) what: String,
    /// How long to wait.
    #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "600")]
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Reached,
    NotYet,
    /// The object has ended, and will never reach the goal.
    Never,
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
    let targets = Target::parse_all(&args.jobs);
    let goal = Goal::parse(&args.what)?;
    if targets.iter().all(|target| has_known_conditions(&target.kind)) {
        goal.check()?;
    }
    let client = connect(global)?;
    let deadline = tokio::time::Instant::now() + args.timeout;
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

/// A service never ends, so it has succeeded once its latest revision serves, and a graph once it
/// is ready.
async fn wait_for_any_kind(
    client: &Client,
    namespace: &str,
    target: &Target,
    goal: &Goal,
) -> Result<(), Failure> {
    let holds = |name: &str| Goal::Condition { name: name.into(), value: "True".into() };
    if *goal != holds("Succeeded") || !inference::can_explain(&target.kind) {
        return wait(client, namespace, target, goal).await;
    }
    if !inference::is_type(&target.kind, SERVICES) {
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

/// Returns the type and message of the terminal condition of an object without phases, such as an
/// experiment.
fn terminal_condition(object: &Value) -> Option<(String, String)> {
    const TERMINAL_CONDITIONS: [&str; 5] =
        ["Succeeded", "Failed", "Killed", "EarlyStopped", "MetricsUnavailable"];
    let is_katib_object = object["apiVersion"] == "kubeflow.org/v1beta1";
    let conditions = if is_katib_object { object["status"]["conditions"].as_array() } else { None };
    let mut conditions = conditions.into_iter().flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let end = conditions.find(|condition| {
        TERMINAL_CONDITIONS.iter().any(|end| condition["type"] == **end)
            && condition["status"] == "True"
    });
    end.map(|condition| (text(&condition["type"]), text(&condition["message"])))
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
    let request = api::WatchRequest {
        kind: target.kind.clone(),
        namespace: namespace.to_owned(),
        name: target.name.clone(),
        ..api::WatchRequest::default()
    };

    let mut events = client.watch(request.clone()).await?;
    let mut seen = false;
    let mut spinner = None;
    loop {
        let event = match events.next().await {
            Ok(Some(event)) => event,
            Ok(None) => {
                events = client.watch(request.clone()).await?;
                continue;
            }
            Err(error) if error.is_transient() => {
                events = client.watch(request.clone()).await?;
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        let verdict = match (event.r#type(), &event.object) {
            (Type::Deleted, _) if *goal == Goal::Gone => Verdict::Reached,
            (Type::Deleted, _) => {
                let message = format!("{} was deleted", target.name);
                return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
            }
            (Type::Synced, _) if !seen && *goal == Goal::Gone => Verdict::Reached,
            (Type::Synced, _) if !seen => {
                let kind = if target.kind.is_empty() { "job" } else { &target.kind };
                let message = format!("{kind} {:?} not found", target.name);
                return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
            }
            (Type::Synced, _) => {
                let message = format!("waiting for {}", target.name);
                spinner.get_or_insert_with(|| Spinner::start(&message));
                continue;
            }
            (_, Some(object)) => {
                seen = true;
                goal.evaluate(object)
            }
            (_, None) => Verdict::NotYet,
        };

        match verdict {
            Verdict::Reached => return Ok(()),
            Verdict::NotYet => {}
            Verdict::Never => {
                let object = event.object.unwrap_or_default();
                let json = serde_json::from_slice(&object.json).unwrap_or(Value::Null);
                let (phase, detail) = match object.summary {
                    Some(summary) => (summary.phase, summary.detail),
                    None => terminal_condition(&json).unwrap_or_default(),
                };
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

    fn evaluate(&self, object: &api::Object) -> Verdict {
        let summary = object.summary.clone().unwrap_or_default();
        let json: Value = serde_json::from_slice(&object.json).unwrap_or(Value::Null);
        let reached = match self {
            Self::Gone => false,
            Self::Phase(phase) => [Some(&*summary.phase), json["status"]["phase"].as_str()]
                .into_iter()
                .flatten()
                .any(|candidate| candidate.eq_ignore_ascii_case(phase)),
            Self::Condition { name, value } => {
                let conditions =
                    json["status"]["conditions"].as_array().cloned().unwrap_or_default();
                // A pod has no terminal conditions, so derive them from the phase.
                let implied: &[&str] = match summary.phase() {
                    Some(JobPhase::Succeeded) => &SUCCESS_CONDITIONS,
                    Some(JobPhase::Failed) => &["Failed"],
                    _ => &[],
                };

                let is_implied_by_phase = value.eq_ignore_ascii_case("True")
                    && implied.iter().any(|candidate| candidate.eq_ignore_ascii_case(name));
                is_implied_by_phase
                    || conditions.iter().any(|condition| {
                        let is = |key: &str, wanted: &str| {
                            condition[key]
                                .as_str()
                                .is_some_and(|text| text.eq_ignore_ascii_case(wanted))
                        };

                        let is_success = |text: &str| {
                            SUCCESS_CONDITIONS
                                .iter()
                                .any(|candidate| candidate.eq_ignore_ascii_case(text))
                        };

                        let is_type = is("type", name)
                            || (is_success(name)
                                && condition["type"].as_str().is_some_and(is_success));
                        let observed = &condition["observedGeneration"];
                        let is_current =
                            observed.is_null() || *observed == json["metadata"]["generation"];
                        is_type && is("status", value) && is_current
                    })
            }
        };

        let has_ended = summary.is_finished() || terminal_condition(&json).is_some();
        match (reached, has_ended, self) {
            (true, ..) => Verdict::Reached,
            (false, true, Self::Gone) => Verdict::NotYet,
            (false, true, _) => Verdict::Never,
            (false, false, _) => Verdict::NotYet,
        }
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

    #[test]
    fn a_job_that_has_ended_otherwise_is_not_waited_for() {
        let object = |phase: &str, json: &str| api::Object {
            summary: Some(api::JobSummary { phase: phase.into(), ..Default::default() }),
            json: json.to_owned().into(),
            r#ref: None,
        };
        let goal = Goal::parse("condition=Succeeded").unwrap();
        let holds = r#"{"status":{"conditions":[{"type":"Succeeded","status":"True"}]}}"#;
        assert_eq!(goal.evaluate(&object("Succeeded", holds)), Verdict::Reached);
        let complete = Goal::parse("condition=complete").unwrap();
        assert_eq!(complete.evaluate(&object("Succeeded", holds)), Verdict::Reached);
        assert_eq!(goal.evaluate(&object("Failed", "{}")), Verdict::Never);
        assert_eq!(goal.evaluate(&object("Running", "{}")), Verdict::NotYet);
        assert_eq!(Goal::Gone.evaluate(&object("Failed", "{}")), Verdict::NotYet);
    }
}
