//! The user-space part of the NVIDIA driver. It must match the host's kernel module, so images do
//! not include it and the host's copy is mounted into containers.

use std::path::Path;
use std::process::Command;

use crate::monitor::Bind;

/// The mount point of the libraries in containers.
pub(super) const MOUNT_DIR: &str = "/.muster/nvidia";

const NVIDIA_SMI: &str = "/usr/bin/nvidia-smi";

/// The name prefixes of the driver's libraries.
const LIBRARY_PREFIXES: [&str; 6] = [
    "libcuda.so",
    "libcudadebugger.so",
    "libnvcuvid.so",
    "libnvidia-",
    "libnvoptix.so",
    "libnvrm_",
];

/// Returns the bind mounts of the driver, or none if the host has no driver.
pub(super) fn binds() -> Vec<Bind> {
    let listed = Command::new("/sbin/ldconfig").arg("-p").output();
    let text = listed.map(|output| output.stdout).unwrap_or_default();
    let mut binds = parse_ldconfig(&String::from_utf8_lossy(&text));
    if !binds.is_empty() && Path::new(NVIDIA_SMI).exists() {
        binds.push(Bind { source: NVIDIA_SMI.into(), target: NVIDIA_SMI.into(), read_only: true });
    }
    binds
}

/// Finds the driver's libraries in the output of `ldconfig -p`, whose lines look like `libcuda.so.1
/// (libc6,x86-64) => /usr/lib/libcuda.so.1`.
fn parse_ldconfig(text: &str) -> Vec<Bind> {
    let line = |line: &str| {
        let (name, rest) = line.trim().split_once(" (")?;
        let (kind, path) = rest.split_once(") => ")?;
        let is_wanted = LIBRARY_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            && (kind.contains("x86-64") || kind.contains("AArch64"));
        let target = format!("{MOUNT_DIR}/{name}");
        is_wanted.then(|| Bind { source: path.to_owned(), target, read_only: true })
    };
    text.lines().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_drivers_own_libraries_for_this_architecture_are_taken() {
        let text = "3 libs found in cache `/etc/ld.so.cache'\n\
                    \tlibcuda.so.1 (libc6,x86-64) => /usr/lib/x86_64-linux-gnu/libcuda.so.1\n\
                    \tlibcuda.so.1 (libc6) => /usr/lib/i386-linux-gnu/libcuda.so.1\n\
                    \tlibcudart.so.12 (libc6,x86-64) => /usr/local/cuda/libcudart.so.12\n\
                    \tlibnvidia-ml.so.1 (libc6,x86-64) => /usr/lib/x86_64-linux-gnu/libnvidia-ml.so.1\n";
        let found: Vec<String> = parse_ldconfig(text).into_iter().map(|bind| bind.target).collect();
        assert_eq!(found, ["/.muster/nvidia/libcuda.so.1", "/.muster/nvidia/libnvidia-ml.so.1"]);
    }
}
