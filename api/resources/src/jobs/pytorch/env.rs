//! The environment variables of every container of a PyTorchJob.

use std::collections::BTreeMap;

use muster_model::annotations::{TORCHRUN_ENV, ValueType};
use muster_model::{EnvTemplate, Template, Variable};

use super::elastic::Elastic;
use super::launch::{Launch, Nproc};
use super::rendezvous::{Plan, injected};
use crate::jobs::launcher::NODE_COUNT_VARIABLE;
use crate::parse::cursor::JsonCursor;

/// The variables that do not make a program take itself for a rank.
const GENERAL_VARIABLES: [&str; 2] = ["PYTHONUNBUFFERED", "OMP_NUM_THREADS"];

/// The inputs from which the variables are computed.
pub(super) struct EnvPlan<'p> {
    /// How many replicas the gang has.
    pub(super) total: u32,
    pub(super) launch: Launch,
    /// Whether Muster keeps a rendezvous store beside rank 0.
    pub(super) has_store: bool,
    /// How many GPUs the command is given.
    pub(super) gpus: u64,
    pub(super) nproc: &'p Nproc,
    /// Whether the command gives torchrun several processes, whatever `nproc` is.
    pub(super) overrides_nproc: bool,
    pub(super) elastic: Option<&'p Elastic<'p>>,
    pub(super) backoff_limit: Option<u32>,
    /// torchft expects a running store, also in a group of one process.
    pub(super) has_lighthouse: bool,
    /// Whether the command needs [`NODE_COUNT_VARIABLE`] to span the replicas.
    pub(super) needs_node_count: bool,
}

impl EnvPlan<'_> {
    /// Whether the gang is a single process, which may spawn its own ranks and rendezvous however
    /// it likes.
    pub(super) fn is_alone(&self) -> bool {
        self.total == 1
            && !self.has_lighthouse
            && self.launch.processes() == 1
            && self.elastic.is_none_or(|elastic| elastic.max == 1)
    }

    /// If the agent starts several processes, each would start a launcher with the same node rank.
    fn has_node_count(&self) -> bool {
        self.needs_node_count && !self.has_lighthouse && self.launch.processes() == 1
    }
}

/// Returns the variables. They are the same for every role; per-rank values are template holes.
pub(super) fn variables(plan: &EnvPlan<'_>, rendezvous: Plan) -> Vec<EnvTemplate> {
    let hole = Template::hole;
    let text = |value: &dyn ToString| Template::text(value.to_string());
    let is_launcher = matches!(plan.launch, Launch::Launcher { .. });
    let is_alone = plan.is_alone();

    // A launcher binds the port itself; any other program finds the gang's store there.
    let port = if is_launcher || is_alone { Variable::FreePort } else { Variable::StorePort };
    let rank = match plan.launch {
        Launch::Agent { .. } => Variable::ProcessRank,
        Launch::Script { .. } | Launch::Launcher { .. } => Variable::Rank,
    };
    let world = u64::from(plan.total) * u64::from(plan.launch.ranks_per_replica());

    let nodes = match plan.elastic {
        Some(elastic) => format!("{}:{}", elastic.min, elastic.max),
        None => plan.total.to_string(),
    };
    let mut env = vec![
        ("PYTHONUNBUFFERED", text(&1)),
        ("MASTER_PORT", hole(port)),
        ("PET_MASTER_PORT", hole(port)),
        ("MASTER_ADDR", hole(Variable::LeaderAddress)),
        ("PET_MASTER_ADDR", hole(Variable::LeaderAddress)),
        ("WORLD_SIZE", text(&world)),
        ("RANK", hole(rank)),
        ("PET_NODE_RANK", hole(Variable::Rank)),
        ("PET_NPROC_PER_NODE", text(&plan.nproc.text)),
        ("PET_NNODES", Template::text(nodes)),
    ];

    let uses_gang_store = matches!(rendezvous, Plan::Store { .. });
    env.extend(rendezvous.variables());
    if let Some(elastic) = plan.elastic {
        env.extend(elastic.max_restarts.map(|limit| ("PET_MAX_RESTARTS", text(&limit))));
        if elastic.standalone {
            // Upstream sets an empty value, which torchrun cannot parse.
            env.push(("PET_STANDALONE", text(&1)));
        }
    }

    if !is_launcher {
        if !is_alone && plan.has_store {
            env.push(("TORCHELASTIC_USE_AGENT_STORE", text(&"True")));
        }
        env.push(("NODE_RANK", hole(Variable::Rank)));
        env.push(("TORCHELASTIC_RESTART_COUNT", hole(Variable::RestartCount)));
    }

    if let Launch::Agent { processes } = plan.launch {
        env.extend(torchrun_variables(plan, processes, world));
    }
    if matches!(plan.launch, Launch::Script { .. }) {
        env.push(("GROUP_RANK", hole(Variable::Rank)));
        // Without `LOCAL_RANK`, a process with several GPUs spawns the other ranks itself, as
        // Lightning does.
        if plan.gpus <= 1 {
            env.extend([("LOCAL_RANK", text(&0)), ("LOCAL_WORLD_SIZE", text(&1))]);
        }
    }

    let mut env: Vec<EnvTemplate> =
        env.into_iter().map(|(name, value)| injected(name, value)).collect();
    // Otherwise torchrun looks up the machine's full name (`socket.getfqdn`), which can be slow and
    // may not resolve on other nodes. `--local-addr` overrides this.
    env.push(overridable("PET_LOCAL_ADDR", hole(Variable::NodeAddress)));

    if plan.has_node_count() {
        env.push(overridable(NODE_COUNT_VARIABLE, text(&plan.total)));
        if is_launcher {
            env.push(overridable("NODE_RANK", hole(Variable::Rank)));
        }
    }

    // After its own restart, torchrun would let the new ranks see stale keys in the store that it
    // shares with them (pytorch/pytorch issue 135712).
    if is_launcher && plan.elastic.is_some() && uses_gang_store {
        env.push(overridable("TORCH_DISABLE_SHARE_RDZV_TCP_STORE", text(&1)));
    }

    // A launcher's processes share the replica's cores, and torchrun gives each one thread unless
    // this variable is set.
    if !is_launcher || (plan.nproc.text == "1" && !plan.overrides_nproc) {
        env.push(overridable("OMP_NUM_THREADS", hole(Variable::Threads)));
    }

    env
}

