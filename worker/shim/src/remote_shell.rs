//! Muster in containers of any image: it serves SSH there, and `mpirun` starts its daemons in other
//! replicas with `muster rsh`.
//!
//! The image does not contain Muster, and may have another C library or none. So this program is
//! mounted in the container together with the libraries that it uses on this machine, and with the
//! agent's socket for ranks.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use muster_agent_core::launch::value_of;

use crate::monitor::Bind;

/// The variable with the path of the agent's socket for ranks.
pub const AGENT_SOCKET: &str = "MUSTER_AGENT_SOCKET";
/// The variable with the path of the program that has `muster rsh`.
pub const BINARY_VARIABLE: &str = "MUSTER_BINARY";

/// Where it is mounted in a container.
const MOUNT_DIR: &str = "/.muster";

/// The mounts and environment overrides that a container needs for `muster rsh`.
#[derive(Debug, Default)]
pub(super) struct RemoteShell {
    pub(super) binds: Vec<Bind>,
    pub(super) variables: Vec<(&'static str, String)>,
    /// Why the container does not get the program, for the job's events.
    pub(super) notice: Option<String>,
}

impl RemoteShell {
    /// `variables` are those by which ranks find the agent; `directory` is the replica's.
    pub(super) fn prepare(variables: &[(String, String)], directory: &Path) -> io::Result<Self> {
        let Some(socket) = value_of(variables, AGENT_SOCKET).map(Path::new) else {
            return Ok(Self::default());
        };
        let folder = socket.parent().unwrap_or(socket);
        let mut shell = Self::program_only(variables, directory)?;
        shell.binds.insert(0, Bind::read_only(folder, folder));
        Ok(shell)
    }

    /// Like [`Self::prepare`], without the agent's socket.
    pub(super) fn program_only(
        variables: &[(String, String)],
        directory: &Path,
    ) -> io::Result<Self> {
        let Some(program) = value_of(variables, BINARY_VARIABLE).map(Path::new) else {
            return Ok(Self::default());
        };
        // The file may have been removed since the agent started.
        fs::metadata(program)?;

        let mut binds = vec![Bind::read_only(program, container_path("program"))];
        let libraries = libraries(&fs::read_to_string("/proc/self/maps")?, program)?;
        let loader = libraries.iter().find(|(name, _)| name.starts_with("ld"));
        let executable = match loader {
            // The program is linked statically.
            None => "program",
            Some((loader, _)) => {
                let script = directory.join("muster.sh");
                let text = format!(
                    "#!/bin/sh\nexec {MOUNT_DIR}/{loader} --library-path {MOUNT_DIR} \
                     {MOUNT_DIR}/program \"$@\"\n"
                );
                // Each container of an engine prepares it, and it is read-only afterwards.
                if !script.exists() {
                    fs::write(&script, text)?;
                }
                fs::set_permissions(&script, Permissions::from_mode(0o555))?;
                binds.push(Bind::read_only(&script, container_path("muster")));
                "muster"
            }
        };

        binds.extend(
            libraries.iter().map(|(name, path)| Bind::read_only(path, container_path(name))),
        );
        let variables = vec![(BINARY_VARIABLE, format!("{MOUNT_DIR}/{executable}"))];
        Ok(Self { binds, variables, notice: None })
    }
}

fn container_path(name: &str) -> PathBuf {
    Path::new(MOUNT_DIR).join(name)
}

/// The libraries in the memory map of a process of this program, each with the name by which the
/// loader looks for it.
fn libraries(maps: &str, program: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let code = maps.lines().filter(|line| {
        line.split_whitespace().nth(1).is_some_and(|permissions| permissions.contains('x'))
    });
    let paths = code.filter_map(|line| line.find('/').map(|at| Path::new(&line[at..])));
    let paths: BTreeSet<&Path> =
        paths.filter(|path| *path != program && path.to_string_lossy().contains(".so")).collect();
    paths.into_iter().map(|path| Ok((name(path)?, path.to_owned()))).collect()
}

/// Older C libraries are files such as `libc-2.31.so`; the loader uses the name of a link beside
/// it.
fn name(path: &Path) -> io::Result<String> {
    let text = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let file_name = text(path);
    let Some(folder) = path.parent() else {
        return Ok(file_name);
    };
    if !file_name.ends_with(".so") {
        return Ok(file_name);
    }
    for entry in fs::read_dir(folder)? {
        let link = entry?.path();
        if fs::read_link(&link).is_ok_and(|to| to.file_name() == path.file_name()) {
            return Ok(text(&link));
        }
    }
    Ok(file_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_have_the_names_that_the_loader_uses() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = |name: &str| folder.path().join(name);
        for name in ["libc-2.31.so", "libm.so.6"] {
            fs::write(path(name), "").expect("room");
        }
        std::os::unix::fs::symlink("libc-2.31.so", path("libc.so.6")).expect("room");
        let line = |permissions: &str, name: &str| {
            format!("7f00-7f10 {permissions} 00000000 08:01 1        {}\n", path(name).display())
        };
        let maps = [
            line("r-xp", "muster"),
            line("r--p", "data.so"),
            line("r-xp", "libm.so.6"),
            line("r-xp", "libc-2.31.so"),
            line("r-xp", "libc-2.31.so"),
            "7fff-8000 r-xp 00000000 00:00 0        [vdso]\n".to_owned(),
        ];
        let found = libraries(&maps.concat(), &path("muster")).expect("the folder is there");
        let expected = [("libc.so.6", "libc-2.31.so"), ("libm.so.6", "libm.so.6")];
        assert_eq!(found, expected.map(|(name, file)| (name.to_owned(), path(file))));
    }
}
