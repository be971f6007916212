//! TrainJob (`trainer.kubeflow.org/v1alpha1`): a trainer and the runtime that it runs in.
//!
//! The contract is that of kubeflow/trainer 2.0 to 2.3 (`pkg/runtime`, `pkg/webhooks`) on top of
//! JobSet; `docs/compatibility/trainer.md` explains the differences. A runtime is a
//! blueprint of pod templates. The job's patches, initializers and trainer are applied to them, and
//! each result is read like any other pod template; messages call it `runtime.<job>`. The gang is
//! built at admission, so later changes to a runtime do not affect the job.
//!
//! A runtime whose jobs are ordered expands into a [`Workflow`]. It also expands into a single
//! gang: the trainer's job first, then the others in the runtime's
//! order. A job that others wait for with `dependsOn` and `Complete` is no role of that gang: its
//! containers run as init containers of the waiting jobs.

mod blueprint;
pub(crate) mod claims;
mod download;
mod environment;
mod input_check;
mod patches;
pub(crate) mod runtimes;
mod schema;
mod status;
#[cfg(test)]
mod tests;
mod torchtune;
mod trainer;
mod upstream_programs;
mod workflow;

use std::collections::BTreeMap;

use muster_apimachinery::Column;
use muster_model::steps::REPLICATED_JOB_LABEL;
use muster_model::{
    CleanPodPolicy, FieldPath, GangSpec, JobKey, Millis, Naming, PodSpec, Rendezvous,
    RestartPolicy, RoleIndex, SuccessRule, Template, Variable,
};
use serde_json::{Map, Value};

use self::blueprint::{Blueprint, LAUNCHER, NODE, Policy, Step};
use self::environment::Sizes;
pub use self::runtimes::Runtimes;
use crate::jobs::injection::Injection;
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::launcher::{inspect, warn_about_single_node};
use crate::jobs::mpi;
use crate::jobs::replica::Replica;
use crate::jobs::roles::{self, Plan, ReplicaSpec};
use crate::jobs::run_policy::{self, MULTI_KUEUE, Policies, PolicyFields};
use crate::jobs::status::{JobView, STATE};
use crate::jobs::steps::Workflow;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::pod_default;
use crate::pods::{self, PodRules};
use crate::schema::{check, core::POD_TEMPLATE};

/// The accepted values of `managedBy`.
const MANAGERS: [&str; 2] = ["trainer.kubeflow.org/trainjob-controller", MULTI_KUEUE];

pub(crate) struct TrainJob;

static KIND_INFO: KindInfo = KindInfo {
    api_version: "trainer.kubeflow.org/v1alpha1",
    kind: "TrainJob",
    plural: "trainjobs",
    singular: "trainjob",
    operator_name: "trainjob-controller",
    spec: &schema::SPEC,
    suspend_path: Some("/spec/suspend"),
    mutable: &["spec.suspend"],
    mutable_suspended: &[
        "spec.podSpecOverrides",
        "spec.podTemplateOverrides",
        "spec.runtimePatches",
    ],
    columns: &[
        Column::NAME,
        STATE,
        Column::at("Runtime", "/spec/runtimeRef/name").wide(),
        Column::AGE,
    ],
    ..KindInfo::TRAINING
};

impl Kind for TrainJob {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn policies(&self, spec: &JsonCursor<'_>, findings: &mut Findings) -> Policies {
        let mut policies = run_policy::read(
            &PolicyFields { policy: spec, older: None, managers: &MANAGERS },
            findings,
        );
        // A JobSet that has ended keeps no pods running.
        policies.run.clean_pod_policy = CleanPodPolicy::Running;
        let deadline = spec.field("activeDeadlineSeconds");
        if deadline.int() == Some(0) {
            findings.invalid(deadline.path(), 0, "must be at least 1");
        }
        policies
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let Prepared { blueprint, path_mappings, nodes } = prepare(job, findings)?;
        let trainer = job.spec.field("trainer");
        let mut step_findings = Findings::on(findings.platform());
        let replica_specs = read(&blueprint, &mut step_findings);
        findings.absorb(step_findings, |path| {
            let at = path_mappings.iter().find_map(|(from, origin)| path.rebase(from, origin));
            at.unwrap_or(path)
        });

        let sizes = Sizes::of(&trainer, &replica_specs, &blueprint, nodes, findings);
        warn_about_missing_processes(&trainer, &blueprint.policy, &replica_specs, findings);

        let success = success_role(&blueprint, &replica_specs);
        let mut gang = assemble(job, &blueprint, &sizes, replica_specs, success, findings)?;
        let steps = workflow::steps(&blueprint, findings)?;
        gang.run_policy.backoff_limit = steps.steps[blueprint.trainer()?].restart_limit;

        let deadline = blueprint.deadline.map(Millis::from_secs);
        gang.run_policy.active_deadline =
            gang.run_policy.active_deadline.into_iter().chain(deadline).min();
        Some(gang)
    }

