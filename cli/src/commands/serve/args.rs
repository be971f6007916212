//! The flags of `muster serve`.

use clap::Args;

use crate::args::Output;

/// `muster serve`
#[derive(Debug, Args)]
pub(crate) struct Serve {
    /// A file or folder; an address such as hf://OWNER/MODEL, s3://BUCKET/PATH or
    /// run://RUN/TASK/OUTPUT; JOB for its latest checkpoint; or JOB:PATH for a file that it wrote.
    pub(crate) model: String,
    /// The service's name. A service of this name gets the model as its new version. [default: that
    /// of the model]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// The model's format. [default: found from its files]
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
    /// The fewest replicas. With 0, none runs while there are no requests.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) min_replicas: u32,
    /// The most replicas that load may start. [default: --min-replicas, and at least 1]
    #[arg(long, value_name = "N")]
    pub(crate) max_replicas: Option<u32>,
    /// Send only this share of the requests to the new version, and the rest to the present one.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(crate) canary: Option<u8>,
    /// GPUs for each replica.
    #[arg(long, value_name = "N")]
    pub(crate) gpus: Option<u32>,
    /// Cores for each replica.
    #[arg(long, value_name = "N")]
    pub(crate) cpus: Option<String>,
    /// Memory for each replica, such as 16G. A replica that uses more is restarted.
    #[arg(long, visible_alias = "mem", value_name = "SIZE")]
    pub(crate) memory: Option<String>,
    /// Packages to install besides the model's library, or other versions: "my-features,
    /// scikit-learn==1.5.2".
    #[arg(long, value_name = "PACKAGES")]
    pub(crate) packages: Vec<String>,
    /// A variable of this shell, such as HF_TOKEN or AWS_ENDPOINT_URL, with which the model is
    /// fetched. It is kept in a Secret that is deleted with the service. A lower-case name is an
    /// existing Secret.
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