/// Returns a variable that the manifest may set instead.
fn overridable(name: &str, value: Template) -> EnvTemplate {
    EnvTemplate { name: name.to_owned(), value, user_wins: true }
}

/// Removes torchrun's variables if the job's `metadata` turns them off.
pub(super) fn remove_unwanted(env: &mut Vec<EnvTemplate>, metadata: &JsonCursor<'_>) {
    let text = metadata.field("annotations").field(TORCHRUN_ENV).text();
    if text.is_some_and(|text| ValueType::Flag.canonical(text).is_ok_and(|flag| flag == "false")) {
        env.retain(|variable| GENERAL_VARIABLES.contains(&variable.name.as_str()));
    }
}

/// Returns the variables that scale with an elastic gang, each with its factor per replica.
/// torchrun gets the exact node count, or it would wait 30 s for more nodes.
pub(super) fn size_dependent_variables(plan: &EnvPlan<'_>) -> BTreeMap<String, u32> {
    let ranks = plan.launch.ranks_per_replica();
    [("WORLD_SIZE", ranks), ("ROLE_WORLD_SIZE", ranks), ("GROUP_WORLD_SIZE", 1), ("PET_NNODES", 1)]
        .into_iter()
        .chain(plan.has_node_count().then_some((NODE_COUNT_VARIABLE, 1)))
        .map(|(name, factor)| (name.to_owned(), factor))
        .collect()
}

/// Returns the variables that torchrun sets for each process
/// (`torch/distributed/elastic/agent/server`), for processes that the agent starts instead.
fn torchrun_variables(
    plan: &EnvPlan<'_>,
    processes: u32,
    world: u64,
) -> Vec<(&'static str, Template)> {
    let hole = Template::hole;
    let number = |value: u64| Template::text(value.to_string());
    let restarts = match (plan.backoff_limit, plan.elastic) {
        (Some(limit), _) => u64::from(limit),
        (None, Some(elastic)) => u64::try_from(elastic.max_restarts.unwrap_or(0)).unwrap_or(0),
        (None, None) => 0,
    };
    let id = plan.elastic.and_then(|elastic| elastic.id);
    vec![
        ("LOCAL_RANK", hole(Variable::LocalRank)),
        ("LOCAL_WORLD_SIZE", number(u64::from(processes))),
        ("GROUP_RANK", hole(Variable::Rank)),
        ("GROUP_WORLD_SIZE", number(u64::from(plan.total))),
        ("ROLE_RANK", hole(Variable::ProcessRank)),
        ("ROLE_WORLD_SIZE", number(world)),
        ("ROLE_NAME", Template::text("default")),
        ("TORCHELASTIC_MAX_RESTARTS", number(restarts)),
        ("TORCHELASTIC_RUN_ID", id.map_or_else(|| hole(Variable::JobUid), Template::text)),
    ]
}
