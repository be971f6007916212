//! JobSet (`jobset.x-k8s.io/v1alpha2`): replicated jobs, with an order between some of them.
//!
//! The contract is that of kubernetes-sigs/jobset; `docs/reference/training/job-steps.md` explains
//! the differences. Each Job of a replicated job is a role, named `<replicated job>-<index>`, so
//! that the replicas have the host names of upstream's pods.

mod labels;
mod schema;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use muster_model::{
    CleanPodPolicy, Condition, ConditionType, GangSpec, JobKey, Rendezvous, RestartPolicy,
    RoleIndex, SuccessRule, Template, Variable, condition_json, is_dns1035_label,
};
use serde_json::{Map, Value};

use self::labels::Labels;
pub use self::labels::ReplicatedJob;
use crate::jobs::injection::Injection;
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::replica::Replica;
use crate::jobs::roles::{self, MAX_REPLICAS, Plan, ReplicaSpec};
use crate::jobs::run_policy::{self, MULTI_KUEUE, Policies, PolicyFields};
use crate::jobs::status::{JobView, insert_conditions};
use crate::jobs::step_chain::{self, Origin};
use crate::jobs::steps::{StepGang, Steps, Until, Workflow};
use crate::jobs::trainjob::claims;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::{self, PodRules};

/// The accepted values of `managedBy`.
const MANAGERS: [&str; 2] = ["jobset.sigs.k8s.io/jobset-controller", MULTI_KUEUE];
const EXCLUSIVE_TOPOLOGY: &str = "alpha.jobset.sigs.k8s.io/exclusive-topology";
const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// Each Job is stored with a copy of its pod template, so both are limited.
const MAX_JOBS: u64 = 512;
const MAX_TEMPLATE_BYTES: u64 = 2 << 20;

pub(crate) struct JobSet;

static KIND_INFO: KindInfo = KindInfo {
    api_version: "jobset.x-k8s.io/v1alpha2",
    kind: "JobSet",
    plural: "jobsets",
    singular: "jobset",
    operator_name: "jobset-controller",
    spec: &schema::SPEC,
    suspend_path: Some("/spec/suspend"),
    mutable: &["spec.suspend", "spec.ttlSecondsAfterFinished"],
    mutable_suspended: &["spec.replicatedJobs"],
    ..KindInfo::TRAINING
};

impl Kind for JobSet {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn policies(&self, spec: &JsonCursor<'_>, findings: &mut Findings) -> Policies {
        let fields = PolicyFields { policy: spec, older: None, managers: &MANAGERS };
        let mut policies = run_policy::read(&fields, findings);
        policies.run.clean_pod_policy = CleanPodPolicy::Running;
        policies
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let list = job.spec.field("replicatedJobs");
        let steps = Steps::read(&job.spec, findings)?;
        let written: Vec<JsonCursor<'_>> = list.items().collect();
        let sizes = sizes(&list, &steps, findings)?;
        let labels = Labels::read(job, &steps, &sizes, findings);
        warn_about_differences(job, findings);

        let mut gangs = Vec::new();
        for (index, replicated) in written.iter().enumerate() {
            if steps.steps[index].jobs > 0 && sizes[index] > 0 {
                let set = Set { job, steps: &steps, labels: &labels };
                gangs.push(set.gang(index, replicated, sizes[index], findings)?);
            }
        }
        if gangs.is_empty() {
            findings.required(list.path(), "describe at least one job with a pod");
            return None;
        }

        let workflow = Workflow { steps, gangs, main: 0, run_policy: job.policies.run.clone() };
        let gang = step_chain::chain(&workflow, Origin::JobSet, list.path(), findings)?;
        warn_about_order(job, &workflow.steps, &gang, findings);
        warn_about_shared_steps(&list, &workflow.steps, &gang, findings);
        Some(gang)
    }

    fn is_master(&self, _: &GangSpec, role: RoleIndex, index: u32) -> bool {
        role == RoleIndex(0) && index == 0
    }

