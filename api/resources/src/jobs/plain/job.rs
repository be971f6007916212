//! Job (`batch/v1`): a number of completions of one pod template.
//!
//! The contract is that of `k8s.io/api/batch/v1` and its validation;
//! `docs/compatibility/kubernetes.md` explains the differences. A Job with more completions
//! than `parallelism`, or with the policy `basic`, is an array, whose pods start and fail one by
//! one. Any other Job is a gang.

mod columns;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use muster_model::{
    ArrayPolicy, Condition, ConditionStatus, ConditionType, GangSpec, JobKey, Millis, Naming,
    Rendezvous, RestartPolicy, RoleIndex, SuccessRule, Template, Variable,
};
use serde_json::{Map, Value, json};

use crate::jobs::injection::Injection;
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::plain::defaults;
use crate::jobs::replica::Replica;
use crate::jobs::roles::{self, MAX_REPLICAS, Plan, ReplicaSpec};
use crate::jobs::run_policy::{self, MULTI_KUEUE, Policies, PolicyFields};
use crate::jobs::status::{JobView, RoleCounts, insert_conditions, insert_times};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::parse::rfc3339::rfc3339;
use crate::pods::{self, PodRules};
use crate::queues::scheduling::{self, group};
use crate::schema::{
    Object,
    Type::{Any, Flag, Int32, Int64, Object as Obj, Text},
    core::JOB_POD_TEMPLATE,
    descriptive, ignored, ignored_unless, ignored_with_advice, used,
};

/// The accepted values of `managedBy`.
const MANAGERS: [&str; 2] = ["kubernetes.io/job-controller", MULTI_KUEUE];
/// The default of `backoffLimit`.
const DEFAULT_BACKOFF_LIMIT: u32 = 6;
const ROLE: &str = "Pod";
const INDEXED: &str = "Indexed";
const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";

pub(crate) struct BatchJob;

static KIND_INFO: KindInfo = KindInfo {
    api_version: "batch/v1",
    kind: "Job",
    plural: "jobs",
    singular: "job",
    operator_name: "job-controller",
    spec: &SPEC,
    suspend_path: Some("/spec/suspend"),
    mutable: &[
        "spec.suspend",
        "spec.activeDeadlineSeconds",
        "spec.ttlSecondsAfterFinished",
        "spec.backoffLimit",
    ],
    mutable_suspended: &[
        "spec.parallelism",
        "spec.template.metadata",
        "spec.template.spec.affinity",
        "spec.template.spec.nodeSelector",
        "spec.template.spec.tolerations",
    ],
    columns: columns::COLUMNS,
    ..KindInfo::TRAINING
};

const ARRAY_ADVICE: &str = "it applies to an array: a Job with more completions than parallelism, \
    or with the scheduling policy basic";

pub(crate) static SPEC: Object = Object {
    name: "JobSpec",
    fields: &[
        used("template", Obj(&JOB_POD_TEMPLATE)),
        used("completions", Int32),
        used("parallelism", Int32),
        used("completionMode", Text),
        used("backoffLimit", Int32),
        used("activeDeadlineSeconds", Int64),
        used("ttlSecondsAfterFinished", Int32),
        used("suspend", Flag),
        used("managedBy", Text),
        used("backoffLimitPerIndex", Int32),
        used("maxFailedIndexes", Int32),
        used("scheduling", Obj(&group::JOB_SCHEDULING)),
        ignored_with_advice("podFailurePolicy", Any, "use backoffLimit"),
        ignored("successPolicy", Any),
        ignored("manualSelector", Flag),
        ignored_unless("podReplacementPolicy", Text, &["Failed", "TerminatingOrFailed"]),
        // The server writes it, unless `manualSelector` is set.
        descriptive("selector", Any),
    ],
};

