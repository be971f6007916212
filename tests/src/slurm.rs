//! A real Slurm with a login node and the compute nodes `n1` and `n2`, which share one home.
//!
//! `tests/scripts/slurm/site.sh` starts it in namespaces of its own, and explains its options.
//! It runs the machine's Slurm, or that of the Debian suite which `MUSTER_TEST_SLURM` names.

use std::cell::{Cell, RefCell};
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use tempfile::TempDir;

use crate::binary::{Outcome, muster_binary};
use crate::manifest::script_path;
use crate::skip::has_programs;
use crate::wait::until;
use crate::{cache, python};

/// Runs the numbered commands that it is told to, in the project's folder.
const SERVER: &str = "mkdir project; cd project; echo 0; while read -r n; do \
    bash ~/commands/$n >~/commands/$n.out 2>~/commands/$n.err </dev/null; echo $?; done";

const SUITE_VARIABLE: &str = "MUSTER_TEST_SLURM";

/// Returns a folder with the Slurm of a Debian suite.
fn unpack(suite: &str) -> PathBuf {
    let unpacked = cache::install(&format!("slurm-{suite}"), suite, |folder| {
        let mut command = Command::new("sh");
        command.arg(script_path("slurm/unpack.sh")).arg(suite).arg(folder);
        command.output().map(|output| drop(Outcome::of(output).ok()))
    });
    unpacked.expect("sh runs")
}

/// A running site, on whose login node an ordinary user types commands.
#[derive(Debug)]
pub struct SlurmSite {
    site: Child,
    exit_codes: RefCell<BufReader<ChildStdout>>,
    command_count: Cell<u32>,
    home: TempDir,
    _programs: TempDir,
}

impl SlurmSite {
    /// Starts a site with `count.py` in its project, or records a skip.
    ///
    /// # Panics
    /// Panics if Slurm does not start.
    pub fn start(options: &[&str]) -> Option<Self> {
        Self::of_suite(std::env::var(SUITE_VARIABLE).ok().as_deref(), options)
    }

    /// Like [`Self::start`], with Slurm 24.11 in place of the machine's.
    ///
    /// # Panics
    /// Panics if Slurm cannot be downloaded, or does not start.
    pub fn recent(options: &[&str]) -> Option<Self> {
        Self::of_suite(Some(std::env::var(SUITE_VARIABLE).as_deref().unwrap_or("trixie")), options)
    }