    /// The other labels are the same for all pods of a Job, and part of its template.
    fn label(&self, _: &JobKey, replica: Replica<'_>, labels: &mut BTreeMap<String, String>) {
        if let Some(index) = labels.get_mut(COMPLETION_INDEX) {
            *index = replica.index.to_string();
        }
    }

    fn show(&self, job: &JobView<'_>, _: &mut Map<String, Value>) -> Map<String, Value> {
        let mut status = Map::new();
        insert_conditions(&mut status, job, condition);
        if job.conditions.holds(ConditionType::Succeeded) {
            status.insert("terminalState".into(), "Completed".into());
        } else if job.conditions.holds(ConditionType::Failed) {
            status.insert("terminalState".into(), "Failed".into());
        }
        status
    }
}

/// What the gangs of all replicated jobs are built from.
struct Set<'s, 'm> {
    job: &'s Job<'m>,
    steps: &'s Steps,
    labels: &'s Labels,
}

impl Set<'_, '_> {
    /// Expands the replicated job at `index`, whose Jobs have `pods` pods each.
    fn gang(
        &self,
        index: usize,
        replicated: &JsonCursor<'_>,
        pods: u32,
        findings: &mut Findings,
    ) -> Option<StepGang> {
        let Self { job, steps, labels } = self;
        let step = &steps.steps[index];
        let written = replicated.field("template").field("spec");
        if !written.field("template").is_set() {
            findings.required(written.field("template").path(), "describe the pod");
            return None;
        }

        let containers = written.field("template").field("spec").field("containers");
        if containers.items().count() > 1 {
            let advice = format!(
                "{} has several containers, but a pod ends with its first one, which would cut \
                 off the others; move work to initContainers or to a job of its own, and helpers \
                 such as proxies to initContainers with restartPolicy: Always",
                step.name
            );
            findings.forbidden(containers.path(), advice);
        }

        let policies = job.spec.field("volumeClaimPolicies");
        let templates = policies.value().map(claims::names).unwrap_or_default();
        let mut spec = written.value()?.clone();
        claims::add_to(&mut spec, &templates, job.name);
        let node = JsonCursor::new(Some(&spec), written.path().clone());
        let mut pod = pods::read(&node.field("template"), PodRules::PLAIN, findings);
        claims::mark(&mut pod, &templates, job.name);

        let mode = node.field("completionMode");
        let modes = ["Indexed", "NonIndexed"];
        if let Some(other) = mode.nonempty().filter(|mode| !modes.contains(mode)) {
            findings.not_supported(mode.path(), other, &modes);
        }
        let mut injection = Injection::new();
        if mode.text() != Some("NonIndexed") {
            // This placeholder is replaced with each pod's index.
            pod.labels.insert(COMPLETION_INDEX.to_owned(), "0".to_owned());
            injection.set("JOB_COMPLETION_INDEX", Template::hole(Variable::RoleIndex));
        }

        let names: Vec<String> = (0..step.jobs).map(|at| format!("{}-{at}", step.name)).collect();
        let mut replica_specs = Vec::new();
        for (job_index, role) in (0..).zip(&names) {
            let mut pod = pod.clone();
            labels.add(&mut pod, index, job_index);
            replica_specs.push(ReplicaSpec {
                role,
                node: node.clone(),
                declared_count: Some(pods.into()),
                // A failed pod is run again, in place or as a new one.
                restart: RestartPolicy::OnFailure,
                pod,
            });
        }

        let success = Some(SuccessRule::All(RoleIndex(0)));
        let plan =
            Plan { rendezvous: Rendezvous::None, success, injection: |_: &_| injection.clone() };
        // All Jobs have the same template, whose findings are reported once.
        let mut repeated = Findings::on(findings.platform());
        let gang = roles::assemble(job, replica_specs, plan, &mut repeated);
        findings.absorb(repeated, |path| path);

        let mut gang = gang?;
        gang.run_policy.backoff_limit = step.restart_limit;
        gang.run_policy.active_deadline = step.deadline;
        Some(StepGang { steps: vec![index; names.len()], gang, templates: Vec::new() })
    }
}

