//! The machine's capacity (cores, memory, disk and GPUs) and its labels.
//!
//! Cores and memory are limited by the agent's own CPU affinity and by the quotas and limits of its
//! control groups.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_host::cgroup;
use muster_model::annotations::GPU_SHARING;
use muster_model::{CudaVersion, GpuVendor, ResourceName, Resources};
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use thiserror::Error;
use tracing::warn;

use super::amd::{self, AmdGpu};
use super::extended;
use super::gpu::{self, DetectedGpus, Gpu};
use super::gpu_health::has_nvidia_card;
use super::gpu_offer::by_resource;
use super::overrides::Overrides;

/// Why the machine's capacity cannot be detected.
#[derive(Debug, Error)]
pub enum Error {
    /// A standard file in `/proc` cannot be read.
    #[error("cannot read {path}: {source}; is /proc mounted?")]
    Read { path: PathBuf, source: io::Error },
    /// The boot id cannot be read.
    #[error("{0}; is /proc mounted?")]
    BootId(#[source] io::Error),
    /// The size of the data directory's file system cannot be queried.
    #[error("cannot read the size of the file system of {path}: {source}")]
    FileSystem {
        /// The data directory.
        path: PathBuf,
        source: io::Error,
    },
}

/// The machine's capacity and labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    /// Amounts by resource.
    pub capacity: Resources,
    /// The node labels. Their names follow Kubernetes and NVIDIA's GPU feature discovery.
    pub labels: BTreeMap<String, String>,
    /// An id that changes with every boot.
    pub boot_id: String,
    /// The detected NVIDIA GPUs, regardless of overrides.
    pub gpus: Vec<Gpu>,
    /// The AMD GPUs that may be allocated.
    pub amd_gpus: Vec<AmdGpu>,
    /// The version of the NVIDIA driver, such as `550.54.15`, if it is known.
    pub driver: Option<String>,
    /// The newest version of CUDA that it supports.
    pub cuda: Option<CudaVersion>,
    /// Whether a card is unusable or in MIG mode, so that CUDA may not count it.
    pub needs_gpu_uuids: bool,
}

impl Machine {
    /// Returns the CPU capacity in thousandths of a core.
    pub fn millicores(&self) -> u64 {
        self.capacity.get(&ResourceName::cpu())
    }

    /// Returns the indices of the GPUs that may be allocated, of all resources.
    pub fn gpu_indices(&self) -> Vec<u32> {
        self.offered_gpus().into_values().flatten().collect()
    }

    /// Returns the indices of the GPUs of each resource, as many as the capacity specifies. If the
    /// capacity exceeds the detected GPUs, the extra indices refer to no real device.
    pub(super) fn offered_gpus(&self) -> BTreeMap<ResourceName, Vec<u32>> {
        if GpuVendor::of(&self.capacity) == GpuVendor::Amd {
            let resource = GpuVendor::Amd.resource();
            let found = self.amd_gpus.iter().map(|gpu| gpu.index);
            let unused = found.clone().map(|index| index + 1).max().unwrap_or(0)..;
            let count = usize::try_from(self.capacity.get(&resource)).unwrap_or(usize::MAX);
            return [(resource, found.chain(unused).take(count).collect())].into();
        }

        let detected = by_resource(&self.gpus, &self.capacity);
        let mut unused = self.gpus.iter().map(|gpu| gpu.index + 1).max().unwrap_or(0)..;
        let resources = self.capacity.iter().filter(|(name, _)| name.is_nvidia_device());
        let offer = |(name, count): (&ResourceName, u64)| {
            let found = detected.get(name).into_iter().flatten().map(|gpu| gpu.index);
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            (name.clone(), found.chain(&mut unused).take(count).collect())
        };
        resources.map(offer).collect()
    }
}

/// Detects the machine's capacity. The size of the file system that contains `data` is offered as
/// `ephemeral-storage`.
///
/// # Errors
/// When `/proc` or the file system cannot be read.
pub fn detect(data: &Path, overrides: &Overrides) -> Result<Machine, Error> {
    detect_with(gpu::detect(), data, overrides)
}

/// Like [`detect`], but without a call to the NVIDIA driver.
pub fn detect_without_gpus(data: &Path, overrides: &Overrides) -> Result<Machine, Error> {
    detect_with(DetectedGpus::default(), data, overrides)
}

