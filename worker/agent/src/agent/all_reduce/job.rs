//! What a preflight takes from its job, so that it tests what the job will use.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use muster_agent_core::launch::{Inputs, compose};
use muster_model::JobId;
use muster_privileges::Confinement;
use muster_shim::record::Launch;

use crate::runtime::Runtime;

/// The settings of NCCL and of the libraries that its network plug-ins use.
const NETWORK_PREFIXES: [&str; 3] = ["NCCL_", "FI_", "UCX_"];
/// The parts of a variable's name which show that it names a file or a library.
const FILE_WORDS: [&str; 4] = ["FILE", "PATH", "DIR", "PLUGIN"];

/// The settings of a job's replicas on this node.
#[derive(Debug, Default)]
pub(super) struct JobSettings {
    pub(super) gpus: BTreeSet<u32>,
    /// The network settings of the main container.
    pub(super) variables: Vec<(String, String)>,
    /// The Python environments of the main container.
    pub(super) environments: Vec<PathBuf>,
    /// How the replica with that container is confined, if it is.
    pub(super) confinement: Option<Confinement>,
}

impl JobSettings {
    pub(super) fn read(runtime: &dyn Runtime, job: JobId) -> Self {
        let launches = runtime.launches(job);
        let plans = launches.iter().flat_map(|launch| &launch.containers);
        let gpus = plans.flat_map(|plan| plan.gpus.iter().copied()).collect();
        Self { gpus, ..launches.iter().find_map(Self::of_main_container).unwrap_or_default() }
    }

    /// Returns `None` if the replica has no GPU.
    fn of_main_container(launch: &Launch) -> Option<Self> {
        launch.containers.iter().find(|plan| !plan.gpus.is_empty())?;
        let pod = &launch.spec.role.pod;
        let plan = launch.containers.get(pod.init_containers.len() + pod.main)?;
        let mut variables = compose(&Inputs {
            spec: &launch.spec,
            container: pod.main_container(),
            node: &launch.node,
            toolbox: &plan.toolbox,
            opened: None,
            local_rank: 0,
            gpus: &plan.gpus,
            marker: &launch.marker,
            files_root: "",
            reports: None,
        })
        .ok()?;
        let is_confined = plan.toolbox.in_container || plan.toolbox.is_root;
        variables.retain(|(name, value)| is_passed_on(name, value, is_confined));
        let programs = if is_confined { &[] } else { plan.toolbox.path_prefix.as_slice() };
        let environments =
            programs.iter().filter_map(|bin| Some(Path::new(bin).parent()?.to_owned()));
        let environments = environments.collect();
        let confinement = launch.isolation.as_ref().map(|isolation| isolation.confinement.clone());
        Some(Self { gpus: BTreeSet::new(), variables, environments, confinement })
    }
}

/// The check runs on the host. A job that is confined to an image must not make it load or write
/// files there.
fn is_passed_on(name: &str, value: &str, is_confined: bool) -> bool {
    let names_file = value.contains('/') || FILE_WORDS.iter().any(|word| name.contains(word));
    NETWORK_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !(is_confined && names_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_in_an_image_passes_on_network_settings_but_no_files() {
        assert!(is_passed_on("NCCL_IB_GID_INDEX", "3", true));
        assert!(!is_passed_on("HF_TOKEN", "secret", false));
        for (name, value) in [("NCCL_NET_PLUGIN", "ofi"), ("NCCL_TOPO_DUMP_FILE", "a.xml")] {
            assert!(is_passed_on(name, value, false) && !is_passed_on(name, value, true));
        }
    }
}
