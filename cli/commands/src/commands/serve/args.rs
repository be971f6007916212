//! The flags of `muster serve`.

use std::path::PathBuf;

use clap::Args;
use muster_launch::options::Program;

use crate::args::Output;

/// `muster serve`
#[derive(Debug, Args)]
#[command(
    override_usage = "muster serve [OPTIONS] MODEL [-- ARG...]\n       muster serve [OPTIONS] \
                      PREDICTOR.py [MODEL] [-- ARG...]"
)]
pub(crate) struct Serve {
    /// A file or directory; an address such as hf://OWNER/MODEL, s3://BUCKET/PATH or
    /// run://RUN/TASK/OUTPUT; NAME@VERSION for a stored version; JOB for its latest checkpoint;
    /// JOB:PATH for a file that it wrote; or a predictor: a Python file with load() and predict().
    pub(crate) model: String,
    /// After a predictor: the model whose path its load() gets.
    #[arg(value_name = "MODEL_OF_PREDICTOR")]
    pub(crate) predictor_model: Option<String>,
    /// Arguments for the model's server or the predictor, after --.
    #[arg(last = true, value_name = "ARG")]
    pub(crate) server_arguments: Vec<String>,
    /// The service's name. A service of this name gets the model as its new version, and without
    /// --canary only the settings that the command names. [default: the model's name]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// The model's format. [default: detected from its files]
    #[arg(
        long,
        value_parser = [
            "sklearn",
            "xgboost",
            "lightgbm",
            "onnx",
            "tensorflow",
            "pytorch",
            "mlflow",
            "huggingface",
        ],
    )]
    pub(crate) format: Option<String>,
    /// The minimum number of replicas. With 0, the service scales to zero when idle. [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) min_replicas: Option<u32>,
    /// The maximum number of replicas for autoscaling. [default: --min-replicas, and at least 1]
    #[arg(long, value_name = "N")]
    pub(crate) max_replicas: Option<u32>,
    /// Send only this percentage of the traffic to the new version, and the rest to the current
    /// one. The service keeps the settings that the command does not name. 100 promotes the canary.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(crate) canary: Option<u8>,
    /// GPUs per replica.
    #[arg(long, value_name = "N")]
    pub(crate) gpus: Option<u32>,
    /// CPU cores per replica.
    #[arg(long, value_name = "N")]
    pub(crate) cpus: Option<String>,
    /// Memory limit per replica, such as 16G. A replica that uses more is restarted.
    #[arg(long, visible_alias = "mem", value_name = "SIZE")]
    pub(crate) memory: Option<String>,
    /// Packages to install besides the model's library, or other versions: "my-features,
    /// scikit-learn==1.5.2".
    #[arg(long, value_name = "PACKAGES")]
    pub(crate) packages: Vec<String>,
    /// For a predictor: a file with packages to install, as for pip.
    #[arg(long, value_name = "FILE")]
    pub(crate) requirements: Vec<PathBuf>,
    /// For a predictor: an image whose environment Muster builds, such as python:3.12. [default:
    /// as for `muster run`]
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// For a predictor: a Python version, or the path of an interpreter or a virtual environment.
    #[arg(long, value_name = "VERSION|PATH")]
    pub(crate) python: Option<String>,
    /// An environment variable for the server; NAME alone forwards its value from this shell.
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    pub(crate) env: Vec<String>,
    /// A file with one environment variable per line.
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// An environment variable, such as HF_TOKEN or AWS_ENDPOINT_URL, with which the model is
    /// fetched, or any other for the server. It is kept in a Secret that is deleted with the
    /// service. A lower-case name is an existing Secret for fetching. A predictor gets them all.
    #[arg(long, value_name = "VARIABLE|SECRET", value_delimiter = ',')]
    pub(crate) secret: Vec<String>,
    /// Do not wait until the model has loaded.
    #[arg(long, short)]
    pub(crate) detach: bool,
    /// Print the InferenceService, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

impl Serve {
    /// Returns the flags that `muster run` has too, and reads in the same way.
    pub(super) fn program_options(&self) -> Program {
        Program {
            env: self.env.clone(),
            env_file: self.env_file.clone(),
            image: self.image.clone(),
            python: self.python.clone(),
            packages: self.packages.clone(),
            requirements: self.requirements.clone(),
            dry_run: self.dry_run,
            ..Program::default()
        }
    }
}
