//! The flags of `muster notebook`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use muster_launch::notebook::ResourceOptions;
use muster_launch::options::Export;

use crate::args::Output;

/// `muster notebook`
#[derive(Debug, Args)]
pub(crate) struct Notebook {
    #[command(subcommand)]
    pub(crate) command: NotebookCommand,
}

/// The subcommands of `muster notebook`.
#[derive(Debug, Subcommand)]
pub(crate) enum NotebookCommand {
    /// Create a notebook with this directory and its environment, and open it in the browser.
    Create(Box<CreateNotebook>),
    /// Open a notebook in the browser.
    Open(OpenNotebook),
    /// Print a URL that connects editors and other Jupyter clients to a notebook. On a remote
    /// cluster, the command runs until Ctrl-C, as its proxy.
    Url(NotebookName),
    /// Stop a notebook and free its GPUs. Its home directory and installed packages are kept.
    Stop(NotebookName),
    /// Start a stopped notebook, optionally with different resources, and open it in the browser.
    Start(StartNotebook),
    /// List the notebooks.
    List(Output),
    /// Delete a notebook. The volume with its home directory is kept.
    Delete(NotebookName),
    /// Stop the notebooks of the namespace, or of a queue, when they have been idle for some time.
    IdleTimeout {
        /// A duration such as 30m, 2h or 1d, or `never`.
        #[arg(value_parser = idle_timeout)]
        timeout: String,
        /// Set it for this ClusterQueue instead of the namespace.
        #[arg(long, value_name = "NAME")]
        queue: Option<String>,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NotebookName {
    /// The name of the notebook.
    #[arg(default_value = "notebook")]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Debug, Args)]
pub(crate) struct OpenNotebook {
    #[command(flatten)]
    pub(crate) notebook: NotebookName,
    /// Print the link without opening it. On a remote cluster, the command still runs until Ctrl-C,
    /// because it is the link's proxy.
    #[arg(long)]
    pub(crate) no_open: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StartNotebook {
    #[command(flatten)]
    pub(crate) open: OpenNotebook,
    #[command(flatten)]
    pub(crate) resources: ResourceOptions,
    /// Return immediately, without waiting for the notebook or opening it.
    #[arg(short, long)]
    pub(crate) detach: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CreateNotebook {
    #[command(flatten)]
    pub(crate) open: OpenNotebook,
    #[command(flatten)]
    pub(crate) resources: ResourceOptions,
    /// The directory to copy into the notebook's home. [default: the current directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) workdir: Option<PathBuf>,
    /// Do not copy a directory.
    #[arg(long, conflicts_with_all = ["workdir", "requirements"])]
    pub(crate) no_folder: bool,
    /// The image whose environment JupyterLab runs in. [default: your virtual environment or uv
    /// project, or one with PyTorch and your requirements.txt, or else Kubeflow's jupyter-scipy;
    /// with GPUs, its PyTorch image]
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// A Python version, such as 3.12, or the path of an interpreter or a virtual environment.
    #[arg(long, value_name = "VERSION|PATH")]
    pub(crate) python: Option<String>,
    /// Packages to install in addition to the image's packages, such as "transformers,
    /// pandas==2.2".
    #[arg(long, value_name = "LIST")]
    pub(crate) packages: Vec<String>,
    /// A file with packages to install, as for pip.
    #[arg(long, value_name = "FILE")]
    pub(crate) requirements: Vec<PathBuf>,
    /// An environment variable; NAME alone forwards its value from this shell.
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    pub(crate) env: Vec<String>,
    /// A file with one environment variable per line.
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Which environment variables to forward to the notebook. Secrets and machine-specific
    /// variables are not forwarded.
    #[arg(long, value_enum, default_value_t, ignore_case = true, value_name = "WHICH")]
    pub(crate) export: Export,
    /// An environment variable, such as HF_TOKEN, to forward in a Secret that is deleted with the
    /// notebook. A lower-case name is an existing Secret, whose keys become variables.
    #[arg(long, value_name = "VARIABLE|SECRET")]
    pub(crate) secret: Vec<String>,
    /// Mount a host path, or a PersistentVolumeClaim, which is created if it is missing:
    /// /mnt/sets:/data:ro, results:/out. A data set is mounted read-only: digits@3:/data.
    #[arg(long, value_name = "SOURCE:TARGET[:ro]")]
    pub(crate) volume: Vec<String>,
    /// Use only nodes with this GPU, such as H100, or with one of several: A100,H100.
    #[arg(long, value_name = "MODEL", value_delimiter = ',')]
    pub(crate) gpu_model: Vec<String>,
    /// Use only nodes with this label.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    pub(crate) node_selector: Vec<String>,
    /// The queue to submit to.
    #[arg(long, value_name = "NAME")]
    pub(crate) queue: Option<String>,
    /// The name of a priority class.
    #[arg(long, value_name = "CLASS")]
    pub(crate) priority: Option<String>,
    /// Run on idle resources, and allow preemption when a job needs them.
    #[arg(long)]
    pub(crate) preemptible: bool,
    /// Stop the notebook when it has been idle for this long, such as 2h.
    #[arg(long, value_name = "DURATION", value_parser = idle_timeout)]
    pub(crate) idle_timeout: Option<String>,
    /// Return immediately, without waiting for the notebook or opening it.
    #[arg(short, long)]
    pub(crate) detach: bool,
}

fn idle_timeout(text: &str) -> Result<String, &'static str> {
    let is_valid = text == "never" || muster_model::annotations::duration(text).is_some();
    is_valid.then(|| text.to_owned()).ok_or("use a duration such as 30m, 2h or 1d, or never")
}
