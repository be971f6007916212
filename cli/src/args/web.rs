//! The flags of `muster web`.

use clap::Args;

use super::Output;

/// `muster web`
#[derive(Debug, Args)]
pub(crate) struct Web {
    /// Open the page of this job, or of experiment/NAME or pipelinerun/NAME.
    #[arg(value_name = "JOB")]
    pub(crate) job: Option<String>,
    /// Only print the link.
    #[arg(long)]
    pub(crate) no_open: bool,
    /// Serve the page on this port of 127.0.0.1 until Ctrl-C. For a coordinator on another machine
    /// the default is 7452, or any free port if that is taken.
    #[arg(long)]
    pub(crate) port: Option<u16>,
    #[command(flatten)]
    pub(crate) output: Output,
}
