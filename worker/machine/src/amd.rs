//! AMD GPUs, detected through the driver's topology in sysfs. ROCm need not be installed.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_host::gpus::AmdDevices;
use rustix::io::Errno;

use super::topology::{entries, file_name, read_text};

/// The discrete GPUs that PyTorch has builds for, as in uv's `crates/uv-torch/src/accelerator.rs`.
/// The graphics of a laptop's processor appear in the topology too, but must not be offered.
const SUPPORTED_ARCHITECTURES: [&str; 12] = [
    "gfx900", "gfx906", "gfx908", "gfx90a", "gfx942", "gfx950", "gfx1030", "gfx1100", "gfx1101",
    "gfx1102", "gfx1200", "gfx1201",
];

/// One card, or one partition of a card.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AmdGpu {
    /// Its position among the cards that ROCm finds.
    pub index: u32,
    /// Such as `gfx942`.
    pub architecture: String,
    /// Such as `AMD Instinct MI300X`, or else the architecture.
    pub model: String,
    /// Such as `GPU-e3aa06d3d1e5c631`.
    pub uuid: String,
    /// The minor number of its file in `/dev/dri`.
    pub render_minor: u32,
    /// Whether this process lacks the permission to open its files.
    pub is_denied: bool,
}

impl AmdGpu {
    pub fn is_supported(&self) -> bool {
        SUPPORTED_ARCHITECTURES.contains(&self.architecture.as_str())
    }
}

/// Returns the cards that this process's variables leave visible, the supported ones first.
pub(super) fn detect(sysfs: &Path) -> Vec<AmdGpu> {
    let mut gpus = read_cards(sysfs, access);
    // The first variable filters, and the second indexes what remains. Slurm sets them.
    let visible = |name: &str| std::env::var(name).ok();
    let hip = visible("HIP_VISIBLE_DEVICES").or_else(|| visible("CUDA_VISIBLE_DEVICES"));
    for list in [visible("ROCR_VISIBLE_DEVICES"), hip].into_iter().flatten() {
        gpus = only_visible(&gpus, &list);
    }
    gpus.sort_by_key(|gpu| !gpu.is_supported());
    gpus
}

/// Returns the files of these cards, and the groups that may open them.
pub(super) fn devices(gpus: &[AmdGpu]) -> AmdDevices {
    let mut groups = BTreeSet::new();
    for file in gpus.iter().flat_map(|gpu| files(gpu.render_minor)) {
        let Ok(file) = fs::metadata(file) else { continue };
        // Root's group gives access to much more.
        if file.mode() & 0o066 == 0o060 && file.gid() != 0 {
            groups.insert(file.gid());
        }
    }
    let render_minors = gpus.iter().map(|gpu| (gpu.index, gpu.render_minor)).collect();
    AmdDevices { render_minors, groups }
}

fn files(render_minor: u32) -> [String; 2] {
    [AmdDevices::DRIVER_FILE.into(), AmdDevices::render_file(render_minor)]
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    Open,
    Denied,
    /// A container or a device cgroup hides the card, so ROCm does not count it.
    Hidden,
}

fn access(render_minor: u32) -> Access {
    let mut access = Access::Open;
    for file in files(render_minor) {
        let Err(error) = File::options().read(true).write(true).open(file) else { continue };
        if error.kind() == ErrorKind::NotFound || Errno::from_io_error(&error) == Some(Errno::PERM)
        {
            return Access::Hidden;
        }
        if error.kind() == ErrorKind::PermissionDenied {
            access = Access::Denied;
        }
    }
    access
}

/// Returns the cards in the order of ROCm.
fn read_cards(sysfs: &Path, access: impl Fn(u32) -> Access) -> Vec<AmdGpu> {
    let mut nodes = Vec::from_iter(entries(&sysfs.join("class/kfd/kfd/topology/nodes")));
    nodes.sort_by_key(|node: &PathBuf| file_name(node).parse::<u32>().ok());

    let mut gpus = Vec::new();
    for node in nodes {
        let file = node.join("properties");
        let properties = match fs::read_to_string(&file) {
            Ok(properties) => properties,
            // The driver answers this for a card that a device cgroup hides.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => continue,
            Err(error) => {
                tracing::warn!(file = %file.display(), %error, "an AMD device is not offered");
                continue;
            }
        };
        let property = |name: &str| -> u64 {
            let mut pairs = properties.lines().filter_map(|line| line.split_once(' '));
            let value = pairs.find(|(key, _)| *key == name);
            value.and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
        };
        // Processors are nodes too.
        let render_minor = u32::try_from(property("drm_render_minor")).unwrap_or(0);
        if property("simd_count") == 0 || render_minor == 0 {
            continue;
        }
        let access = access(render_minor);
        if access == Access::Hidden {
            continue;
        }

        let architecture = architecture(property("gfx_target_version"));
        let device = sysfs.join(format!("class/drm/renderD{render_minor}/device"));
        let model = read_text(&device, "product_name").filter(|name| !name.is_empty());
        gpus.push(AmdGpu {
            index: gpus.len() as u32,
            model: model.unwrap_or_else(|| architecture.clone()),
            architecture,
            uuid: format!("GPU-{:016x}", property("unique_id")),
            render_minor,
            is_denied: access == Access::Denied,
        });
    }
    gpus
}

/// Names a version such as 90010, whose last two parts are written in hexadecimal: `gfx90a`.
fn architecture(version: u64) -> String {
    format!("gfx{}{:x}{:x}", version / 10_000, version / 100 % 100, version % 100)
}

/// Selects the GPUs named by a list of positions and UUIDs. The first unknown entry ends the list.
fn only_visible(gpus: &[AmdGpu], list: &str) -> Vec<AmdGpu> {
    let mut visible = Vec::new();
    for name in list.split(',').map(str::trim) {
        let found = match name.parse::<usize>() {
            Ok(position) => gpus.get(position),
            Err(_) => gpus.iter().find(|gpu| gpu.uuid == name),
        };
        match found {
            Some(gpu) if !visible.contains(gpu) => visible.push(gpu.clone()),
            _ => break,
        }
    }
    visible
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cards_are_numbered_as_rocm_numbers_them() {
        let sysfs = tempfile::tempdir().unwrap();
        for (node, simds, version, minor) in [
            (0, 0, 0, 0),
            (2, 304, 90_010, 130),
            (3, 304, 90_402, 131),
            (4, 4, 100_306, 128),
            (10, 304, 90_402, 129),
        ] {
            let folder = sysfs.path().join(format!("class/kfd/kfd/topology/nodes/{node}"));
            fs::create_dir_all(&folder).unwrap();
            let properties = format!(
                "simd_count {simds}\ngfx_target_version {version}\ndrm_render_minor {minor}\n\
                 unique_id {node}\n"
            );
            fs::write(folder.join("properties"), properties).unwrap();
        }

        let access = |minor| if minor == 131 { Access::Hidden } else { Access::Open };
        let gpus = read_cards(sysfs.path(), access);
        let found: Vec<_> =
            gpus.iter().map(|gpu| (gpu.index, &*gpu.model, gpu.is_supported())).collect();
        assert_eq!(found, [(0, "gfx90a", true), (1, "gfx1036", false), (2, "gfx942", true)]);

        let visible = |list: &str| -> Vec<u32> {
            only_visible(&gpus, list).iter().map(|gpu| gpu.render_minor).collect()
        };
        assert_eq!(visible("2, GPU-0000000000000002"), [129, 130]);
        assert_eq!(visible("0,7,2"), [130]);
        assert!(visible("").is_empty() && visible("-1").is_empty());
    }
}
