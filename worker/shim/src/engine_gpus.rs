//! The GPUs of a container that an engine runs, and the device files that go with them.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use muster_agent_core::launch::{value_of, visibility_variables};
use muster_host::gpus::{IMEX_CHANNELS, has_devices};
use muster_model::GpuVendor;

use crate::mounts::gang_gpus;
use crate::record::{AmdDevices, Launch};

/// The variable with which a container asks for the cards of its gang on the node. They are not the
/// default, because scripts for Kubernetes often set `CUDA_VISIBLE_DEVICES=0` for their own card.
pub(crate) const PEER_GPUS_VARIABLE: &str = "MUSTER_PEER_GPUS";

/// The files that NVIDIA's container toolkit leaves out by default: the channels for NVLink between
/// nodes, and GDRCopy.
const NVIDIA_FILES: [&str; 2] = [IMEX_CHANNELS, "/dev/gdrdrv"];

/// What an engine has to provide.
#[derive(Debug, Default)]
pub(crate) struct EngineGpus {
    pub(crate) nvidia: Vec<u32>,
    pub(crate) devices: Vec<String>,
}

impl EngineGpus {
    pub(crate) fn new(launch: &Launch, gpus: &[u32]) -> Self {
        match launch.node.gpu_vendor {
            GpuVendor::Nvidia => Self::of_nvidia(gpus, &NVIDIA_FILES),
            GpuVendor::Amd => Self::of_amd(gpus, &launch.amd_devices),
        }
    }

    /// The container gets those of `files` that the node has.
    fn of_nvidia(gpus: &[u32], files: &[&str]) -> Self {
        if gpus.is_empty() {
            return Self::default();
        }

        let files = files.iter().copied().filter(|path| has_devices(Path::new(path)));
        Self { nvidia: gpus.to_vec(), devices: files.map(str::to_owned).collect() }
    }

    fn of_amd(gpus: &[u32], cards: &AmdDevices) -> Self {
        // GPUs that `--capacity` has made up have no file.
        let minors = gpus.iter().filter_map(|gpu| cards.render_minors.get(gpu));
        let mut devices: Vec<String> = minors.copied().map(AmdDevices::render_file).collect();
        if !devices.is_empty() {
            devices.push(AmdDevices::DRIVER_FILE.into());
        }
        Self { nvidia: Vec::new(), devices }
    }
}

/// Returns the container's `own` GPUs and, if its `environment` asks for them, those of its gang.
/// In that case it adds the variables that select the container's own among them. All replicas of
/// the gang must be prepared.
pub(crate) fn with_peers(
    launch: &Launch,
    directory: &Path,
    own: &[u32],
    environment: &mut Vec<(String, String)>,
) -> io::Result<Vec<u32>> {
    let setting = value_of(environment, PEER_GPUS_VARIABLE);
    let is_wanted = muster_model::parse_switch(PEER_GPUS_VARIABLE, setting) == Ok(Some(true));
    // Slices do not reach each other's memory, and have no numbers.
    let has_slices = launch.node.slices.values().any(|name| name.starts_with("MIG-"));
    if !is_wanted || own.is_empty() || has_slices {
        return Ok(own.to_vec());
    }

    let mut all = BTreeSet::from_iter(gang_gpus(launch, directory.parent().unwrap_or(directory))?);
    all.extend(own);
    let position = |gpu: &u32| all.range(..*gpu).count().to_string();
    let names: Vec<String> = own.iter().map(position).collect();
    for (name, value) in visibility_variables(launch.node.gpu_vendor, &names) {
        environment.retain(|(existing, _)| existing != name);
        environment.push((name.to_owned(), value));
    }
    Ok(all.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_container_gets_imex_channels_only_with_gpus_and_if_the_node_has_some() {
        let folder = tempfile::tempdir().unwrap();
        let channels = folder.path().to_str().unwrap();
        let missing = format!("{channels}/gdrdrv");
        let devices = |gpus: &[u32]| EngineGpus::of_nvidia(gpus, &[channels, &missing]).devices;
        assert_eq!(devices(&[1]), [""; 0]);

        fs::write(folder.path().join("channel0"), "").unwrap();
        assert_eq!(devices(&[1]), [channels]);
        assert_eq!(devices(&[]), [""; 0]);
    }

    #[test]
    fn a_container_gets_the_files_of_only_its_amd_cards() {
        let render_minors = [(0, 129), (1, 128)].into();
        let cards = AmdDevices { render_minors, ..AmdDevices::default() };

        let given = EngineGpus::of_amd(&[1], &cards);
        assert_eq!(given.devices, ["/dev/dri/renderD128", "/dev/kfd"]);
        assert!(given.nvidia.is_empty());
        assert_eq!(EngineGpus::of_amd(&[], &cards).devices, [""; 0]);
    }
}
