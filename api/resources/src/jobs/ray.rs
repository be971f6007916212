//! RayJob (`ray.io/v1`): a Ray cluster that exists for one driver.
//!
//! The fields are KubeRay's. The head is rank 0, and the worker groups follow in their order. Each
//! replica runs the launcher (`python/muster_ray`), which the shim adds to the files of the role.
//! It starts the Ray node and, on the head, the driver, whose exit code is the job's.

mod driver;
pub(crate) mod group;
mod schema;
mod status;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{
    GangSpec, JobKey, JobKind, Millis, Part, Problem, RAY_LAUNCHER_PATH, Rendezvous, RestartPolicy,
    RoleIndex, SuccessRule, Template, Variable, is_dns1123_subdomain,
};
use serde_json::{Map, Value, json};

use crate::jobs::injection::{Injection, leader_endpoint, path_of, text};
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::replica::Replica;
use crate::jobs::roles::{self, MAX_REPLICAS, Plan, ReplicaSpec};
use crate::jobs::run_policy::{self, MULTI_KUEUE, Policies, PolicyFields};
use crate::jobs::status::JobView;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

const HEAD: &str = "Head";
const MANAGERS: [&str; 2] = ["ray.io/kuberay-operator", MULTI_KUEUE];
/// The first version with token authentication.
const OLDEST_RAY: [u32; 2] = [2, 52];

const LAUNCHER_VARIABLE: &str = "MUSTER_RAY_LAUNCHER";
/// The launcher looks for this file beside itself.
const SETTINGS_PATH: &str = "/etc/muster-ray/settings.json";
/// The agent replaces this text with the launcher.
const LAUNCHER_PLACEHOLDER: &str = "raise SystemExit('only an agent of Muster can start Ray')\n";

pub(crate) struct RayJob;

static KIND_INFO: KindInfo = KindInfo {
    api_version: "ray.io/v1",
    kind: JobKind::RAY,
    plural: "rayjobs",
    singular: "rayjob",
    operator_name: "kuberay-operator",
    spec: &schema::SPEC,
    suspend_path: Some("/spec/suspend"),
    mutable: &["spec.suspend", "spec.activeDeadlineSeconds", "spec.deletionStrategy"],
    mutable_suspended: &["spec.rayClusterSpec"],
    columns: status::COLUMNS,
    ..KindInfo::TRAINING
};

impl Kind for RayJob {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn policies(&self, spec: &JsonCursor<'_>, findings: &mut Findings) -> Policies {
        let fields = PolicyFields { policy: spec, older: None, managers: &MANAGERS };
        let mut policies = run_policy::read(&fields, findings);
        // In a RayJob, `ttlSecondsAfterFinished` is about the cluster, and keeps the job.
        policies.run.ttl_after_finished = deletion_delay(&spec.field("deletionStrategy"), findings);
        policies
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let driver = driver::read(&job.spec, findings);
        let cluster = job.spec.field("rayClusterSpec");
        let head = cluster.field("headGroupSpec");
        if !head.is_set() {
            findings.required(head.path(), "describe the head of the job's Ray cluster");
            return None;
        }
        let version = cluster.field("rayVersion");
        check_version(&version, findings);

        let restart = match job.policies.run.backoff_limit {
            // An error of the driver ends the job. A node that was killed or lost does not.
            None => RestartPolicy::ExitCode,
            Some(_) => RestartPolicy::OnFailure,
        };
        let mut replica_specs = vec![group::read(&head, HEAD, 1, restart, findings)];
        replica_specs.extend(read_workers(&cluster.field("workerGroupSpecs"), restart, findings));
        let size: u64 = replica_specs.iter().map(|group| u64::from(group.count())).sum();
        if size > u64::from(MAX_REPLICAS) {
            let problem = Problem::TooLong { limit: MAX_REPLICAS.into() };
            findings.error(cluster.path(), problem, "replicas in one job");
            return None;
        }

        let mut injections = BTreeMap::new();
        for replica_spec in &mut replica_specs {
            if let Some(main) = replica_spec.pod.containers.first_mut() {
                main.args = driver.launcher_arguments();
            }
            let mut settings = json!({
                "options": group::start_options(replica_spec, findings),
                "graceSeconds": replica_spec.pod.termination_grace.0 / 1000,
            });
            if replica_spec.role == HEAD {
                driver.check_dashboard(&head, findings);
                settings["head"] =
                    json!({"size": size, "rayVersion": version.nonempty(), "driver": driver});
            }
            injections.insert(replica_spec.role, injection(&settings));
        }

        let plan = Plan {
            rendezvous: Rendezvous::None,
            success: Some(SuccessRule::All(RoleIndex(0))),
            injection: |replica_spec: &ReplicaSpec<'_>| Injection {
                serves: replica_spec.role != HEAD,
                ..injections[replica_spec.role].clone()
            },
        };
        roles::assemble(job, replica_specs, plan, findings)
    }

    fn is_master(&self, _: &GangSpec, role: RoleIndex, _: u32) -> bool {
        role == RoleIndex(0)
    }

    fn label(&self, job: &JobKey, replica: Replica<'_>, labels: &mut BTreeMap<String, String>) {
        let role = replica.gang.role(replica.role).name.0.as_str();
        let is_head = role == HEAD;
        for (name, value) in [
            ("cluster", job.name.as_str()),
            ("group", if is_head { "headgroup" } else { role }),
            ("is-ray-node", "yes"),
            ("node-type", if is_head { "head" } else { "worker" }),
        ] {
            labels.insert(format!("ray.io/{name}"), value.to_owned());
        }
    }

    fn show(&self, job: &JobView<'_>, spec: &mut Map<String, Value>) -> Map<String, Value> {
        status::of(job, spec)
    }
}

