//! Keeps what Muster adds to upstream's contract from changing a job on Kubernetes.

use muster_model::EnvTemplate;

use super::MASTER;
use super::launch::Launch;
use crate::jobs::launcher;
use crate::jobs::roles::{self, ReplicaSpec};

/// The variables that upstream sets in every job.
const ALWAYS_SET: [&str; 3] = ["PYTHONUNBUFFERED", "PET_NPROC_PER_NODE", "PET_NNODES"];
const SET_WITH_MASTER: [&str; 7] = [
    "MASTER_ADDR",
    "MASTER_PORT",
    "PET_MASTER_ADDR",
    "PET_MASTER_PORT",
    "PET_NODE_RANK",
    "RANK",
    "WORLD_SIZE",
];
const SET_WITH_ELASTIC_POLICY: [&str; 6] = [
    "PET_MAX_RESTARTS",
    "PET_RDZV_BACKEND",
    "PET_RDZV_CONF",
    "PET_RDZV_ENDPOINT",
    "PET_RDZV_ID",
    "PET_STANDALONE",
];

/// The variables that lead the ranks to the sidecar's store.
const STORE_VARIABLES: [&str; 3] = ["MASTER_ADDR", "MASTER_PORT", "TORCHELASTIC_USE_AGENT_STORE"];

/// Lets the manifest override every variable that upstream does not set for this job.
pub(super) fn let_manifest_win(
    env: &mut [EnvTemplate],
    replica_specs: &[ReplicaSpec<'_>],
    is_elastic: bool,
) {
    let has_master = roles::index_of(replica_specs, MASTER).is_some();
    for variable in env {
        let name = variable.name.as_str();
        let is_set_upstream = ALWAYS_SET.contains(&name)
            || (has_master && SET_WITH_MASTER.contains(&name))
            || (is_elastic && SET_WITH_ELASTIC_POLICY.contains(&name));
        variable.user_wins = !is_set_upstream;
    }
}

/// Whether the sidecar may take the master port for its store. Any command but Python may hide a
/// torchrun, which needs that port to give each node the rank of its `--node_rank`.
pub(super) fn can_use_store(launch: Launch, replica_specs: &[ReplicaSpec<'_>]) -> bool {
    let mut mains = replica_specs
        .iter()
        .filter_map(|replica_spec| replica_spec.pod.containers.get(replica_spec.pod.main));
    let are_plain = mains.all(|main| {
        let chooses_store =
            main.env.iter().any(|variable| STORE_VARIABLES.contains(&variable.name.as_str()));
        launcher::starts_python(&main.command) && !chooses_store
    });
    are_plain && !matches!(launch, Launch::Launcher { .. })
}

/// Returns the most devices that a replica without GPUs among its resources may have. Only the
/// cluster knows how many a claim stands for.
pub(super) fn max_devices(replica_spec: &ReplicaSpec<'_>) -> u64 {
    let pod = replica_spec.node.field("template").field("spec");
    let main = pod.field("containers").items().nth(replica_spec.pod.main);
    if main.is_some_and(|main| main.field("resources").field("claims").items().next().is_some()) {
        return u64::MAX;
    }

    let request = replica_spec.pod.request();
    let extended = request.iter().filter(|(name, _)| name.0.contains('/'));
    extended.map(|(_, amount)| amount).max().unwrap_or(0)
}