impl Kind for BatchJob {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn policies(&self, spec: &JsonCursor<'_>, findings: &mut Findings) -> Policies {
        let places = PolicyFields { policy: spec, older: None, managers: &MANAGERS };
        let mut policies = run_policy::read(&places, findings);
        policies.run.backoff_limit.get_or_insert(DEFAULT_BACKOFF_LIMIT);
        policies
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let spec = &job.spec;
        let mode = spec.field("completionMode");
        if let Some(other) = mode.nonempty().filter(|mode| ![INDEXED, "NonIndexed"].contains(mode))
        {
            findings.not_supported(mode.path(), other, &[INDEXED, "NonIndexed"]);
        }

        let is_indexed = mode.text() == Some(INDEXED);
        let (count, at_a_time) = completions(spec, is_indexed, findings);
        let template = spec.field("template");
        if !template.is_set() {
            findings.required(template.path(), "describe the pod");
            return None;
        }

        check_restart_policy(&template.field("spec").field("restartPolicy"), findings);
        let mut replica_spec = ReplicaSpec {
            role: ROLE,
            declared_count: Some(i64::from(count)),
            // A failed pod is run again, in place or as a new one.
            restart: RestartPolicy::OnFailure,
            pod: pods::read(&template, PodRules::PLAIN, findings),
            node: spec.clone(),
        };

        if is_indexed {
            // This placeholder is replaced with each pod's index.
            replica_spec.pod.labels.insert(COMPLETION_INDEX.to_owned(), "0".to_owned());
        }

        let injection = |_: &ReplicaSpec<'_>| {
            let mut injection = Injection { naming: Naming::Index, ..Injection::new() };
            if is_indexed {
                injection.set("JOB_COMPLETION_INDEX", Template::hole(Variable::RoleIndex));
            }
            injection
        };

        let success = Some(SuccessRule::All(RoleIndex(0)));
        let plan = Plan { rendezvous: Rendezvous::None, success, injection };
        let mut gang = roles::assemble(job, vec![replica_spec], plan, findings)?;
        gang.parallelism = at_a_time;
        gang.scheduling.array = array_policy(job, &gang, findings);

        if let Some(array) = gang.scheduling.array {
            gang.parallelism.get_or_insert(count);
            if array.backoff_limit.is_some() && !spec.field("backoffLimit").is_set() {
                gang.run_policy.backoff_limit = None;
            }
        }

        Some(gang)
    }

    fn is_master(&self, _: &GangSpec, _: RoleIndex, index: u32) -> bool {
        index == 0
    }

    fn label(&self, job: &JobKey, replica: Replica<'_>, labels: &mut BTreeMap<String, String>) {
        for name in ["batch.kubernetes.io/job-name", "job-name"] {
            labels.insert(name.to_owned(), job.name.to_string());
        }
        if let Some(index) = labels.get_mut(COMPLETION_INDEX) {
            *index = replica.index.to_string();
        }
    }

    fn show(&self, job: &JobView<'_>, spec: &mut Map<String, Value>) -> Map<String, Value> {
        status(job, spec)
    }
}

/// Returns the limits of a Job that is an array, and otherwise warns if the Job sets any.
fn array_policy(job: &Job<'_>, gang: &GangSpec, findings: &mut Findings) -> Option<ArrayPolicy> {
    let spec = &job.spec;
    let is_independent = group::is_independent(&job.group).unwrap_or(gang.parallelism.is_some());
    let mut is_array = is_independent && gang.size() > 1;
    if is_array && scheduling::needs_joint_placement(gang) {
        let size = gang.places(0);
        findings.note(
            spec.path(),
            format!(
                "because of its topology or preflight check, the job \
            waits until {size} pods fit at once"
            ),
        );
        is_array = false;
    }

    let mut limit = |parent: &JsonCursor<'_>, name: &'static str, min: u64| {
        let field = parent.field(name);
        let value = u64::try_from(field.int()?).ok().filter(|value| *value >= min);
        if !is_array {
            findings.not_acted_on(field.path(), ("JobSpec", name), ARRAY_ADVICE);
        } else if value.is_none() {
            findings.not_acted_on(
                field.path(),
                ("JobSpec", name),
                &format!("it must be at least {min}"),
            );
        }
        value
    };

    let pod = spec.field("template").field("spec");
    let count = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
    let policy = ArrayPolicy {
        time_limit: limit(&pod, "activeDeadlineSeconds", 1).map(Millis::from_secs),
        backoff_limit: limit(spec, "backoffLimitPerIndex", 0).map(count),
        max_failed: limit(spec, "maxFailedIndexes", 0).map(count),
    };

    if is_array && policy.max_failed.is_some() && policy.backoff_limit.is_none() {
        let field = spec.field("maxFailedIndexes");
        findings.not_acted_on(
            field.path(),
            ("JobSpec", "maxFailedIndexes"),
            "set backoffLimitPerIndex too",
        );
    }

    is_array.then_some(policy)
}

