//! The operating system of a simulated machine that shares nothing with the others.

use std::ffi::OsString;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::binary::{Outcome, muster_binary};
use crate::cache::environments;
use crate::net::Net;
use crate::process::children_of;
use crate::python;

const BOOT_SCRIPT: &str = include_str!("boot.sh");
const SYSTEM_PATH: &str = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin";

/// A machine's own root directory, processes, host name and shared memory.
///
/// Of the host, it sees the system directories, Python and the binary under test, all read-only.
/// It starts with the host's `/etc` and the tests' Python environments, and keeps its changes to
/// them to itself. All its processes end when it is dropped, or when the test's process dies.
#[derive(Debug)]
pub(super) struct System {
    /// `unshare`, whose only child is the machine's first process.
    launcher: Child,
    first_process: u32,
}

/// Who runs a command on a machine, and where.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Login {
    pub(crate) user: &'static str,
    pub(crate) home: &'static str,
    pub(crate) directory: &'static str,
}

impl Login {
    pub(crate) const ROOT: Self = Self { user: "root", home: "/root", directory: "/" };
}

impl System {
    /// Starts the system of a machine, with its files in the new directory `root`.
    pub(super) fn boot(
        net: &Net,
        machine: usize,
        hostname: &str,
        root: &Path,
    ) -> Result<Self, String> {
        fs::create_dir(root).expect("the directory is new");
        fs::create_dir_all(environments()).expect("the cache is writable");

        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "--pid", "--uts", "--ipc", "--fork", "--kill-child"]);
        unshare.args(["sh", "-c", BOOT_SCRIPT, "boot"]).arg(root).arg(hostname);
        unshare.arg(environments_path()).arg(python::default_installation()).arg(muster_binary());

        let mut command = net.on(machine, &unshare);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut launcher = command.spawn().expect("nsenter was found before");

        let mut line = String::new();
        let stdout = launcher.stdout.take().expect("a pipe");
        BufReader::new(stdout).read_line(&mut line).expect("the script prints text");
        if line != "ready\n" {
            let output = launcher.wait_with_output().expect("the child can be awaited");
            return Err(Outcome::of(output).stderr.trim().to_owned());
        }

        let first_process = child_of(launcher.id()).expect("the machine runs");
        Ok(Self { launcher, first_process })
    }

    /// Returns the path at which the test reaches an absolute path of the machine.
    pub(super) fn host_path(&self, path: &Path) -> PathBuf {
        let relative = path.strip_prefix("/").expect("an absolute path");
        Path::new(&format!("/proc/{}/root", self.first_process)).join(relative)
    }

    /// Wraps `command` so that it runs on the machine, without the variables of the test's process.
    /// The command becomes a child of the wrapper, and is killed with it.
    pub(super) fn wrap(&self, login: Login, command: &Command) -> Command {
        let mut wrapped = Command::new("nsenter");
        wrapped.arg(format!("--target={}", self.first_process));
        wrapped.args(["--mount", "--pid", "--uts", "--ipc", "--net", "--"]);
        wrapped.args(["setpriv", "--reuid", login.user, "--regid", login.user, "--init-groups"]);
        wrapped.args(["--pdeathsig", "KILL", "env", "--chdir", login.directory]);
        wrapped.arg(command.get_program()).args(command.get_args());

        wrapped.env_clear().env("PATH", search_path()).env("LANG", "C.UTF-8");
        wrapped.env("HOME", login.home).env("USER", login.user);
        for (name, value) in command.get_envs() {
            if let Some(value) = value {
                wrapped.env(name, value);
            }
        }
        // The tests' cache of downloads does not exist on the machine.
        wrapped.env_remove("XDG_CACHE_HOME").stdin(Stdio::null());
        wrapped
    }
}

impl Drop for System {
    fn drop(&mut self) {
        // This closes the standard input of the first process. When that exits, the kernel kills
        // all others and waits for them.
        let _ = self.launcher.wait();
    }
}

/// Returns the child of a process that has at most one.
pub(super) fn child_of(pid: u32) -> Option<u32> {
    children_of(pid).next()
}

/// Returns the path of the environments without symbolic links, which is the one they contain.
pub(super) fn environments_path() -> PathBuf {
    environments().canonicalize().expect("the directory was created")
}

fn search_path() -> OsString {
    let programs = muster_binary().parent().expect("an absolute path");
    let mut directories = vec![programs.to_owned(), python::default_installation().join("bin")];
    directories.extend(std::env::split_paths(SYSTEM_PATH));
    std::env::join_paths(directories).expect("the paths have no colon")
}
