//! The arguments of `muster run`.

use std::path::PathBuf;

use clap::Args;
use muster_launch::options::Program;

use crate::args::Output;
use crate::cluster::workspace::{Request, Submitter, WorkspaceOptions};

/// `muster run`
#[derive(Debug, Args)]
#[command(
    override_usage = "muster run [OPTIONS] -- PROGRAM [ARG]...\n       muster run [OPTIONS] -m \
                      MODULE [-- ARG...]\n       muster run [OPTIONS] FILE...\n       muster run \
                      [OPTIONS] --from RUN [-- ARG...]"
)]
pub(crate) struct Run {
    /// Manifest files or directories; - is standard input.
    #[arg(value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Submit the jobs and exit.
    #[arg(long, short)]
    pub(crate) detach: bool,
    /// Do not print the ranks' output.
    #[arg(long, short)]
    pub(crate) quiet: bool,
    /// Describe the folder, the environment and the processes also if they are as in the last run.
    #[arg(long)]
    pub(crate) verbose: bool,
    /// Delete the jobs when they finish.
    #[arg(long)]
    pub(crate) rm: bool,
    /// If a program fails, exit with its exit code instead of 1; 128 + N after signal N.
    #[arg(long, conflicts_with = "detach")]
    pub(crate) exit_code: bool,
    /// When the jobs finish, copy the files that the ranks wrote into this directory. Applies to a
    /// private workspace.
    #[arg(long, value_name = "DIR", conflicts_with = "detach")]
    pub(crate) fetch: Option<PathBuf>,
    /// Continue an earlier run from its latest checkpoint, with the current files and options. RUN
    /// is a name or a checkpoint directory, and RUN:PIN or RUN:STEP selects a checkpoint. [default:
    /// the run of this program with the same arguments; the jobs of the manifests]
    #[arg(long, value_name = "RUN", conflicts_with_all = ["pty", "dry_run"])]
    pub(crate) resume: Option<Option<String>>,
    /// In a Slurm job: after saving before the time limit, ask Slurm to run the whole script again,
    /// which continues the run.
    #[arg(long, conflicts_with_all = ["detach", "pty"])]
    pub(crate) requeue: bool,
    /// Repeat a run, such as train@1, in a private workspace, with its recorded code, command,
    /// variables, packages and data. Arguments after -- are added to its command.
    #[arg(long, value_name = "RUN")]
    pub(crate) from: Option<String>,
    /// The job's working directory. [default: the current directory, or the manifest's directory
    /// when you run a manifest]
    #[arg(long, value_name = "DIR")]
    pub(crate) workdir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) workspace: WorkspaceOptions,
    #[command(flatten)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) program: Program,
    /// Whether the manifests must be those of experiments, as for `muster search`.
    #[arg(skip)]
    pub(crate) needs_experiment: bool,
}

impl Run {
    pub(crate) fn workspace_request(&self) -> Request<'_> {
        // A resumed run may continue from files that were fetched.
        let fetch = if self.resume.is_some() { None } else { self.fetch.as_deref() };
        let is_search = !self.program.search.parameters.is_empty();
        let submitter = if is_search { Submitter::Search } else { Submitter::Program };
        Request { fetch, ..self.workspace.request(submitter) }
    }
}