    fn workflow(&self, job: &Job<'_>, findings: &mut Findings) -> Option<Workflow> {
        let prepared = prepare(job, &mut Findings::on(findings.platform()))?;
        workflow::build(job, &prepared, findings)
    }

    fn pod_templates(&self, job: &Job<'_>, gang: &GangSpec) -> Vec<Value> {
        let Some(Prepared { blueprint, .. }) = prepare(job, &mut Findings::default()) else {
            return Vec::new();
        };
        let step = |name: &str| blueprint.steps.iter().find(|step| step.name == name);
        let steps = gang.roles.iter().map(|role| step(&role.name.0));
        steps
            .map(|step| step.map(|step| whole_template(&blueprint, step)).unwrap_or_default())
            .collect()
    }

    fn is_master(&self, _: &GangSpec, role: RoleIndex, index: u32) -> bool {
        role == RoleIndex(0) && index == 0
    }

    /// Adds the labels of JobSet and of the Job controller.
    fn label(&self, job: &JobKey, replica: Replica<'_>, labels: &mut BTreeMap<String, String>) {
        let role = replica.gang.role(replica.role).name.lower();
        let index = replica.index.to_string();
        for (name, value) in [
            ("jobset.sigs.k8s.io/jobset-name", job.name.as_str()),
            (REPLICATED_JOB_LABEL, &role),
            ("jobset.sigs.k8s.io/replicatedjob-replicas", "1"),
            ("jobset.sigs.k8s.io/job-index", "0"),
            ("batch.kubernetes.io/job-name", &format!("{}-{role}-0", job.name)),
            ("batch.kubernetes.io/job-completion-index", &index),
        ] {
            labels.insert(name.to_owned(), value.to_owned());
        }
    }

    fn show(&self, job: &JobView<'_>, _: &mut Map<String, Value>) -> Map<String, Value> {
        status::show(job)
    }
}

/// The runtime of a job, with the job's fields applied.
struct Prepared {
    blueprint: Blueprint,
    path_mappings: Vec<trainer::PathMapping>,
    /// The number of training nodes.
    nodes: i64,
}

fn prepare(job: &Job<'_>, findings: &mut Findings) -> Option<Prepared> {
    let mut blueprint = runtime(job, findings)?;
    // The rest follows the dependencies, so they must be free of cycles.
    workflow::steps(&blueprint, findings)?;
    check_policy(job, &blueprint, findings);
    let trainer = job.spec.field("trainer");
    trainer::check(&trainer, &blueprint.policy, findings);
    patches::apply(&job.spec, &mut blueprint.steps, findings);
    trainer::initialize(&job.spec, &mut blueprint, findings);
    let torchtune_paths = torchtune::runtime_paths(&blueprint);
    let mut path_mappings = trainer::apply(&trainer, &mut blueprint);
    let nodes = set_nodes(job, &mut blueprint, findings);
    torchtune::complete(&job.spec, &mut blueprint, torchtune_paths, findings);
    check_coordinator(&blueprint, findings);
    claims::add(&mut blueprint, job.name);
    apply_pod_defaults(job, &mut blueprint.steps, findings);
    if !findings.is_on_kubernetes() {
        input_check::add(&mut blueprint, &mut path_mappings);
    }
    Some(Prepared { blueprint, path_mappings, nodes })
}

/// Builds a gang from some of the runtime's jobs. `deciding` is the role that must succeed.
fn assemble(
    job: &Job<'_>,
    blueprint: &Blueprint,
    sizes: &Sizes,
    mut replica_specs: Vec<ReplicaSpec<'_>>,
    deciding: Option<RoleIndex>,
    findings: &mut Findings,
) -> Option<GangSpec> {
    for replica_spec in &mut replica_specs {
        claims::mark(&mut replica_spec.pod, &blueprint.claims, job.name);
    }

    let for_programs = if findings.is_on_kubernetes() {
        Vec::new()
    } else {
        upstream_programs::variables(&blueprint.policy, &replica_specs).main_env
    };
    let injection = |replica_spec: &ReplicaSpec<'_>| {
        let mut injection = if replica_spec.role == main_name(blueprint) {
            environment::for_trainer(job, &blueprint.policy, sizes)
        } else {
            environment::for_other_step(replica_spec.role, &blueprint.policy, sizes)
        };
        injection.main_env.extend(for_programs.iter().cloned());
        // The pods are those of Indexed Jobs.
        injection.set("JOB_COMPLETION_INDEX", Template::hole(Variable::RoleIndex));
        let is_mpi = matches!(blueprint.policy, Policy::Mpi { .. });
        let serves = is_mpi && replica_spec.role == NODE && blueprint.has(LAUNCHER);
        Injection { naming: Naming::ReplicatedJob, serves, ..injection }
    };

    let success = deciding.map(SuccessRule::All);
    let plan = Plan { rendezvous: Rendezvous::None, success, injection };
    roles::assemble(job, replica_specs, plan, findings)
}

