//! Plans how a replica reaches its GPUs.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use muster_agent_core::launch::value_of;
use muster_machine::{PREFERRED_GPUS_VARIABLE, busy_cards};
use muster_model::{EnvSource, EnvVar, PodSpec};
use muster_privileges::device_cgroup::Cards;
use muster_shim::record::{GpuIsolation, Launch};
use tokio::sync::oneshot;
use tracing::info;

use super::devices::Preference;
use super::prepare::{Environments, containers};
use super::shared::Shared;
use super::warm::main_index;
use crate::runtime::images::Source;

/// How long a start waits to learn which cards are busy.
const DRIVER_TIMEOUT: Duration = Duration::from_millis(250);

const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";

/// The name prefixes of libraries that no package can bring, because they belong to the node's
/// driver or network.
const SITE_LIBRARIES: [&str; 10] = [
    "libcuda.so.1",
    "libnvidia-ml.so.1",
    "libnccl-net",
    "libnccl-tuner",
    "libnccl-profiler",
    "libfabric.so",
    "libibverbs.so",
    "libefa.so",
    "libucp.so",
    "libsharp_coll.so",
];

/// Gives the containers the site's libraries, and decides whether the shim probes the GPUs.
pub(super) fn plan(shared: &Shared, launch: &mut Launch, environments: &Environments) {
    if let Some(agent_path) = value_of(&launch.node.host, LIBRARY_PATH) {
        for (container, plan) in containers(&launch.spec.role.pod).zip(&mut launch.containers) {
            let path = match &environments[&container.image].source {
                Source::Machine { .. } => agent_path.to_owned(),
                Source::Shared(_) => site_folders(agent_path),
                Source::Engine { .. } | Source::Image(_) => continue,
            };
            if !path.is_empty() {
                // A value of the image's rule comes later, and takes precedence.
                plan.toolbox.variables.insert(0, (LIBRARY_PATH.into(), path));
            }
        }
    }

    // GPUs that `--capacity` has made up have no UUID.
    let main = &launch.containers[main_index(launch)];
    let has_real_gpus = main.gpus.iter().any(|gpu| shared.devices().offer.uuids.contains_key(gpu));
    launch.probes_gpus = has_real_gpus && main.engine.is_none();
}

/// Closes the cards of other jobs with a device cgroup if that is possible, and returns what
/// isolates the replica. `account` is the uid that it is confined to.
pub(super) fn isolate(shared: &Shared, launch: &Launch, account: Option<u32>) -> GpuIsolation {
    if shared.config.leaves_gpus_open {
        if account.is_some() {
            // An earlier agent may have closed them for the whole account.
            let _ = launch.groups.allow_cards(Cards::All);
        }
        return GpuIsolation::Off;
    }
    if launch.cards.is_empty() {
        return GpuIsolation::Mounts;
    }

    let own = launch.minors(&launch.gpus());
    let closed = launch.groups.allow_cards(launch.only_cards(&own)).and_then(|()| match account {
        Some(uid) => shared.cgroups.close_cards_of_account(uid, launch.only_cards(&[])),
        None => Ok(()),
    });
    match closed {
        Ok(()) => GpuIsolation::DeviceCgroup,
        Err(error) => {
            info!(%error, "no device cgroup; only mounts close the GPUs of other jobs, and only \
                NVIDIA's");
            let _ = launch.groups.allow_cards(Cards::All);
            GpuIsolation::Mounts
        }
    }
}

/// Exempts a running replica whose cards are closed by mounts from the rule that later replicas set
/// for its account.
pub(super) fn adopt(launch: &Launch) {
    let has_cards = launch.isolation.is_some() && !launch.cards.is_empty();
    if has_cards && launch.gpu_isolation == GpuIsolation::Mounts {
        // If this fails, so does setting that rule.
        let _ = launch.groups.allow_cards(Cards::All);
    }
}

/// Finds out which GPUs a replica that needs `count` of them would rather have.
pub(super) async fn preference(shared: &Shared, pod: &PodSpec, count: usize) -> Preference {
    let uuids = shared.devices().offer.uuids.clone();
    if count == 0 || count >= uuids.len() {
        return Preference::default();
    }

    let mut variables = pod.main_container().env.iter();
    let named = match variables.rfind(|variable| variable.name == PREFERRED_GPUS_VARIABLE) {
        Some(EnvVar { source: EnvSource::Value(list), .. }) => {
            list.split(',').map(str::trim).collect()
        }
        _ => Vec::new(),
    };
    let is_named = |index: &u32| {
        named.contains(&index.to_string().as_str()) || named.contains(&uuids[index].as_str())
    };
    let named = uuids.keys().copied().filter(is_named).collect();

    // A broken driver may never answer, so the thread is not one that the runtime waits for.
    let (sender, answer) = oneshot::channel();
    let _ = thread::Builder::new().name("busy-gpus".into()).spawn(|| sender.send(busy_cards()));
    let busy = tokio::time::timeout(DRIVER_TIMEOUT, answer).await;
    Preference { named, busy: busy.ok().and_then(Result::ok).unwrap_or_default() }
}

/// Keeps the folders of a search path that hold the driver or a network plug-in. The others could
/// replace the libraries of a built environment with other versions.
fn site_folders(search_path: &str) -> String {
    let is_site_library = |entry: fs::DirEntry| {
        let name = entry.file_name();
        SITE_LIBRARIES.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
    };
    let is_site_folder = |folder: &&str| {
        Path::new(folder).is_absolute()
            && !is_system_folder(Path::new(folder))
            && fs::read_dir(folder).into_iter().flatten().flatten().any(is_site_library)
    };
    search_path.split(':').filter(is_site_folder).collect::<Vec<_>>().join(":")
}

/// Whether the loader searches this folder anyway. In the search path, its cuDNN or NCCL would come
/// before those of the environment.
fn is_system_folder(folder: &Path) -> bool {
    let Ok(rest) = folder.strip_prefix("/usr").or_else(|_| folder.strip_prefix("/")) else {
        return false;
    };
    let multiarch = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    ["lib", "lib64", &multiarch].iter().any(|system| rest == Path::new(system))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_built_environment_gets_only_the_folders_of_the_driver_and_the_network() {
        let root = tempfile::tempdir().unwrap();
        let folder = |name: &str, library: &str| {
            let folder = root.path().join(name);
            fs::create_dir(&folder).unwrap();
            fs::write(folder.join(library), "").unwrap();
            folder.display().to_string()
        };
        let driver = folder("driver", "libcuda.so.1");
        let stubs = folder("stubs", "libcuda.so");
        let cudnn = folder("cudnn", "libcudnn.so.8");
        let plugin = folder("plugin", "libnccl-net-ofi.so");

        let path = format!("{stubs}:{driver}::{cudnn}:/missing:{plugin}");
        assert_eq!(site_folders(&path), format!("{driver}:{plugin}"));

        assert!(is_system_folder(Path::new("/usr/lib64/")));
        assert!(!is_system_folder(Path::new("/usr/lib64/nvidia")));
    }
}