fn detect_with(found: DetectedGpus, data: &Path, overrides: &Overrides) -> Result<Machine, Error> {
    let DetectedGpus { gpus, driver, cuda, needs_uuids } = found;
    let sysfs = std::env::var_os("MUSTER_SYSFS").unwrap_or_else(|| "/sys".into());
    let mut detected = extended::detect(Path::new(&sysfs))
        .with("cpu", millicores())
        .with("memory", memory()?)
        .with("ephemeral-storage", storage(data)?);
    let groups = by_resource(&gpus, &overrides.apply(Resources::new()));
    for (name, group) in &groups {
        detected.set(name.clone(), group.len() as u64);
    }
    let (capacity, amd_gpus) = with_amd_gpus(detected, overrides, Path::new(&sysfs));
    let mut labels = labels(groups.get(&ResourceName::nvidia_gpu()).map_or(&[], Vec::as_slice));
    if capacity.get(&ResourceName::nvidia_gpu()) > 0 {
        labels.insert(GPU_SHARING.into(), "true".into());
    }
    if !gpus.is_empty() {
        labels.extend(cuda.into_iter().flat_map(CudaVersion::labels));
        labels.extend(driver.iter().flat_map(|driver| driver_labels(driver)));
    }
    if let Some(clique) = gpu::clique(&gpus) {
        labels.insert("nvidia.com/gpu.clique".into(), clique);
    }
    if let Some(first) = amd_gpus.first() {
        // AMD's node labeller joins words with underscores.
        let model = label_value(&first.model.replace(' ', "_"));
        labels.insert(GpuVendor::Amd.model_label().into(), model);
    }
    Ok(Machine {
        capacity,
        amd_gpus,
        labels,
        needs_gpu_uuids: needs_uuids,
        boot_id: muster_disk::boot_id().map_err(Error::BootId)?.trim().to_owned(),
        gpus,
        driver,
        cuda,
    })
}

/// Returns the capacity after the overrides, and the AMD GPUs that it offers. A machine with NVIDIA
/// cards offers those instead, even while their driver does not work.
fn with_amd_gpus(
    mut detected: Resources,
    overrides: &Overrides,
    sysfs: &Path,
) -> (Resources, Vec<AmdGpu>) {
    let mut gpus = amd::detect(sysfs);
    if gpus.iter().any(|gpu| gpu.is_denied && gpu.is_supported()) && !has_nvidia_card(sysfs) {
        warn!("AMD GPUs are not offered, because this user may not open them; see `muster doctor`");
    }
    gpus.retain(|gpu| !gpu.is_denied);

    let resource = GpuVendor::Amd.resource();
    let supported = gpus.iter().filter(|gpu| gpu.is_supported()).count() as u64;
    let has_nvidia = || {
        has_nvidia_card(sysfs)
            || overrides.apply(detected.clone()).iter().any(|(name, _)| name.is_nvidia_device())
    };
    if supported > 0 && !has_nvidia() {
        detected.set(resource.clone(), supported);
    }

    let capacity = overrides.apply(detected);
    match GpuVendor::of(&capacity) {
        GpuVendor::Amd => gpus.truncate(capacity.get(&resource).try_into().unwrap_or(usize::MAX)),
        GpuVendor::Nvidia => gpus.clear(),
    }
    (capacity, gpus)
}

fn read(path: &str) -> Result<String, Error> {
    fs::read_to_string(path).map_err(|source| Error::Read { path: path.into(), source })
}

fn millicores() -> u64 {
    let allowed = sched_getaffinity(Pid::from_raw(0)).map_or(1, |set| {
        (0..CpuSet::count()).filter(|cpu| set.is_set(*cpu).unwrap_or(false)).count()
    });
    let allowed = u64::try_from(allowed).unwrap_or(1).max(1) * 1000;
    cgroup::own_cpu_quota().map_or(allowed, |quota| allowed.min(quota))
}

fn memory() -> Result<u64, Error> {
    let path = "/proc/meminfo";
    let text = read(path)?;
    let kib = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok());
    let total = kib.ok_or_else(|| Error::Read {
        path: path.into(),
        source: io::Error::new(io::ErrorKind::InvalidData, "it has no MemTotal"),
    })? * 1024;
    Ok(cgroup::own_memory_limit().map_or(total, |limit| total.min(limit)))
}

fn storage(data: &Path) -> Result<u64, Error> {
    let stat = rustix::fs::statvfs(data)
        .map_err(|errno| Error::FileSystem { path: data.to_owned(), source: errno.into() })?;
    Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
}

/// A file system is full when its free space is below both `1 / MIN_FREE_DIVISOR` of its size and
/// `MIN_FREE_BYTES`.
const MIN_FREE_DIVISOR: u64 = 20;
const MIN_FREE_BYTES: u64 = 1 << 30;
const MIN_FREE_INODES: u64 = 10_000;

/// Whether the file system of the data directory is almost out of bytes or inodes, or has become
/// read-only. `was_full` is the previous result. Returns `None` if it cannot be queried.
pub fn is_disk_full(data: &Path, was_full: bool) -> Option<bool> {
    let stat = rustix::fs::statvfs(data).ok()?;
    let total = stat.f_blocks.saturating_mul(stat.f_frsize);
    let free = stat.f_bavail.saturating_mul(stat.f_frsize);
    // File systems that allocate inodes on demand report a total of zero.
    let min_inodes = (stat.f_files / MIN_FREE_DIVISOR).min(MIN_FREE_INODES);
    let lacks_inodes = stat.f_favail < if was_full { min_inodes * 2 } else { min_inodes };
    let is_read_only = stat.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY);
    Some(is_read_only || lacks_inodes || is_full(total, free, was_full))
}

