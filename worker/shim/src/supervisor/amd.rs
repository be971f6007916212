//! What a replica needs on a node with AMD cards.

use muster_model::GpuVendor;

use super::Supervisor;
use crate::record::GpuIsolation;

impl Supervisor {
    /// Lets the users of images open the cards, and reports what Muster cannot do for the replica.
    pub(super) fn prepare_amd_cards(&mut self) {
        let launch = &mut self.launch;
        if launch.node.gpu_vendor != GpuVendor::Amd {
            return;
        }

        // A file that a mount has closed answers EACCES, on which ROCm gives up all cards.
        if launch.gpu_isolation == GpuIsolation::Mounts && !launch.cards.is_empty() {
            launch.cards.clear();
            if !launch.gpus().is_empty() {
                self.control.notice(
                    "only HIP_VISIBLE_DEVICES hides other jobs' GPUs from this replica: closing \
                     AMD cards needs an agent that is root and has cgroup v2"
                        .into(),
                );
            }
        }

        let pod = &mut launch.spec.role.pod;
        let containers = pod.init_containers.iter_mut().chain(&mut pod.containers);
        for (container, plan) in containers.zip(&launch.containers) {
            if plan.gpus.is_empty() {
                continue;
            }
            if plan.image.is_some() || plan.engine.is_some() {
                container.security.groups.extend(&launch.amd_devices.groups);
            }
            if plan.engine.is_some() && !container.image.contains("rocm") {
                self.control.notice(format!(
                    "it is not checked under Docker or Podman whether image {} has packages for \
                     ROCm; without them, it does not use the AMD GPUs of node {}",
                    container.image, launch.node.name
                ));
            }
        }
    }
}
