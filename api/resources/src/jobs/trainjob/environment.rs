//! The variables and files that a runtime's ML policy injects (`pkg/runtime/framework/plugins` of
//! the trainer).

use muster_model::{
    JAX_COORDINATOR_VARIABLE, Part, PeerPart, ResourceName, RoleIndex, Template, Variable,
};
use serde_json::Value;

use super::blueprint::{Blueprint, LAUNCHER, NODE, Policy, Step};
use crate::jobs::injection::{Injection, leader_endpoint, path_of, peers, text};
use crate::jobs::kind::Job;
use crate::jobs::mpi::{self, HOSTFILE, RSH};
use crate::jobs::roles::{self, ReplicaSpec};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// The node, process and slot counts of a job.
pub(super) struct Sizes {
    nodes: i64,
    /// The number of processes per node, as passed to torchrun.
    processes: String,
    /// The number of GPUs per node.
    gpus: u64,
    /// The number of MPI ranks per node.
    slots: i64,
    /// The total number of XGBoost workers.
    workers: i64,
    hosts: Vec<Host>,
    /// The DNS subdomain of the pods, if it is not the name of the job.
    subdomain: Option<String>,
}

/// A line of MPI's host file, or several.
enum Host {
    Launcher,
    Nodes(RoleIndex),
}

