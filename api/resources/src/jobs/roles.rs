//! Replica specs: which replicas a job has and what they run. All `kubeflow.org/v1` kinds have the
//! same map of replica specs, each under its own field name.

pub(crate) use muster_model::MAX_REPLICAS;
use muster_model::{
    GangSpec, PodSpec, Problem, Rendezvous, RestartPolicy, RoleIndex, RoleName, RoleSpec,
    SuccessRule,
};

use crate::jobs::anti_affinity;
use crate::jobs::injection::Injection;
use crate::jobs::kind::Job;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::{self, DefaultPort, PodRules};
use crate::queues::scheduling;

const RESTART_POLICIES: [RestartPolicy; 4] = [
    RestartPolicy::Never,
    RestartPolicy::OnFailure,
    RestartPolicy::Always,
    RestartPolicy::ExitCode,
];

/// What a kind expects of its replica specs.
#[derive(Debug)]
pub(crate) struct RoleRules {
    /// The replica types, in the order of ranks.
    pub(crate) types: &'static [&'static str],
    /// Whether types are case-insensitive, as they are in upstream controllers that have no webhook
    /// to enforce the case.
    pub(crate) any_case: bool,
    /// Returns the pod rules of a type.
    pub(crate) pod: fn(role: &str) -> PodRules,
    /// The default restart policy.
    pub(crate) restart: RestartPolicy,
}

/// The replica spec of one role.
#[derive(Debug)]
pub(crate) struct ReplicaSpec<'m> {
    pub(crate) role: &'m str,
    /// The replica spec in the manifest.
    pub(crate) node: JsonCursor<'m>,
    /// The value of `replicas` in the manifest.
    pub(crate) declared_count: Option<i64>,
    pub(crate) restart: RestartPolicy,
    pub(crate) pod: PodSpec,
}

impl ReplicaSpec<'_> {
    /// Returns the number of replicas, by default one. In a valid job it is at least one, unless
    /// the kind allows empty roles.
    pub(crate) fn count(&self) -> u32 {
        let count = self.declared_count.unwrap_or(1).clamp(0, i64::from(MAX_REPLICAS));
        u32::try_from(count).expect("was clamped into the range")
    }

    /// Returns the number that the main container declares for `port`, or the port's default.
    pub(crate) fn declared_port(&self, port: DefaultPort) -> u16 {
        let main = self.pod.containers.get(self.pod.main);
        let named =
            main.and_then(|main| main.ports.iter().find(|declared| declared.name == port.name));
        named.map_or(port.number, |declared| declared.port)
    }
}

/// Reads a job's map of replica specs, and returns them in rank order.
pub(crate) fn read<'m>(
    map: &JsonCursor<'m>,
    rules: &RoleRules,
    findings: &mut Findings,
) -> Vec<ReplicaSpec<'m>> {
    let names_role = |written: &str, role: &str| {
        if rules.any_case { written.eq_ignore_ascii_case(role) } else { written == role }
    };
    for name in keys(map) {
        if !rules.types.iter().any(|role| names_role(name, role)) {
            findings.not_supported(map.field(name).path(), name, rules.types);
        }
    }

    let mut replica_specs: Vec<ReplicaSpec<'m>> = Vec::new();
    for &role in rules.types {
        let mut written = keys(map).filter(|name| names_role(name, role));
        let Some(name) = written.next() else { continue };
        for duplicate_name in written {
            let advice = format!("{role} is described above");
            findings.duplicate(map.field(duplicate_name).path(), duplicate_name, advice);
        }

        let node = map.field(name);
        if !node.is_set() {
            findings.required(node.path(), "describe the replicas, or leave the type out");
            continue;
        }

        let template = node.field("template");
        replica_specs.push(ReplicaSpec {
            role,
            declared_count: node.field("replicas").int(),
            restart: restart(&node.field("restartPolicy"), rules.restart, findings),
            pod: pods::read(&template, (rules.pod)(role), findings),
            node: node.clone(),
        });

        let policy = template.field("spec").field("restartPolicy");
        if policy.nonempty().is_some() {
            findings.note(policy.path(), format!("{role}.restartPolicy is used instead"));
        }
    }

    let total: u64 = replica_specs.iter().map(|replica_spec| u64::from(replica_spec.count())).sum();
    if total > u64::from(MAX_REPLICAS) {
        let limit = u64::from(MAX_REPLICAS);
        let problem = Problem::TooLong { limit };
        findings.error(map.path(), problem, "replicas in one job");
    }

    replica_specs
}

/// Like [`read`], for kinds that need some replica but allow empty roles. `advice` says what to add
/// to an empty map.
pub(crate) fn read_checked<'m>(
    map: &JsonCursor<'m>,
    rules: &RoleRules,
    advice: &str,
    findings: &mut Findings,
) -> Vec<ReplicaSpec<'m>> {
    let replica_specs = read(map, rules, findings);
    check_not_empty(map, advice, findings);
    check_counts(map, &replica_specs, findings);
    replica_specs
}

