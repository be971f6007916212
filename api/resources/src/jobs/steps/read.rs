//! Reads the steps of a `JobSetSpec` (`jobset.x-k8s.io/v1alpha2`).

use muster_model::Millis;

use super::{Dependency, Step, Steps, SuccessPolicy, Until};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// Bounds the work for a manifest, and the state that is stored for a job.
const MAX_STEPS: usize = 64;

impl Steps {
    /// Reads the order and the policies of the replicated jobs. Returns `None` if they are invalid.
    pub(crate) fn read(spec: &JsonCursor<'_>, findings: &mut Findings) -> Option<Self> {
        let errors = findings.errors();
        let list = spec.field("replicatedJobs");
        let jobs: Vec<JsonCursor<'_>> = list.items().collect();
        if jobs.len() > MAX_STEPS {
            findings.forbidden(list.path(), format!("at most {MAX_STEPS} replicated jobs"));
            return None;
        }

        let names = names(&jobs, findings);
        let is_in_order =
            spec.field("startupPolicy").field("startupPolicyOrder").text() == Some("InOrder");
        let mut steps = Vec::new();
        for (index, job) in jobs.iter().enumerate() {
            let mut depends_on = dependencies(job, &names, findings);
            if is_in_order && index > 0 {
                depends_on.push(Dependency { step: index - 1, until: Until::Ready });
            }

            let deadline = job.field("template").field("spec").field("activeDeadlineSeconds");
            steps.push(Step {
                name: names[index].to_owned(),
                jobs: count(&job.field("replicas")).unwrap_or(1),
                depends_on,
                restart_limit: restart_limit(job, &spec.field("failurePolicy")),
                deadline: count(&deadline).map(|seconds| Millis::from_secs(seconds.into())),
            });
        }

        let success = success_policy(&spec.field("successPolicy"), &names, findings);
        let steps = Self { steps, success };
        if let Some(cycle) = steps.cycle() {
            let path: Vec<&str> = cycle.iter().map(|step| names[*step]).collect();
            let advice = format!(
                "the jobs wait for each other in a cycle ({}); remove one of these dependencies",
                path.join(" -> ")
            );
            findings.forbidden(jobs[cycle[0]].field("dependsOn").path(), advice);
        }

        (findings.errors() == errors).then_some(steps)
    }

    /// Returns the steps of a cycle, with the first one repeated at the end.
    fn cycle(&self) -> Option<Vec<usize>> {
        let start = (0..self.steps.len()).find(|step| self.comes_after(*step, *step))?;
        let mut path = vec![start];
        loop {
            let mut earlier = self.steps[*path.last()?].depends_on.iter().map(|known| known.step);
            let next = earlier.find(|step| self.comes_after(*step, start))?;
            let seen_at = path.iter().position(|step| *step == next);
            path.push(next);
            if let Some(position) = seen_at {
                return Some(path.split_off(position));
            }
        }
    }
}

/// Reads a number that cannot be negative.
fn count(field: &JsonCursor<'_>) -> Option<u32> {
    field.int().map(|number| u32::try_from(number.max(0)).unwrap_or(u32::MAX))
}

fn names<'m>(jobs: &[JsonCursor<'m>], findings: &mut Findings) -> Vec<&'m str> {
    let mut names = Vec::new();
    for job in jobs {
        let field = job.field("name");
        let name = field.text().unwrap_or_default();
        if name.is_empty() {
            findings.required(field.path(), "name the job");
        } else if names.contains(&name) {
            findings.duplicate(field.path(), name, "give each job its own name");
        }
        names.push(name);
    }
    names
}

/// Returns the index of the job that a field names.
fn find(field: &JsonCursor<'_>, names: &[&str], findings: &mut Findings) -> Option<usize> {
    let name = field.text().unwrap_or_default();
    let index = names.iter().position(|known| *known == name);
    if index.is_none() {
        let advice = format!("there is no such job; there are: {}", names.join(", "));
        findings.invalid(field.path(), name, advice);
    }
    index
}

fn dependencies(job: &JsonCursor<'_>, names: &[&str], findings: &mut Findings) -> Vec<Dependency> {
    let mut dependencies = Vec::new();
    for dependency in job.field("dependsOn").items() {
        let status = dependency.field("status");
        let until = match status.text().unwrap_or_default() {
            "Ready" => Until::Ready,
            "Complete" => Until::Complete,
            other => {
                findings.not_supported(status.path(), other, &["Ready", "Complete"]);
                continue;
            }
        };
        if let Some(step) = find(&dependency.field("name"), names, findings) {
            dependencies.push(Dependency { step, until });
        }
    }
    dependencies
}

fn success_policy(
    policy: &JsonCursor<'_>,
    names: &[&str],
    findings: &mut Findings,
) -> SuccessPolicy {
    let operator = policy.field("operator");
    let text = operator.nonempty().unwrap_or("All");
    if !["All", "Any"].contains(&text) {
        findings.not_supported(operator.path(), text, &["All", "Any"]);
    }

    let named = policy.field("targetReplicatedJobs");
    let mut targets: Vec<usize> =
        named.items().filter_map(|name| find(&name, names, findings)).collect();
    if targets.is_empty() {
        targets.extend(0..names.len());
    }
    SuccessPolicy { needs_all: text != "Any", targets }
}

/// Returns how often a replicated job may restart. Upstream retries its pods `backoffLimit` times
/// in each of the JobSet's attempts.
fn restart_limit(job: &JsonCursor<'_>, policy: &JsonCursor<'_>) -> Option<u32> {
    let name = job.field("name").text().unwrap_or_default();
    let rule = policy.field("rules").items().find(|rule| applies_to_failed_pods(rule, name));
    let set_restarts = match rule.and_then(|rule| rule.field("action").text()) {
        Some("FailJobSet") => Some(0),
        Some("RestartJobSetAndIgnoreMaxRestarts" | "RestartJobAndIgnoreMaxRestarts") => {
            return None;
        }
        _ => count(&policy.field("maxRestarts")),
    };

    let pod_restarts = count(&job.field("template").field("spec").field("backoffLimit"));
    match (pod_restarts, set_restarts) {
        (Some(pod), Some(set)) => {
            Some(pod.saturating_add(1).saturating_mul(set.saturating_add(1)) - 1)
        }
        _ => pod_restarts.or(set_restarts),
    }
}

/// Whether a rule of a failure policy matches every Job of this name whose pods keep failing.
fn applies_to_failed_pods(rule: &JsonCursor<'_>, job: &str) -> bool {
    let allows = |field: &str, value: &str| {
        let values = rule.field(field).texts();
        values.is_empty() || values.iter().any(|known| known == value)
    };
    allows("targetReplicatedJobs", job)
        && allows("onJobFailureReasons", "BackoffLimitExceeded")
        && rule.field("onJobFailureMessagePatterns").items().next().is_none()
}