impl Sizes {
    /// Computes the sizes of a job on `nodes` nodes. The first role is the trainer.
    pub(super) fn of(
        trainer: &JsonCursor<'_>,
        replica_specs: &[ReplicaSpec<'_>],
        blueprint: &Blueprint,
        nodes: i64,
        findings: &mut Findings,
    ) -> Self {
        let policy = &blueprint.policy;
        let field = trainer.field("numProcPerNode");
        let is_valid = field.value().is_some() && check(&field, findings);
        let given = if is_valid { field.value() } else { None };
        let requested = |wanted: fn(&ResourceName) -> bool| {
            replica_specs.first().map_or(0, |replica_spec| amount(replica_spec, wanted))
        };
        let gpus = requested(|name| name.0.contains("gpu"));
        let cores = requested(|name| *name == ResourceName::cpu()).div_ceil(1000);
        let runtime_default = match policy {
            Policy::Torch { processes, .. } => processes.as_ref(),
            _ => None,
        };

        let per_gpu = i64::try_from(gpus.max(1)).unwrap_or(i64::MAX);
        let slots = match (given.and_then(Value::as_i64), policy) {
            (Some(given), _) => given,
            (None, Policy::Mpi { slots: 1, .. }) => per_gpu,
            (None, Policy::Mpi { slots, .. }) => *slots,
            (None, _) => 1,
        };

        let subdomain = match blueprint.job_set["network"]["subdomain"].as_str() {
            Some(name) if !name.is_empty() && findings.is_on_kubernetes() => Some(name.to_owned()),
            _ => None,
        };

        Self {
            subdomain,
            nodes,
            processes: processes(given.or(runtime_default), gpus, cores),
            gpus,
            slots,
            workers: nodes.saturating_mul(per_gpu),
            hosts: hosts(replica_specs, blueprint),
        }
    }

    /// Whether torchrun starts a single process on each node.
    pub(super) fn has_one_process_per_node(&self) -> bool {
        self.processes.parse::<u64>().unwrap_or(self.gpus) <= 1
    }
}

/// Whether `numProcPerNode` is valid: a number, or a keyword from the trainer's early releases.
fn check(field: &JsonCursor<'_>, findings: &mut Findings) -> bool {
    match (field.int(), field.text()) {
        (Some(number), _) if number < 1 => {
            findings.invalid(field.path(), number, "must be at least 1");
            false
        }
        (Some(_), _) => true,
        (None, Some(text)) => {
            let known = ["auto", "cpu", "gpu"];
            let is_valid =
                known.contains(&text) || text.parse::<u32>().is_ok_and(|number| number > 0);
            if !is_valid {
                findings.not_supported(field.path(), text, &["auto", "cpu", "gpu", "<a number>"]);
            }
            is_valid
        }
        // The schema check has already reported the wrong type.
        (None, None) => false,
    }
}

/// Returns how many processes torchrun starts per node. Cores are counted here, because torchrun
/// would use the machine's cores instead of the container's.
fn processes(given: Option<&Value>, gpus: u64, cores: u64) -> String {
    let word = given.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    match word.as_deref() {
        None if gpus == 0 => cores.max(1).to_string(),
        Some("auto") if gpus == 0 && cores > 0 => cores.to_string(),
        Some("cpu") if cores > 0 => cores.to_string(),
        None => "auto".to_owned(),
        Some(other) => other.to_owned(),
    }
}

fn amount(replica_spec: &ReplicaSpec<'_>, wanted: fn(&ResourceName) -> bool) -> u64 {
    let main = replica_spec.pod.containers.get(replica_spec.pod.main);
    let requests = main.into_iter().flat_map(|main| main.requests.iter());
    requests.filter(|(name, _)| wanted(name)).map(|(_, amount)| amount).sum()
}

/// Where ranks run, in the order of the runtime's jobs.
fn hosts(replica_specs: &[ReplicaSpec<'_>], blueprint: &Blueprint) -> Vec<Host> {
    let Policy::Mpi { launcher_is_node, .. } = blueprint.policy else { return Vec::new() };
    let host = |step: &Step| match step.name.as_str() {
        LAUNCHER => launcher_is_node.then_some(Host::Launcher),
        NODE => roles::index_of(replica_specs, NODE).map(Host::Nodes),
        _ => None,
    };
    blueprint.steps.iter().filter_map(host).collect()
}

/// Returns the injection for the trainer's pods.
pub(super) fn for_trainer(job: &Job<'_>, policy: &Policy, sizes: &Sizes) -> Injection {
    let hole = Template::hole;
    let mut injection = Injection::new();
    let report_file = |file: &str| {
        Template(vec![Part::Hole(Variable::ReportFolder), Part::Text(file.to_owned())])
    };
    injection
        .set_in_main("KUBEFLOW_TRAINER_SERVER_URL", hole(Variable::ReportUrl))
        .set_in_main("KUBEFLOW_TRAINER_SERVER_CA_CERT", report_file("/ca.crt"))
        .set_in_main("KUBEFLOW_TRAINER_SERVER_TOKEN", report_file("/token"));

    match policy {
        Policy::Plain | Policy::Flux => {}
        Policy::Torch { targets, .. } => {
            for (name, value) in for_torchrun(sizes) {
                if targets.is_empty() {
                    injection.set_in_main(name, value)
                } else {
                    injection.set(name, value)
                };
            }
            // As for a PyTorchJob.
            injection.set_default_in_main("PET_LOCAL_ADDR", hole(Variable::NodeAddress));
        }
        Policy::Jax => {
            injection
                .set_in_main("JAX_NUM_PROCESSES", text(sizes.nodes))
                .set_in_main("JAX_PROCESS_ID", hole(Variable::RoleIndex))
                .set_in_main(JAX_COORDINATOR_VARIABLE, leader_endpoint());
        }
        Policy::XgBoost => {
            injection
                .set_in_main("DMLC_TRACKER_URI", hole(Variable::LeaderAddress))
                .set_in_main("DMLC_TRACKER_PORT", hole(Variable::FreePort))
                .set_in_main("DMLC_TASK_ID", hole(Variable::RoleIndex))
                .set_in_main("DMLC_NUM_WORKER", text(sizes.workers));
        }
        Policy::Mpi { .. } => {
            injection
                .set_in_main("OMPI_MCA_orte_default_hostfile", path_of(HOSTFILE))
                .set_in_main("OMPI_MCA_orte_keep_fqdn_hostnames", text(true))
                .set_in_main("OMPI_MCA_orte_set_default_slots", text(sizes.slots))
                .set_in_main("OMPI_MCA_plm_rsh_args", text(mpi::SSH_ARGS))
                .file(HOSTFILE, 0o444, hostfile(job, sizes))
                .file(RSH, 0o555, mpi::remote_shell(None));
            mpi::add_remote_shell_defaults(&mut injection);
        }
    }

    injection
}

/// Returns the injection for the pods of another job of the runtime.
pub(super) fn for_other_step(role: &str, policy: &Policy, sizes: &Sizes) -> Injection {
    let mut injection = Injection::new();
    if let Policy::Torch { targets, .. } = policy
        && targets.iter().any(|target| target == role)
    {
        for (name, value) in for_torchrun(sizes) {
            injection.set(name, value);
        }
    }
    injection
}

fn for_torchrun(sizes: &Sizes) -> [(&'static str, Template); 5] {
    [
        ("PET_NNODES", text(sizes.nodes)),
        ("PET_NPROC_PER_NODE", text(&sizes.processes)),
        ("PET_NODE_RANK", Template::hole(Variable::RoleIndex)),
        ("PET_MASTER_ADDR", Template::hole(Variable::LeaderAddress)),
        ("PET_MASTER_PORT", Template::hole(Variable::FreePort)),
    ]
}

fn hostfile(job: &Job<'_>, sizes: &Sizes) -> Template {
    let name = job.name;
    let slots = sizes.slots;
    let subdomain = sizes.subdomain.as_deref().unwrap_or(name);
    let end = format!(".{subdomain} slots={slots}\n");
    let line = |host: &Host| match host {
        Host::Launcher => Part::Text(format!("{name}-{LAUNCHER}-0-0{end}")),
        Host::Nodes(role) => {
            let start = PeerPart::Text(format!("{name}-{NODE}-0-"));
            peers(*role, &[start, PeerPart::Index, PeerPart::Text(end.clone())], "")
        }
    };
    Template(sizes.hosts.iter().map(line).collect())
}