    fn of_suite(suite: Option<&str>, options: &[&str]) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            crate::skip!(Machine, "needs root");
            return None;
        }
        if !Path::new("/sys/fs/cgroup/freezer/tasks").exists() {
            crate::skip!(Machine, "needs cgroup v1, with which Slurm 22.05 tracks processes");
            return None;
        }
        if !has_programs(&["slurmctld", "slurmd", "sbatch", "munged", "bindfs", "ip", "cc"]) {
            return None;
        }

        let home = tempfile::tempdir().expect("a temporary folder");
        fs::create_dir(home.path().join("commands")).expect("a folder");
        // A build that replaced the file would leave the site's mount of it without a name.
        let programs = tempfile::tempdir().expect("a temporary folder");
        let program = programs.path().join("muster");
        if fs::hard_link(muster_binary(), &program).is_err() {
            Outcome::of(
                Command::new("cp").arg(muster_binary()).arg(&program).output().expect("cp runs"),
            )
            .ok();
        }

        let mut command = Command::new("bash");
        command.arg(script_path("slurm/site.sh")).arg("--home").arg(home.path());
        if let Some(suite) = suite {
            command.arg("--slurm").arg(unpack(suite));
        }
        command.arg("--program").arg(program).args(options).args(["bash", "-c", SERVER]);
        let mut site =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("bash runs");
        let exit_codes = RefCell::new(BufReader::new(site.stdout.take().expect("it is piped")));
        let site =
            Self { site, exit_codes, command_count: Cell::new(0), home, _programs: programs };
        site.next_exit_code();
        fs::copy(script_path("slurm/count.py"), site.path("count.py")).expect("it is copied");
        Some(site)
    }

    /// Like [`Self::start`], for a site whose machines all have a Python environment and `folders`.
    ///
    /// # Panics
    /// Panics if the environment has no interpreter, or Slurm does not start.
    pub fn with_environment(environment: &Path, folders: &[&Path]) -> Option<Self> {
        let installation = python::installation_of(&environment.join("bin/python"));
        let shared = [&[environment, &installation], folders].concat();
        let options = shared.iter().flat_map(|it| ["--share", it.to_str().expect("a UTF-8 path")]);
        Self::start(&options.collect::<Vec<_>>())
    }

    fn next_exit_code(&self) -> i32 {
        let mut line = String::new();
        self.exit_codes.borrow_mut().read_line(&mut line).expect("the site's output");
        line.trim().parse().expect("the site runs")
    }

    /// Returns the path on this machine of a file in the project, which is `~/project`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join("project").join(name)
    }

    /// Returns the text of a file in the project, which is empty as long as it is missing.
    pub fn read(&self, name: &str) -> String {
        match fs::read(self.path(name)) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(_) => String::new(),
        }
    }

    /// Runs a shell command on the login node.
    ///
    /// # Panics
    /// Panics if the site has ended.
    pub fn sh(&self, line: &str) -> Outcome {
        let number = self.command_count.replace(self.command_count.get() + 1);
        let file = |suffix: &str| self.home.path().join(format!("commands/{number}{suffix}"));
        fs::write(file(""), line).expect("the home is writable");
        writeln!(self.site.stdin.as_ref().expect("it is piped"), "{number}").expect("it runs");

        let code = self.next_exit_code();
        let text = |suffix| fs::read_to_string(file(suffix)).expect("the command's output");
        Outcome { code, stdout: text(".out"), stderr: text(".err") }
    }

    /// Submits a batch script with options for `sbatch`, and returns the job's id.
    pub fn submit(&self, options: &str, script: &str) -> String {
        let line = format!(
            "sbatch --parsable --open-mode=append {options} <<'END'\n#!/bin/bash\n{script}\nEND"
        );
        self.sh(&line).ok().stdout.trim().to_owned()
    }

    /// Returns what all attempts of a job have printed so far.
    pub fn output(&self, job: &str) -> String {
        self.read(&format!("slurm-{job}.out"))
    }

    /// Waits until a job has ended for good, and returns its output.
    pub fn wait_for_end(&self, job: &str) -> String {
        until(&format!("the Slurm job {job} has ended"), || {
            let jobs = self.sh("squeue -h -o %F").ok().stdout;
            (!jobs.lines().any(|id| id == job)).then_some(())
        });
        self.output(job)
    }

    /// Waits until the ranks of `count.py TAG` have started `count` times in all, and rank 0 has
    /// made further steps. Returns a line for each start.
    pub fn wait_for_starts(&self, tag: &str, count: usize) -> Vec<String> {
        let starts = until(&format!("{tag} has started {count} times"), || {
            let text = self.read(&format!("{tag}.starts"));
            let lines: Vec<String> = text.lines().map(str::to_owned).collect();
            (lines.len() >= count).then_some(lines)
        });
        let before = self.steps(tag).len();
        until(&format!("{tag} steps"), || (self.steps(tag).len() > before + 2).then_some(()));
        starts
    }

    /// Waits until the coordinator knows of a step of the newest run of this name, since its
    /// latest start. Only then is it saved when it is stopped.
    pub fn wait_until_it_can_save(&self, run: &str) {
        until(&format!("the coordinator knows that {run} steps"), || {
            let listing = self.sh(&format!("muster checkpoints list {run} -o json"));
            let listing = (listing.code == 0).then(|| listing.json())?;
            let last = listing["generations"].as_array()?.last()?.clone();
            (last["end"].is_null() && last["lastStep"].is_u64()).then_some(())
        });
        self.sh(&format!("muster wait --for phase=Running {run}")).ok();
    }

    /// Waits until the user has no process of Muster on a machine.
    pub fn wait_until_clean(&self, machine: &str) {
        until(&format!("Muster has left {machine}"), || {
            (!self.sh(&format!("site ps {machine}")).stdout.contains("muster")).then_some(())
        });
    }

    /// Returns the steps that `count.py TAG` has made, in order.
    pub fn steps(&self, tag: &str) -> Vec<u64> {
        self.read(&format!("{tag}.steps")).lines().filter_map(|line| line.parse().ok()).collect()
    }

    /// Lets `count.py TAG` end.
    ///
    /// # Panics
    /// Panics if the home is not writable.
    pub fn finish(&self, tag: &str) {
        fs::write(self.path(&format!("{tag}.end")), "").expect("the home is writable");
    }
}

impl Drop for SlurmSite {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let mut show = Command::new("sh");
            let files = "project/slurm-*.out .local/share/muster-slurm/*/step.log \
                .local/share/muster-slurm/*/node-*/daemon.log";
            let _ = show
                .args(["-c", &format!("tail -n 40 {files} >&2")])
                .current_dir(&self.home)
                .status();
        }
        // The site ends with its input.
        drop(self.site.stdin.take());
        let _ = self.site.wait();
    }
}
