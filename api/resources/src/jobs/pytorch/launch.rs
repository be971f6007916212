//! Decides what starts the processes of a replica, and how many there are.
//!
//! Upstream starts the command once per replica regardless of `nprocPerNode`; only a launcher in
//! the command, such as torchrun, starts more. The annotation [`LAUNCHER`] makes Muster start them
//! instead.

use muster_model::ResourceName;
use muster_model::annotations::{LAUNCHER, LauncherChoice};
use serde_json::Value;

use super::elastic::Elastic;
use super::inspect;
use crate::jobs::kind::Job;
use crate::jobs::launcher::Launcher;
use crate::jobs::roles::ReplicaSpec;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// The most processes that one replica may have.
const MAX_PROCESSES: i64 = 4096;

/// `nprocPerNode` as it was given.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Nproc {
    /// The value that is passed to torchrun.
    pub(super) text: String,
    count: Count,
    /// Whether the count is a factor of the world size. Upstream leaves the deprecated
    /// `elasticPolicy.nProcPerNode` out of it.
    factor: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Count {
    /// A fixed number.
    Number(u32),
    /// One per GPU.
    Gpus,
    /// One per core.
    Cores,
}

impl Nproc {
    /// Returns the ratio of the world size to the number of replicas.
    fn world_factor(&self) -> u32 {
        match self.count {
            Count::Number(number) if self.factor => number,
            _ => 1,
        }
    }
}

/// What starts the ranks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Launch {
    /// The command is a single rank, but counts as `world_factor` ranks in the world size.
    Script { world_factor: u32 },
    /// The command starts the ranks of its replica.
    Launcher { world_factor: u32 },
    /// The agent starts the command `processes` times per replica.
    Agent { processes: u32 },
}

impl Launch {
    /// Returns how many times an agent starts the command in each replica.
    pub(super) fn processes(self) -> u32 {
        match self {
            Self::Agent { processes } => processes,
            Self::Script { .. } | Self::Launcher { .. } => 1,
        }
    }

    /// How many ranks of the world belong to each replica.
    pub(super) fn ranks_per_replica(self) -> u32 {
        match self {
            Self::Agent { processes } => processes,
            Self::Script { world_factor } | Self::Launcher { world_factor } => world_factor,
        }
    }
}

/// Reads `nprocPerNode`, by default `auto`.
pub(super) fn read_nproc(
    spec: &JsonCursor<'_>,
    elastic: Option<&Elastic<'_>>,
    findings: &mut Findings,
) -> Nproc {
    const ACCEPTED_VALUES: [&str; 5] = ["auto", "cpu", "gpu", "xpu", "<a number>"];
    let node = spec.field("nprocPerNode");
    let deprecated = spec.field("elasticPolicy").field("nProcPerNode");
    if deprecated.is_set() {
        if node.is_set() {
            let advice = format!("must not be used with {}", node.path());
            findings.forbidden(deprecated.path(), advice);
        } else {
            let advice = format!("deprecated, use {} instead", node.path());
            findings.note(deprecated.path(), advice);
        }
    }

    if let (Some(number), false) = (elastic.and_then(|elastic| elastic.nproc), node.is_set()) {
        return Nproc {
            text: number.to_string(),
            count: number_of(number, &deprecated, findings),
            factor: false,
        };
    }

    let text = node.text().unwrap_or("auto");
    let count = match text.parse() {
        Ok(number) => number_of(number, &node, findings),
        Err(_) => match text {
            "auto" | "gpu" | "xpu" => Count::Gpus,
            "cpu" => Count::Cores,
            other => {
                findings.not_supported(node.path(), other, &ACCEPTED_VALUES);
                Count::Gpus
            }
        },
    };

    Nproc { text: text.to_owned(), count, factor: true }
}

fn number_of(number: i64, node: &JsonCursor<'_>, findings: &mut Findings) -> Count {
    if !(1..=MAX_PROCESSES).contains(&number) {
        let value = node.value().cloned().unwrap_or(Value::Null);
        findings.invalid(node.path(), value, format!("must be between 1 and {MAX_PROCESSES}"));
    }
    let clamped = number.clamp(1, MAX_PROCESSES);
    Count::Number(u32::try_from(clamped).expect("was clamped into the range"))
}