/// Returns the pod template of a step, with the containers of the steps that it waits for as init
/// containers.
fn whole_template(blueprint: &Blueprint, step: &Step) -> Value {
    let list = |step: &Step, name: &str| {
        step.job["template"]["spec"][name].as_array().cloned().unwrap_or_default()
    };
    let mut dependencies = Vec::new();
    collect_dependencies(blueprint, step, &mut dependencies);
    let mut template = step.job["template"].clone();
    if dependencies.is_empty() {
        return template;
    }
    let mut init = Vec::new();
    let mut volumes = list(step, "volumes");
    for earlier in dependencies {
        init.extend(list(earlier, "initContainers"));
        init.extend(list(earlier, "containers"));
        for volume in list(earlier, "volumes") {
            if volumes.iter().all(|known| known["name"] != volume["name"]) {
                volumes.push(volume);
            }
        }
    }
    init.extend(list(step, "initContainers"));
    if let Some(spec) = template.get_mut("spec").and_then(Value::as_object_mut) {
        spec.insert("initContainers".to_owned(), init.into());
        spec.insert("volumes".to_owned(), volumes.into());
    }
    template
}

/// Checks that the runtime's `coordinator` names a pod. An index that is too large only gets a
/// warning, because the pods get their label nevertheless.
fn check_coordinator(blueprint: &Blueprint, findings: &mut Findings) {
    let coordinator = &blueprint.job_set["coordinator"];
    if coordinator.is_null() {
        return;
    }

    let path = FieldPath::root().field("runtime").field("template").field("spec");
    let path = path.field("coordinator");
    let name = coordinator["replicatedJob"].as_str().unwrap_or_default();
    let Some(position) = blueprint.steps.iter().position(|step| step.name == name) else {
        let names: Vec<&str> = blueprint.steps.iter().map(|step| step.name.as_str()).collect();
        let advice = format!("name one of the replicated jobs: {}", names.join(", "));
        return findings.unusable(&path.field("replicatedJob"), name, advice);
    };

    // The pods of all Jobs of a replicated job are numbered in one sequence.
    let number = |field: &str| coordinator[field].as_i64().unwrap_or(0);
    let job = &blueprint.job_set["replicatedJobs"][position]["template"]["spec"];
    let earlier_pods = number("jobIndex").saturating_mul(job["parallelism"].as_i64().unwrap_or(1));
    let index = earlier_pods.saturating_add(number("podIndex"));
    let pods = blueprint.steps[position].pods;
    if !(0..pods).contains(&index) {
        let sentence = format!(
            "names pod {index} of {name}, which has {pods}, counted from 0; correct jobIndex or \
             podIndex"
        );
        findings.note(&path, sentence);
    }
}

