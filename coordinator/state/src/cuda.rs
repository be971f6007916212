//! Keeps a gang on nodes whose NVIDIA driver runs its packages.
//!
//! Only a node finds out what a program was built for, so a gang is first placed as usual. The
//! version of CUDA in its environment then becomes a preference, and that of a program which a node
//! has refused becomes a requirement. So only a job that would otherwise fail waits for a driver.

use muster_model::{CudaNeed, CudaVersion, JobId, ReplicaId, RoleSpec};

use crate::draft::Draft;
use crate::lifecycle::{self, faults::edit_health};
use crate::record::{Gang, Node};

impl Gang {
    /// Returns what a role needs of the drivers of its nodes.
    pub(crate) fn cuda_need(&self, role: &RoleSpec) -> Option<CudaNeed> {
        let need = self.health.cuda?;
        role.uses_gpus().then_some(need)
    }
}

impl Node {
    /// Whether its driver is known to be too old.
    pub(crate) fn lacks_cuda(&self, need: CudaNeed) -> bool {
        need.exceeds(self.label(CudaVersion::MAJOR_LABEL))
    }
}

fn role_and_node<'d>(draft: &'d Draft<'_>, id: ReplicaId) -> Option<(&'d RoleSpec, &'d Node)> {
    let replica = draft.replica(id)?;
    Some((draft.expect_job(id.job).gang.role(replica.role), draft.node(replica.node)?))
}

/// Returns how many replicas with GPUs have to run at the same time.
pub(crate) fn concurrent_gpu_replicas(draft: &Draft<'_>, job: JobId) -> u32 {
    let spec = &draft.expect_job(job).gang;
    if spec.has_independent_replicas() {
        return 1;
    }
    let without_gpus = spec.roles.iter().filter(|role| !role.uses_gpus());
    spec.sizes().start().saturating_sub(without_gpus.map(|role| role.replicas).sum())
}

/// Whether the driver of a replica's node is older than what its gang has run with.
pub(crate) fn has_older_driver(draft: &Draft<'_>, id: ReplicaId) -> bool {
    role_and_node(draft, id).is_some_and(|(role, node)| {
        draft.expect_gang(id.job).cuda_need(role).is_some_and(|need| node.lacks_cuda(need))
    })
}

/// Notes that a replica has the job's packages, built for this major version of CUDA. One version
/// of a package may have several builds, so the oldest one counts.
pub(crate) fn prefer(draft: &mut Draft<'_>, id: ReplicaId, major: u32) {
    let uses_gpus = role_and_node(draft, id).is_some_and(|(role, _)| role.uses_gpus());
    let is_news = match draft.expect_gang(id.job).health.cuda {
        None => true,
        Some(CudaNeed::Preferred(known)) => major < known,
        Some(CudaNeed::Required(_)) => false,
    };
    if uses_gpus && is_news {
        edit_health(draft, id.job, |health| health.cuda = Some(CudaNeed::Preferred(major)));
    }
}

/// Queues a gang or an index again, for nodes that support this major version of CUDA. Returns
/// false if the job is new and the cluster has too few of them, so that its submitter sees the
/// refusal. A job that has run waits for the nodes that it has lost.
pub(crate) fn try_newer_driver(draft: &mut Draft<'_>, id: ReplicaId, major: u32) -> bool {
    let earlier = draft.expect_gang(id.job).health.cuda;
    let major = match earlier {
        Some(CudaNeed::Required(known)) => known.max(major),
        _ => major,
    };
    let need = CudaNeed::Required(major);
    let Some((role, node)) = role_and_node(draft, id) else { return false };
    // Without the label, the gang would return to this node.
    if !role.uses_gpus() || !node.lacks_cuda(need) {
        return false;
    }
    let is_new = draft.expect_gang(id.job).earlier_starts.is_none();
    let replicas = u64::from(concurrent_gpu_replicas(draft, id.job));
    if is_new && room_with(draft, id.job, role, need) < replicas {
        return false;
    }

    let reason = format!("it needs CUDA {major}, which the driver of node {} lacks", node.name);
    edit_health(draft, id.job, |health| health.cuda = Some(need));
    lifecycle::evict_unstarted(draft, id, reason);
    true
}

/// Returns how many replicas of a role the nodes that are known to meet `need` hold when idle.
fn room_with(draft: &Draft<'_>, job: JobId, role: &RoleSpec, need: CudaNeed) -> u64 {
    let rules = draft.expect_gang(job).node_rules(role);
    let request = lifecycle::whole_request(role);
    let is_suitable = |node: &&Node| {
        node.label(CudaVersion::MAJOR_LABEL).is_some()
            && !node.lacks_cuda(need)
            && node.obstacle(&rules).is_none()
    };
    let room = |node: &Node| {
        let counts =
            request.iter().filter_map(|(name, amount)| node.capacity.get(name).checked_div(amount));
        counts.min().unwrap_or(0)
    };
    draft.base.tables().nodes.iter().map(|(_, node)| node).filter(is_suitable).map(room).sum()
}