fn is_full(total: u64, free: u64, was_full: bool) -> bool {
    let min_free = (total / MIN_FREE_DIVISOR).min(MIN_FREE_BYTES);
    // Hysteresis: a full disk needs twice the free space to recover, so the state does not flap.
    free < if was_full { min_free * 2 } else { min_free }
}

/// Returns the node's labels. `gpus` are those that are offered as `nvidia.com/gpu`.
fn labels(gpus: &[&Gpu]) -> BTreeMap<String, String> {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let mut labels = BTreeMap::from([
        ("kubernetes.io/arch".to_owned(), architecture.to_owned()),
        ("kubernetes.io/os".to_owned(), "linux".to_owned()),
    ]);
    if let Ok(name) = fs::read_to_string("/proc/sys/kernel/hostname") {
        labels.insert("kubernetes.io/hostname".into(), label_value(name.trim()));
    }
    if let Some(first) = gpus.first() {
        labels.insert(GpuVendor::Nvidia.model_label().into(), label_value(&first.model));
        labels.insert("nvidia.com/gpu.count".into(), gpus.len().to_string());
        if first.memory > 0 {
            labels.insert("nvidia.com/gpu.memory".into(), (first.memory >> 20).to_string());
        }
    }
    labels
}

/// Returns the labels for the version of the NVIDIA driver, such as `550.54.15`.
fn driver_labels(driver: &str) -> impl Iterator<Item = (String, String)> {
    let values = std::iter::once(driver).chain(driver.split('.'));
    ["full", "major", "minor", "revision"]
        .into_iter()
        .zip(values)
        .map(|(part, value)| (format!("nvidia.com/cuda.driver-version.{part}"), label_value(value)))
}

/// Converts text to a valid label value: at most 63 letters, digits, `-`, `_` and `.`, beginning
/// and ending with a letter or digit.
fn label_value(text: &str) -> String {
    let sanitize = |c: char| match c {
        c if c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.') => c,
        _ => '-',
    };
    let value: String = text.chars().map(sanitize).take(63).collect();
    value.trim_matches(|c: char| !c.is_ascii_alphanumeric()).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_cores_memory_disk_and_a_boot() {
        let machine = detect(&std::env::temp_dir(), &Overrides::default()).unwrap();
        for name in ["cpu", "memory", "ephemeral-storage"] {
            assert!(machine.capacity.get(&name.into()) > 0, "{name}");
        }
        assert!(machine.millicores() <= 1000 * 4096);
        assert_eq!(machine.boot_id.len(), 36);
        assert_eq!(machine.labels["kubernetes.io/os"], "linux");
        if machine.gpus.is_empty() {
            assert_eq!(machine.capacity.get(&"nvidia.com/gpu".into()), 0);
            assert!(!machine.labels.contains_key("nvidia.com/gpu.product"));
        }
    }

    #[test]
    #[ignore = "verify: needs a GPU"]
    fn a_gpu_has_a_product_and_a_driver_version() {
        let machine = detect(&std::env::temp_dir(), &Overrides::default()).unwrap();
        if machine.gpus.is_empty() {
            return muster_tests::skip!(Machine, "this machine has no GPU");
        }
        assert!(!machine.labels["nvidia.com/gpu.product"].is_empty());
        assert!(machine.driver.is_some_and(|version| version.contains('.')));
    }

    #[test]
    fn overrides_make_and_hide_gpus() {
        let overrides = "nvidia.com/gpu=4,example.com/dongle=2".parse().unwrap();
        let mut machine = detect(&std::env::temp_dir(), &overrides).unwrap();
        assert_eq!(machine.gpu_indices(), [0, 1, 2, 3]);
        assert_eq!(machine.capacity.get(&"example.com/dongle".into()), 2);
        machine.gpus = [2, 5]
            .map(|index| Gpu {
                index,
                card: index,
                model: "X".into(),
                uuid: String::new(),
                memory: 0,
                is_before_turing: false,
            })
            .to_vec();
        assert_eq!(machine.gpu_indices(), [2, 5, 6, 7]);
        machine.capacity.set("nvidia.com/gpu".into(), 1);
        assert_eq!(machine.gpu_indices(), [2]);
    }

    #[test]
    fn a_disk_is_full_until_there_is_room_again() {
        let total = 100 << 30;
        let mib = 1 << 20;
        assert!(!is_full(total, 1100 * mib, false) && is_full(total, 1000 * mib, false));
        assert!(is_full(total, 1100 * mib, true) && !is_full(total, 2100 * mib, true));
        // On a small disk the threshold is a fraction of the size.
        assert!(!is_full(100 * mib, 6 * mib, false) && is_full(100 * mib, 4 * mib, false));
    }

    #[test]
    fn labels_are_valid_whatever_the_model_is_called() {
        assert_eq!(label_value("NVIDIA A100-SXM4-80GB (rev. 2)"), "NVIDIA-A100-SXM4-80GB--rev.-2");
        assert_eq!(label_value(&"x".repeat(80)).len(), 63);
        assert_eq!(label_value("--"), "");
    }
}