/// Warns if the command does not start the group that `numNodes` and `numProcPerNode` describe.
fn warn_about_missing_processes(
    trainer: &JsonCursor<'_>,
    policy: &Policy,
    replica_specs: &[ReplicaSpec<'_>],
    findings: &mut Findings,
) {
    if matches!(policy, Policy::Torch { .. }) {
        warn_about_single_node(replica_specs, findings);
    }

    let field = trainer.field("numProcPerNode");
    let wanted = field.int().filter(|wanted| *wanted > 1);
    let main = replica_specs
        .first()
        .and_then(|replica_spec| replica_spec.pod.containers.get(replica_spec.pod.main));
    if let (Policy::Torch { .. }, Some(wanted), Some(main)) = (policy, wanted, main)
        && !main.command.is_empty()
        && !main.command.iter().take(2).eq(torchtune::COMMAND)
        && inspect(&[&main.command[..], &main.args[..]].concat()).launcher.is_none()
    {
        let advice = format!(
            "the command is not a launcher such as torchrun, so each node runs one process, not \
             {wanted}; start it with torchrun"
        );
        findings.note(field.path(), advice);
    }
}

/// Looks up the runtime that the job refers to.
fn runtime(job: &Job<'_>, findings: &mut Findings) -> Option<Blueprint> {
    let reference = job.spec.field("runtimeRef");
    let group = reference.field("apiGroup");
    let kind = reference.field("kind");
    let known = [runtimes::CLUSTER, runtimes::NAMESPACED];
    let runtime_kind = kind.nonempty().unwrap_or(runtimes::CLUSTER);

    let right_group = group.nonempty().is_none_or(|group| group == "trainer.kubeflow.org");
    if !right_group {
        findings.not_supported(
            group.path(),
            group.text().unwrap_or_default(),
            &["trainer.kubeflow.org"],
        );
    }

    if !known.contains(&runtime_kind) {
        findings.not_supported(kind.path(), runtime_kind, &known);
    }

    let name = reference.field("name");
    let Some(text) = name.nonempty() else {
        findings.required(name.path(), "name a runtime, such as torch-distributed");
        return None;
    };

    if !right_group || !known.contains(&runtime_kind) {
        return None;
    }
    let Some(found) = job.runtimes.find(runtime_kind, job.namespace, text) else {
        let available = job.runtimes.names(runtime_kind, job.namespace);
        let advice = match available.as_slice() {
            [] => {
                format!(
                    "there is no {runtime_kind}; it must be created before the TrainJob is created"
                )
            }
            available => format!(
                "{runtime_kind} {text} must be created before the TrainJob is created; there are: \
                 {}",
                available.join(", ")
            ),
        };
        findings.invalid(name.path(), text, advice);
        return None;
    };

    let extended = download::add_initializers(job, found, findings);
    let mut blueprint = Blueprint::read(extended.as_ref().unwrap_or(found));
    upstream_programs::keep_framework(job, found, &mut blueprint);
    if blueprint.is_deprecated {
        findings.note(name.path(), format!("the runtime {text} is deprecated"));
    }

    Some(blueprint)
}

/// Rejects a runtime that has no trainer or whose policy is not supported.
fn check_policy(job: &Job<'_>, blueprint: &Blueprint, findings: &mut Findings) {
    let reference = job.spec.field("runtimeRef");
    let mut refuse = |advice: &str| findings.forbidden(reference.path(), advice);
    if blueprint.trainer().is_none() {
        refuse(
            "the runtime has no job that trains: none is labelled as the step trainer, and none is \
             called node",
        );
    }
    if let [first, second, ..] = blueprint.policies.as_slice() {
        refuse(&format!("the runtime has two policies, {first} and {second}"));
    }
    match blueprint.policy {
        Policy::Flux => refuse("runtimes with the policy flux are not supported"),
        Policy::Mpi { launcher_is_node: true, .. }
            if !(blueprint.has(LAUNCHER) && blueprint.has(NODE)) =>
        {
            refuse("a runtime with runLauncherAsNode must have the jobs launcher and node");
        }
        _ => {}
    }
}

/// Sets the number of pods of every step. Returns the number of training nodes.
fn set_nodes(job: &Job<'_>, blueprint: &mut Blueprint, findings: &mut Findings) -> i64 {
    let field = job.spec.field("trainer").field("numNodes");
    let given = field.int().unwrap_or(blueprint.nodes);
    if given < 1 || given > i64::from(roles::MAX_REPLICAS) {
        let advice = format!("must be between 1 and {}", roles::MAX_REPLICAS);
        findings.invalid(field.path(), given, advice);
    }
    let nodes = given.clamp(1, i64::from(roles::MAX_REPLICAS));
    let main = blueprint.trainer();
    let mpi = match blueprint.policy {
        Policy::Mpi { launcher_is_node, .. } => Some(launcher_is_node),
        _ => None,
    };
    for (index, step) in blueprint.steps.iter_mut().enumerate() {
        match mpi {
            // The launcher counts as a node, but at least one other node remains.
            Some(true) if step.name == NODE => step.pods = (nodes - 1).max(1),
            Some(false) if step.name == NODE => step.pods = nodes,
            Some(_) if step.name == LAUNCHER => step.pods = 1,
            _ if Some(index) == main => step.pods = nodes,
            _ => {}
        }
    }
    nodes
}

/// Adds the namespace's PodDefaults to the pod templates. A malformed one is reported when it is
/// read.
fn apply_pod_defaults(job: &Job<'_>, steps: &mut [Step], findings: &mut Findings) {
    if job.pod_defaults.is_empty() {
        return;
    }
    for step in steps {
        let path = trainer::path_of(&step.name).field("template");
        let template = &mut step.job["template"];
        let mut problems = Findings::default();
        check(template, &POD_TEMPLATE, &path, &mut problems);
        if problems.errors() == 0 {
            pod_default::apply_to_pod(template, &path, job.pod_defaults, findings);
        }
    }
}

/// Returns the name of the trainer's step, or an empty string if there is none.
fn main_name(blueprint: &Blueprint) -> &str {
    blueprint.trainer().map_or("", |index| &blueprint.steps[index].name)
}

/// Reads the roles, the trainer first. Steps that others wait for become init containers instead
/// of roles.
fn read<'b>(blueprint: &'b Blueprint, findings: &mut Findings) -> Vec<ReplicaSpec<'b>> {
    let main = main_name(blueprint);
    let is_waited_for =
        |step: &&Step| blueprint.steps.iter().any(|other| other.after.contains(&step.name));
    let mut steps: Vec<&Step> =
        blueprint.steps.iter().filter(|step| step.name == main || !is_waited_for(step)).collect();
    steps.sort_by_key(|step| step.name != main);
    let mut replica_specs = Vec::new();
    for step in steps {
        let mut replica_spec = read_step(blueprint, step, findings);
        let mut dependencies = Vec::new();
        collect_dependencies(blueprint, step, &mut dependencies);
        for earlier in dependencies.into_iter().rev() {
            prepend(replicas(earlier, PodRules::PLAIN, findings).pod, &mut replica_spec.pod);
        }
        replica_specs.push(replica_spec);
    }
    replica_specs
}