/// Checks the names and numbers of the replicated jobs, and returns how many pods a Job of each
/// has.
fn sizes(list: &JsonCursor<'_>, steps: &Steps, findings: &mut Findings) -> Option<Vec<u32>> {
    let errors = findings.errors();
    let mut sizes = Vec::new();
    let mut jobs = 0;
    let mut replicas = 0;
    let mut bytes = 0;
    for (replicated, step) in list.items().zip(&steps.steps) {
        if !is_dns1035_label(&step.name) {
            let advice = "use lower-case letters, digits and '-', and start with a letter";
            findings.invalid(replicated.field("name").path(), step.name.as_str(), advice);
        }

        let spec = replicated.field("template").field("spec");
        let completions = spec.field("completions");
        let parallelism = spec.field("parallelism");
        let limit = spec.field("backoffLimit");
        for field in [&replicated.field("replicas"), &completions, &parallelism, &limit] {
            if let Some(number) = field.int().filter(|number| *number < 0) {
                findings.invalid(field.path(), number, "must not be negative");
            }
        }
        let parallelism = parallelism.int().unwrap_or(1);
        if completions.int().is_some_and(|completions| completions > parallelism) {
            let advice = "all pods of a JobSet's job run together; raise parallelism to \
                completions, or use a Job of its own";
            findings.forbidden(completions.path(), advice);
        }

        let pods = completions.int().unwrap_or(parallelism).clamp(0, i64::from(u32::MAX));
        let pods = u32::try_from(pods).ok()?;
        let count = u64::from(step.jobs);
        jobs += count;
        replicas = count.saturating_mul(pods.into()).saturating_add(replicas);
        bytes += count * spec.value().map_or(0, |spec| spec.to_string().len() as u64);
        sizes.push(pods);
    }

    if jobs > MAX_JOBS || bytes > MAX_TEMPLATE_BYTES {
        let advice = format!(
            "at most {MAX_JOBS} Jobs, whose templates have at most 2 MiB together; lower replicas \
             and raise parallelism"
        );
        findings.forbidden(list.path(), advice);
    } else if replicas > u64::from(MAX_REPLICAS) {
        findings.forbidden(list.path(), format!("at most {MAX_REPLICAS} pods"));
    }
    (findings.errors() == errors).then_some(sizes)
}

/// Warns about the settings that a gang cannot follow.
fn warn_about_differences(job: &Job<'_>, findings: &mut Findings) {
    let templates = job.spec.field("replicatedJobs");
    let templates = templates.items().map(|job| job.field("template").field("metadata"));
    for metadata in std::iter::once(job.metadata.clone()).chain(templates) {
        let annotation = metadata.field("annotations").field(EXCLUSIVE_TOPOLOGY);
        if annotation.is_set() {
            let advice = "it has no effect; to keep each Job in one domain, annotate its pod \
                template with kueue.x-k8s.io/podset-required-topology";
            findings.note(annotation.path(), advice);
        }
    }

    for rule in job.spec.field("failurePolicy").field("rules").items() {
        let reasons = rule.field("onJobFailureReasons").texts();
        let patterns = rule.field("onJobFailureMessagePatterns");
        if patterns.is_set() || reasons.iter().any(|reason| reason != "BackoffLimitExceeded") {
            let advice = "a rule applies only to the reason BackoffLimitExceeded, and not with \
                onJobFailureMessagePatterns";
            findings.note(rule.path(), advice);
        }
        let action = rule.field("action");
        if matches!(action.text(), Some("RestartJob" | "RestartJobAndIgnoreMaxRestarts")) {
            findings.note(action.path(), "all jobs that run together restart together");
        }
    }

    for policy in job.spec.field("volumeClaimPolicies").items() {
        let retention = policy.field("retentionPolicy").field("whenDeleted");
        if retention.text() == Some("Delete") {
            let advice = "the claims stay when the JobSet is deleted; use `muster disk delete`";
            findings.note(retention.path(), advice);
        }
    }
}

