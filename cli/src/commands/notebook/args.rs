//! The flags of `muster notebook`.

use clap::{Args, Subcommand};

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
    /// Create a notebook, wait until it is ready, and open it in the browser.
    Create(CreateNotebook),
    /// Open a notebook in the browser.
    Open(OpenNotebook),
    /// Stop a notebook and free its GPUs. Its home directory and installed packages are kept.
    Stop(NotebookName),
    /// Start a stopped notebook, and open it in the browser.
    Start(StartNotebook),
    /// List the notebooks.
    List(Output),
    /// Delete a notebook. The claim with its home directory is kept.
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
    /// Print the link without opening it. Unless the coordinator is your own on this machine, the
    /// command still runs until Ctrl-C, because it is the link's proxy.
    #[arg(long)]
    pub(crate) no_open: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StartNotebook {
    #[command(flatten)]
    pub(crate) open: OpenNotebook,
    /// Return at once, without waiting for the notebook or opening it.
    #[arg(short, long)]
    pub(crate) detach: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CreateNotebook {
    #[command(flatten)]
    pub(crate) open: OpenNotebook,
    /// The number of GPUs.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) gpus: u32,
    /// The cores to reserve. The notebook may use more if they are free.
    #[arg(long, value_name = "N", default_value = "500m")]
    pub(crate) cpus: String,
    /// The memory to reserve, such as 8Gi.
    #[arg(long, value_name = "SIZE", default_value = "1Gi")]
    pub(crate) memory: String,
    /// The image whose environment JupyterLab runs in. [default: Kubeflow's jupyter-scipy; with
    /// GPUs, its PyTorch image]
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// Further Python packages, such as "transformers, pandas==2.2".
    #[arg(long, value_name = "LIST")]
    pub(crate) packages: Option<String>,
    /// The queue to wait in.
    #[arg(long, value_name = "NAME")]
    pub(crate) queue: Option<String>,
    /// Stop the notebook when it has been idle for this long, such as 2h.
    #[arg(long, value_name = "DURATION", value_parser = idle_timeout)]
    pub(crate) idle_timeout: Option<String>,
    /// Return at once, without waiting for the notebook or opening it.
    #[arg(short, long)]
    pub(crate) detach: bool,
}

fn idle_timeout(text: &str) -> Result<String, &'static str> {
    let is_valid = text == "never" || muster_model::annotations::duration(text).is_some();
    is_valid.then(|| text.to_owned()).ok_or("use a duration such as 30m, 2h or 1d, or never")
}