/// Returns the number of pods, and the parallelism if it is lower. Without `completions`, there are
/// `parallelism` pods.
fn completions(
    spec: &JsonCursor<'_>,
    is_indexed: bool,
    findings: &mut Findings,
) -> (u32, Option<u32>) {
    let mut number = |name: &str| {
        let field = spec.field(name);
        let given = field.int()?;
        if !(1..=i64::from(MAX_REPLICAS)).contains(&given) {
            findings.invalid(field.path(), given, format!("must be between 1 and {MAX_REPLICAS}"));
        }
        let clamped = given.clamp(1, i64::from(MAX_REPLICAS));
        Some(u32::try_from(clamped).expect("was clamped into the range"))
    };
    let completions = number("completions");
    let parallelism = number("parallelism");
    let field = spec.field("completions");
    if is_indexed && completions.is_none() && !field.is_set() {
        findings.required(field.path(), "an Indexed job says how many indices it has");
    }
    let at_a_time = parallelism.unwrap_or(1);
    let is_less = completions.is_some_and(|count| count > at_a_time);
    (completions.or(parallelism).unwrap_or(1), is_less.then_some(at_a_time))
}

fn check_restart_policy(policy: &JsonCursor<'_>, findings: &mut Findings) {
    match policy.nonempty() {
        Some("Never" | "OnFailure") => {}
        Some(other) => findings.not_supported(policy.path(), other, &["OnFailure", "Never"]),
        None => findings.required(policy.path(), "write OnFailure or Never"),
    }
}

/// Builds the `JobStatus`, and adds displayed defaults to `spec`.
fn status(job: &JobView<'_>, spec: &mut Map<String, Value>) -> Map<String, Value> {
    if !spec.contains_key("parallelism") {
        defaults::default(spec, "completions", 1);
    }

    defaults::default(spec, "parallelism", 1);
    if !spec.contains_key("backoffLimitPerIndex") {
        defaults::default(spec, "backoffLimit", DEFAULT_BACKOFF_LIMIT);
    }

    defaults::default(spec, "completionMode", "NonIndexed");
    defaults::default(spec, "suspend", false);
    defaults::default(spec, "podReplacementPolicy", "TerminatingOrFailed");
    let pod = spec.get_mut("template").and_then(|template| template.get_mut("spec"));
    if let Some(pod) = pod.and_then(Value::as_object_mut) {
        defaults::pod(pod);
    }

    let mut status = Map::new();
    insert_conditions(&mut status, job, condition);
    let sum = |count: fn(&RoleCounts) -> u32| job.roles.iter().map(count).sum::<u32>();
    for (name, count) in [
        ("active", sum(|role| role.pending + role.active)),
        ("ready", sum(|role| role.active)),
        ("succeeded", sum(|role| role.succeeded)),
        ("failed", sum(|role| role.failed)),
    ] {
        if count > 0 {
            status.insert(name.into(), count.into());
        }
    }

    // Upstream has a completion time for successes only.
    let completed =
        if job.conditions.holds(ConditionType::Succeeded) { job.completed } else { None };
    insert_times(&mut status, [("startTime", job.started), ("completionTime", completed)]);
    status
}

/// Converts a condition. Created, Running and Restarting have no equivalent.
fn condition(condition: &Condition) -> Option<Value> {
    let (kind, reason) = match condition.kind {
        ConditionType::Succeeded => ("Complete", "CompletionsReached"),
        ConditionType::Failed if condition.overdue => ("Failed", "DeadlineExceeded"),
        ConditionType::Failed => ("Failed", "BackoffLimitExceeded"),
        ConditionType::Suspended if condition.status => ("Suspended", "JobSuspended"),
        ConditionType::Suspended => ("Suspended", "JobResumed"),
        ConditionType::Created | ConditionType::Running | ConditionType::Restarting => return None,
    };
    Some(json!({
        "type": kind,
        "status": ConditionStatus::from(condition.status),
        "reason": reason,
        "message": condition.message,
        "lastProbeTime": rfc3339(condition.updated),
        "lastTransitionTime": rfc3339(condition.transitioned),
    }))
}
