//! `muster wait`

use std::process::ExitCode;
use std::time::Duration;

use muster_client::api::watch_event::Type;
use muster_client::{Client, api};
use muster_kinds::Resource;
use muster_model::ErrorCode;
use serde_json::Value;

use crate::args::{Global, Wait};
use crate::connect::connect;
use crate::exit::{Failure, JOB_FAILED, TIMED_OUT};
use crate::output::{Spinner, elapsed, line};
use crate::target::Target;

/// What is waited for.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Goal {
    Condition { name: String, value: String },
    Phase(String),
    Gone,
}

/// What an object says about a goal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Reached,
    NotYet,
    /// It will never be reached.
    Never,
}

/// The phases that a training job can be in.
const PHASES: [&str; 7] =
    ["Suspended", "Queued", "Starting", "Running", "Restarting", "Succeeded", "Failed"];
/// The conditions that a training job can have.
const CONDITIONS: [&str; 7] =
    ["Created", "Running", "Restarting", "Suspended", "Succeeded", "Complete", "Failed"];
/// Kinds have different words for the same condition.
const SUCCESS: [&str; 2] = ["Succeeded", "Complete"];

/// What would never come must not be waited for.
fn one_of(what: &str, given: &str, known: &[&str]) -> Result<(), Failure> {
    if known.iter().any(|one| one.eq_ignore_ascii_case(given)) {
        return Ok(());
    }
    let known = known.join(", ");
    Err(Failure::usage(format!(
        "{given:?} is no {what} that could be waited for; there are: {known}"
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
        let one = wait(&client, &global.namespace, target, &goal);
        match tokio::time::timeout_at(deadline, one).await {
            Ok(result) => result?,
            Err(_) => return Err(too_late(name, &args.what, args.timeout)),
        }
        line(format!("{name} condition met"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether the conditions of a type are those of the training operators.
fn has_known_conditions(kind: &str) -> bool {
    let is_one = |one: &Resource| one.is_job() && one.info().group == "kubeflow.org";
    kind.is_empty() || Resource::named(kind).first().is_some_and(is_one)
}

/// How an object has ended that has no phases, such as an experiment: the condition, and what it says.
fn end(object: &Value) -> Option<(String, String)> {
    const ENDS: [&str; 5] = ["Succeeded", "Failed", "Killed", "EarlyStopped", "MetricsUnavailable"];
    let is_own = object["apiVersion"] == "kubeflow.org/v1beta1";
    let conditions = object["status"]["conditions"].as_array().filter(|_| is_own);
    let mut conditions = conditions.into_iter().flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let end = conditions
        .find(|one| ENDS.iter().any(|end| one["type"] == **end) && one["status"] == "True");
    end.map(|one| (text(&one["type"]), text(&one["message"])))
}

fn too_late(name: &str, what: &str, timeout: Duration) -> Failure {
    let message = match what {
        "delete" => format!("{name} was not deleted within {}", elapsed(timeout)),
        what => format!("{name} has not reached {what} within {}", elapsed(timeout)),
    };
    Failure::refused(ErrorCode::TIMEOUT, message).with_exit(TIMED_OUT)
}

/// Waits until all ranks of a job run.
pub(super) async fn until_running(
    client: &Client,
    namespace: &str,
    target: &Target,
) -> Result<(), Failure> {
    wait(client, namespace, target, &Goal::Phase("Running".into())).await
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
                let what = format!("waiting for {}", target.name);
                spinner.get_or_insert_with(|| Spinner::start(&what));
                continue;
            }
            (_, Some(object)) => {
                seen = true;
                goal.judge(object)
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
                    None => end(&json).unwrap_or_default(),
                };
                let message = format!("{} has ended as {phase}: {detail}", target.name);
                return Err(Failure::refused(ErrorCode::CONDITION_UNREACHABLE, message)
                    .with_exit(JOB_FAILED));
            }
        }
    }
}

// === impl Goal ===

impl Goal {
    fn parse(text: &str) -> Result<Self, Failure> {
        let parts: Vec<&str> = text.splitn(3, '=').collect();
        match parts[..] {
            ["delete"] => Ok(Self::Gone),
            ["phase", phase] => Ok(Self::Phase(phase.into())),
            ["condition", name] => Ok(Self::Condition { name: name.into(), value: "True".into() }),
            ["condition", name, value] => {
                one_of("status of a condition", value, &["True", "False", "Unknown"])?;
                Ok(Self::Condition { name: name.into(), value: value.into() })
            }
            _ => Err(Failure::usage(format!(
                "--for={text} cannot be waited for; write condition=NAME[=VALUE], phase=PHASE or delete"
            ))),
        }
    }

    /// Refuses what no training job ever reaches.
    fn check(&self) -> Result<(), Failure> {
        match self {
            Self::Gone => Ok(()),
            Self::Phase(phase) => one_of("phase", phase, &PHASES),
            Self::Condition { name, .. } => one_of("condition", name, &CONDITIONS),
        }
    }

    fn judge(&self, object: &api::Object) -> Verdict {
        let summary = object.summary.clone().unwrap_or_default();
        let json: Value = serde_json::from_slice(&object.json).unwrap_or(Value::Null);
        let reached = match self {
            Self::Gone => false,
            Self::Phase(phase) => [Some(&*summary.phase), json["status"]["phase"].as_str()]
                .into_iter()
                .flatten()
                .any(|one| one.eq_ignore_ascii_case(phase)),
            Self::Condition { name, value } => {
                let conditions =
                    json["status"]["conditions"].as_array().cloned().unwrap_or_default();
                // A pod has no conditions for its end.
                let ends: &[&str] = match &*summary.phase {
                    "Succeeded" => &SUCCESS,
                    "Failed" => &["Failed"],
                    _ => &[],
                };
                let is_its_end = value.eq_ignore_ascii_case("True")
                    && ends.iter().any(|one| one.eq_ignore_ascii_case(name));
                is_its_end
                    || conditions.iter().any(|condition| {
                        let is = |key: &str, wanted: &str| {
                            condition[key]
                                .as_str()
                                .is_some_and(|text| text.eq_ignore_ascii_case(wanted))
                        };
                        let is_success =
                            |text: &str| SUCCESS.iter().any(|one| one.eq_ignore_ascii_case(text));
                        let is_type = is("type", name)
                            || (is_success(name)
                                && condition["type"].as_str().is_some_and(is_success));
                        is_type && is("status", value)
                    })
            }
        };
        let over = matches!(&*summary.phase, "Succeeded" | "Failed") || end(&json).is_some();
        match (reached, over, self) {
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
        assert_eq!(goal.judge(&object("Succeeded", holds)), Verdict::Reached);
        let complete = Goal::parse("condition=complete").unwrap();
        assert_eq!(complete.judge(&object("Succeeded", holds)), Verdict::Reached);
        assert_eq!(goal.judge(&object("Failed", "{}")), Verdict::Never);
        assert_eq!(goal.judge(&object("Running", "{}")), Verdict::NotYet);
        assert_eq!(Goal::Gone.judge(&object("Failed", "{}")), Verdict::NotYet);
    }
}