/// Reads one step as a role.
fn read_step<'b>(
    blueprint: &Blueprint,
    step: &'b Step,
    findings: &mut Findings,
) -> ReplicaSpec<'b> {
    let is_mpi_node = matches!(blueprint.policy, Policy::Mpi { .. }) && step.name == NODE;
    let rules = PodRules {
        main_container: (step.name == main_name(blueprint)).then_some(NODE),
        port: None,
        command: if is_mpi_node { &mpi::IDLE_COMMAND } else { &[] },
        operator_volumes: &[],
    };
    let mut replica_spec = replicas(step, rules, findings);
    if is_mpi_node {
        mpi::replace_sshd_with_idle(&mut replica_spec, findings);
    }
    replica_spec
}

/// Collects the steps that `step` waits for, in execution order. [`prepare`] has refused cycles.
fn collect_dependencies<'b>(blueprint: &'b Blueprint, step: &Step, order: &mut Vec<&'b Step>) {
    for name in &step.after {
        let Some(earlier) = blueprint.steps.iter().find(|other| other.name == *name) else {
            continue;
        };
        if order.iter().all(|known| known.name != earlier.name) {
            collect_dependencies(blueprint, earlier, order);
            order.push(earlier);
        }
    }
}

/// Runs the containers of `earlier` before those of `pod`.
fn prepend(earlier: PodSpec, pod: &mut PodSpec) {
    let mut init = earlier.init_containers;
    init.extend(earlier.containers);
    init.append(&mut pod.init_containers);
    pod.init_containers = init;
    for volume in earlier.volumes {
        if pod.volumes.iter().all(|known| known.name != volume.name) {
            pod.volumes.push(volume);
        }
    }
}

/// Reads the replica spec of one step of the runtime.
fn replicas<'b>(step: &'b Step, rules: PodRules, findings: &mut Findings) -> ReplicaSpec<'b> {
    let node = JsonCursor::new(Some(&step.job), trainer::path_of(&step.name));
    let template = node.field("template");
    match template.value() {
        Some(value) => check(value, &POD_TEMPLATE, template.path(), findings),
        None => findings.required(template.path(), "the runtime has no pod template for this job"),
    }
    let mut pod = pods::read(&template, rules, findings);
    download::replace_initializer(&mut pod, node.path(), findings);
    ReplicaSpec {
        role: &step.name,
        declared_count: Some(step.pods),
        // In a Job, `Never` only means that a failed pod is replaced by a new one.
        restart: RestartPolicy::OnFailure,
        pod,
        node,
    }
}

/// Returns the role that decides the job's success: the one that the runtime names, else the
/// launcher, else the trainer.
fn success_role(blueprint: &Blueprint, replica_specs: &[ReplicaSpec<'_>]) -> Option<RoleIndex> {
    let named =
        blueprint.success_role.as_deref().and_then(|name| roles::index_of(replica_specs, name));
    let launcher = || match blueprint.policy {
        Policy::Mpi { .. } => roles::index_of(replica_specs, LAUNCHER),
        _ => None,
    };
    named.or_else(launcher).or_else(|| roles::index_of(replica_specs, main_name(blueprint)))
}