fn check_version(field: &JsonCursor<'_>, findings: &mut Findings) {
    let Some(version) = field.nonempty() else { return };
    // The launcher judges what is installed, so a name such as `nightly` is accepted here.
    let numbers: Result<Vec<u32>, _> = version.split('.').take(2).map(str::parse).collect();
    if numbers.is_ok_and(|numbers| numbers[..] < OLDEST_RAY[..]) {
        let [major, minor] = OLDEST_RAY;
        let advice = format!(
            "this Ray has no token authentication, so anybody could run code in the job; use Ray \
             {major}.{minor} or later, here and in the images"
        );
        findings.invalid(field.path(), version, advice);
    }
}

fn read_workers<'m>(
    list: &JsonCursor<'m>,
    restart: RestartPolicy,
    findings: &mut Findings,
) -> Vec<ReplicaSpec<'m>> {
    let mut names = BTreeSet::from([HEAD.to_ascii_lowercase()]);
    let mut replica_specs = Vec::new();
    for worker in list.items() {
        let field = worker.field("groupName");
        let name = field.nonempty().unwrap_or_default();
        // Replicas are named in lower case.
        let lower = name.to_ascii_lowercase();
        if name.is_empty() {
            findings.required(field.path(), "name the group");
        } else if !is_dns1123_subdomain(&lower) || name.contains('.') {
            let advice = "use letters, digits or '-', with a letter or digit at both ends";
            findings.invalid(field.path(), name, advice);
        } else if !names.insert(lower) {
            findings.duplicate(field.path(), name, "the head or another group has this name");
        }

        let count = group::worker_count(&worker, findings);
        replica_specs.push(group::read(&worker, name, count, restart, findings));
    }
    replica_specs
}

/// Returns the variables and files of a group whose launcher gets these settings.
fn injection(settings: &Value) -> Injection {
    let file = Template(vec![
        Part::Text(r#"{"nodeAddress":""#.to_owned()),
        Part::Hole(Variable::NodeAddress),
        Part::Text(r#"","cores":"#.to_owned()),
        Part::Hole(Variable::Threads),
        Part::Text(format!(r#","group":{settings}}}"#)),
    ]);

    let mut injection = Injection::new();
    injection
        .set("RAY_ADDRESS", leader_endpoint())
        .set("RAY_AUTH_MODE", text("token"))
        .set("RAY_USAGE_STATS_ENABLED", text(0))
        .set_default_in_main("PYTHONUNBUFFERED", text(1))
        .set_in_main(LAUNCHER_VARIABLE, path_of(RAY_LAUNCHER_PATH))
        .file(RAY_LAUNCHER_PATH, 0o444, text(LAUNCHER_PLACEHOLDER))
        .file(SETTINGS_PATH, 0o444, file);
    injection
}

/// Returns how long after its end the job is deleted. A job has one such delay for any result.
fn deletion_delay(strategy: &JsonCursor<'_>, findings: &mut Findings) -> Option<Millis> {
    if !strategy.is_set() {
        return None;
    }

    for rule in strategy.field("deletionRules").items() {
        let field = rule.field("condition").field("ttlSeconds");
        if let Some(value) = field.value()
            && field.int().is_none()
        {
            findings.invalid(field.path(), value.clone(), "must be a whole number of seconds");
        }
    }

    let delay_after = |result: &str| {
        let rules = strategy.field("deletionRules").items();
        rules
            .filter(|rule| rule.field("policy").text() == Some("DeleteSelf"))
            .map(|rule| rule.field("condition"))
            .filter(|condition| condition.field("jobStatus").text() == Some(result))
            .map(|condition| condition.field("ttlSeconds").int().unwrap_or(0))
            .min()
    };
    let agreed = delay_after("SUCCEEDED").filter(|delay| delay_after("FAILED") == Some(*delay));
    let seconds = agreed.and_then(|seconds| u64::try_from(seconds).ok());

    let has_other_rules = strategy.field("deletionRules").items().count() > 2;
    if seconds.is_none() || has_other_rules || strategy.entries().count() > 1 {
        findings.note(
            strategy.path(),
            "the cluster always ends with the driver; only two DeleteSelf rules with the same \
             ttlSeconds, for the jobStatus SUCCEEDED and FAILED, have an effect",
        );
    }
    seconds.map(Millis::from_secs)
}