/// Decides who starts the ranks of the gang.
pub(super) fn decide(
    job: &Job<'_>,
    nproc: &Nproc,
    replica_specs: &[ReplicaSpec<'_>],
    findings: &mut Findings,
) -> Launch {
    let world_factor = nproc.world_factor();
    let started = inspect(replica_specs).find(|found| found.launcher.is_some());
    if !findings.is_on_kubernetes()
        && started
            .is_some_and(|found| found.launcher == Some(Launcher::DeepSpeed) && !found.own_port)
    {
        findings.note(
            job.spec.path(),
            "deepspeed listens on port 29500 unless it is told another one, so only one such job \
             can run on a node; add --master_port=$(MASTER_PORT)",
        );
    }

    let launcher = started.and_then(|found| found.launcher);
    let Some((choice, node)) = requested_launcher(job, replica_specs, findings) else {
        return match launcher {
            Some(_) => Launch::Launcher { world_factor },
            None => Launch::Script { world_factor },
        };
    };

    match (choice, launcher) {
        (LauncherChoice::Command, _) => Launch::Launcher { world_factor },
        (LauncherChoice::Agent, _) if findings.is_on_kubernetes() => {
            let advice = "Kubernetes has no agent; start the command with torchrun";
            findings.invalid(node.path(), "agent", advice);
            Launch::Launcher { world_factor }
        }
        (LauncherChoice::Agent, Some(launcher)) => {
            findings.invalid(
                node.path(),
                "agent",
                format!(
                    "the command starts {}, which starts the ranks itself; leave out one of the \
                     two",
                    launcher.as_str()
                ),
            );
            Launch::Launcher { world_factor }
        }
        (LauncherChoice::Agent, None) => {
            let mut counts =
                replica_specs.iter().map(|replica_spec| processes(nproc, replica_spec));
            let first = counts.next().unwrap_or(1);
            if let Some(other) = counts.find(|count| *count != first) {
                findings.invalid(
                    node.path(),
                    "agent",
                    format!(
                        "the roles would have {first} and {other} processes per replica; ask for \
                         the same resources in all roles, or set nprocPerNode to a number"
                    ),
                );
            }
            Launch::Agent { processes: first }
        }
    }
}

/// Returns the value of the launcher annotation, and its first occurrence.
fn requested_launcher<'m>(
    job: &Job<'m>,
    replica_specs: &[ReplicaSpec<'m>],
    findings: &mut Findings,
) -> Option<(LauncherChoice, JsonCursor<'m>)> {
    let mut found: Option<(LauncherChoice, JsonCursor<'m>)> = None;
    let templates = replica_specs
        .iter()
        .map(|replica_spec| replica_spec.node.field("template").field("metadata"));
    for metadata in std::iter::once(job.metadata.clone()).chain(templates) {
        let node = metadata.field("annotations").field(LAUNCHER);
        let Some(text) = node.text() else { continue };
        let Ok(choice) = text.parse::<LauncherChoice>() else {
            findings.not_supported(node.path(), text, LauncherChoice::NAMES);
            continue;
        };
        match &found {
            Some((first, first_node)) if *first != choice => {
                let advice = format!("must be the same as in {}", first_node.path());
                findings.invalid(node.path(), text, advice);
            }
            Some(_) => {}
            None => found = Some((choice, node)),
        }
    }
    found
}

/// How many processes a replica has when the agent starts them: the number given; for `auto`, `gpu`
/// and `xpu` the GPUs that the main container asks for; for `cpu` its whole cores; at least one.
fn processes(nproc: &Nproc, replica_spec: &ReplicaSpec<'_>) -> u32 {
    let amount = match nproc.count {
        Count::Number(number) => return number,
        Count::Gpus => {
            requested(replica_spec, |name| name.0.contains("gpu") || name.is_nvidia_device())
        }
        Count::Cores => requested(replica_spec, |name| *name == ResourceName::cpu()) / 1000,
    };
    u32::try_from(amount).unwrap_or(u32::MAX).clamp(1, MAX_PROCESSES as u32)
}

fn requested(replica_spec: &ReplicaSpec<'_>, matches_name: impl Fn(&ResourceName) -> bool) -> u64 {
    let main = replica_spec.pod.containers.get(replica_spec.pod.main);
    main.map_or(0, |main| {
        let amounts = main.requests.iter().filter(|(name, _)| matches_name(name));
        amounts.fold(0u64, |sum, (_, amount)| sum.saturating_add(amount))
    })
}

/// Warns about a job that requests several processes but has no launcher. Under upstream's contract
/// such a job hangs.
pub(super) fn warn_about_missing_processes(
    job: &Job<'_>,
    nproc: &Nproc,
    launch: Launch,
    total: u32,
    findings: &mut Findings,
) {
    if let Launch::Script { world_factor } = launch
        && world_factor > 1
    {
        let world = u64::from(total) * u64::from(world_factor);
        let advice = if findings.is_on_kubernetes() {
            "use torchrun to start".to_owned()
        } else {
            format!("set the annotation {LAUNCHER}: agent to let Muster start")
        };
        findings.note(
            job.spec.field("nprocPerNode").path(),
            format!(
                "the command is not a launcher such as torchrun, so each of the {total} replicas \
                 runs one process, while WORLD_SIZE is {world}; {advice} {} processes per replica",
                nproc.text
            ),
        );
    }
}