/// Warns where the order of the steps differs from upstream's.
fn warn_about_order(job: &Job<'_>, steps: &Steps, gang: &GangSpec, findings: &mut Findings) {
    let mut dependencies = steps.steps.iter().flat_map(|step| &step.depends_on);
    if let Some(dependency) = dependencies.find(|dependency| dependency.until == Until::Ready) {
        let warning = format!(
            "jobs that wait for {} to be Ready (dependsOn, startupPolicy) start at the same time \
             as it, so they must retry until it answers",
            steps.steps[dependency.step].name
        );
        findings.note(job.spec.field("replicatedJobs").path(), warning);
    }

    let Some(last) = gang.gangs().last() else { return };
    let is_in_last_step = |step: &usize| {
        let first_role = format!("{}-0", steps.steps[*step].name);
        last.roles.iter().any(|role| role.name.0 == first_role)
    };
    let mut targets = steps.success.targets.iter();
    let is_met_last = if steps.success.needs_all {
        targets.any(is_in_last_step)
    } else {
        targets.all(is_in_last_step)
    };
    if !is_met_last && gang.gangs().count() > 1 {
        let warning = "all steps run, even if an earlier one meets the policy";
        findings.note(job.spec.field("successPolicy").path(), warning);
    }
}

/// Warns where jobs wait or restart only because of the steps that they were put in.
fn warn_about_shared_steps(
    list: &JsonCursor<'_>,
    steps: &Steps,
    gang: &GangSpec,
    findings: &mut Findings,
) {
    let written: Vec<JsonCursor<'_>> = list.items().collect();
    let mut previous: Vec<usize> = Vec::new();
    for step in gang.gangs() {
        let first_roles = step.roles.iter().filter_map(|role| role.name.0.strip_suffix("-0"));
        let members: Vec<usize> = first_roles.filter_map(|name| steps.index_of(name)).collect();
        for member in members.iter().copied() {
            let is_predecessor = steps.predecessors(member);
            let Some(other) = previous.iter().find(|other| !is_predecessor[**other]) else {
                continue;
            };
            let name = &steps.steps[member].name;
            let other = &steps.steps[*other].name;
            let warning = format!(
                "{name} starts only after {other} has ended, because one step runs at a time; if \
                 {other} needs it, let {other} depend on {name} with the status Ready"
            );
            findings.note(written[member].path(), warning);
        }

        // Upstream repeats only the failed pod until its Job's limit is reached.
        let limit =
            |member: usize| written[member].field("template").field("spec").field("backoffLimit");
        let retried = members.iter().copied().find(|member| limit(*member).int() != Some(0));
        if let Some(member) = retried
            && step.roles.len() > 1
            && step.run_policy.backoff_limit != Some(0)
        {
            let warning = format!(
                "when a pod of {} fails, all {} Jobs of its step run again, also those that have \
                 completed; if they must not, order them with dependsOn or set backoffLimit to 0",
                steps.steps[member].name,
                step.roles.len()
            );
            findings.note(limit(member).path(), warning);
        }
        previous = members;
    }
}

/// Converts the conditions that upstream has.
fn condition(condition: &Condition) -> Option<Value> {
    let (kind, reason) = match condition.kind {
        ConditionType::Suspended if condition.status => ("Suspended", "SuspendedJobs"),
        ConditionType::Suspended => ("Suspended", "ResumeJobs"),
        ConditionType::Succeeded => ("Completed", "AllJobsCompleted"),
        ConditionType::Failed => ("Failed", "FailedJobs"),
        ConditionType::Created | ConditionType::Running | ConditionType::Restarting => return None,
    };
    Some(condition_json(kind, condition.status, reason, &condition.message, condition.transitioned))
}