fn keys<'m>(map: &JsonCursor<'m>) -> impl Iterator<Item = &'m str> + use<'m> {
    let entries = map.value().and_then(serde_json::Value::as_object);
    entries.into_iter().flatten().map(|(key, _)| key.as_str())
}

/// Checks that the map has entries; `advice` says which to add.
pub(crate) fn check_not_empty(map: &JsonCursor<'_>, advice: &str, findings: &mut Findings) {
    if map.entries().next().is_none() {
        findings.required(map.path(), advice);
    }
}

/// For kinds that allow empty roles: rejects negative counts, and jobs without any replica.
pub(crate) fn check_counts(
    map: &JsonCursor<'_>,
    replica_specs: &[ReplicaSpec<'_>],
    findings: &mut Findings,
) {
    for replica_spec in replica_specs {
        if let Some(count) = replica_spec.declared_count.filter(|count| *count < 0) {
            findings.invalid(
                replica_spec.node.field("replicas").path(),
                count,
                "must not be negative",
            );
        }
    }
    if !replica_specs.is_empty()
        && replica_specs.iter().all(|replica_spec| replica_spec.declared_count == Some(0))
    {
        findings.required(map.path(), "describe at least one replica");
    }
}

/// Checks that a role explicitly has one replica, because upstream validates before it fills
/// in defaults.
pub(crate) fn check_single(replica_spec: &ReplicaSpec<'_>, findings: &mut Findings) {
    let field = replica_spec.node.field("replicas");
    match replica_spec.declared_count {
        Some(1) => {}
        // The schema check has already reported a count of the wrong type.
        None if field.is_set() => {}
        None => findings.forbidden(field.path(), "must be 1; write replicas: 1"),
        Some(_) => findings.forbidden(field.path(), "must be 1"),
    }
}

/// Returns the index of a role among the roles that have replicas.
pub(crate) fn index_of(replica_specs: &[ReplicaSpec<'_>], role: &str) -> Option<RoleIndex> {
    replica_specs
        .iter()
        .filter(|replica_spec| replica_spec.count() > 0)
        .position(|replica_spec| replica_spec.role == role)
        .map(RoleIndex)
}

/// Returns the total number of replicas.
pub(crate) fn total(replica_specs: &[ReplicaSpec<'_>]) -> u32 {
    replica_specs.iter().map(ReplicaSpec::count).sum()
}

/// The kind-specific parts of a gang.
pub(crate) struct Plan<I> {
    pub(crate) rendezvous: Rendezvous,
    /// `None` when there is nothing to run.
    pub(crate) success: Option<SuccessRule>,
    /// Returns the injection for each role.
    pub(crate) injection: I,
}

/// Builds the gang of a job, omitting roles without replicas.
pub(crate) fn assemble<'m>(
    job: &Job<'_>,
    replica_specs: Vec<ReplicaSpec<'m>>,
    plan: Plan<impl FnMut(&ReplicaSpec<'m>) -> Injection>,
    findings: &mut Findings,
) -> Option<GangSpec> {
    let Plan { rendezvous, success, mut injection } = plan;
    let mut roles = Vec::new();
    let mut pod_specs = Vec::new();
    for replica_spec in replica_specs.into_iter().filter(|replica_spec| replica_spec.count() > 0) {
        let injection = injection(&replica_spec);
        let pod_spec = replica_spec.node.field("template").field("spec");
        injection.warn_about_overridden(&pod_spec, replica_spec.pod.main, findings);

        // A bare pod is its own template.
        pod_specs.push(if pod_spec.is_set() { pod_spec } else { replica_spec.node.field("spec") });
        roles.push(RoleSpec {
            name: RoleName(replica_spec.role.to_owned()),
            replicas: replica_spec.count(),
            restart: replica_spec.restart,
            pod: replica_spec.pod,
            env: injection.env,
            main_env: injection.main_env,
            files: injection.files,
            processes: injection.processes,
            naming: injection.naming,
            serves: injection.serves,
        });
    }

    let scheduling =
        findings.on_muster_only(|findings| scheduling::policy(job, &roles, &pod_specs, findings));
    let run_policy = job.policies.run.clone();
    let success = success?;

    let parallelism = None;
    let mut gang = GangSpec {
        roles,
        rendezvous,
        success,
        run_policy,
        scheduling,
        parallelism,
        metrics: None,
        elastic: None,
        steps: None,
    };
    if !findings.is_on_kubernetes() {
        anti_affinity::apply(job, &mut gang, &pod_specs);
    }
    Some(gang)
}

/// Parses a `restartPolicy` field.
fn restart(
    field: &JsonCursor<'_>,
    default: RestartPolicy,
    findings: &mut Findings,
) -> RestartPolicy {
    let Some(text) = field.nonempty() else {
        return default;
    };
    let found = RESTART_POLICIES.into_iter().find(|policy| policy.as_str() == text);
    found.unwrap_or_else(|| {
        let names = RESTART_POLICIES.map(RestartPolicy::as_str);
        findings.not_supported(field.path(), text, &names);
        default
    })
}
