//! L2: the Kubeflow Pipelines API (`/apis/v2beta1`), against which `kfp.Client` works unmodified.
//!
//! It reads and writes ordinary objects: runs are PipelineRuns, experiments are
//! PipelineExperiments, and so on. Requests may spell fields in either protojson style
//! (`display_name` or `displayName`); responses use the upstream spelling.

mod artifacts;
mod experiments;
mod listing;
mod package;
mod recurring;
mod request;
mod routes;
mod runs;
mod service_proxy;
mod stored;
mod tasks;
mod uploads;

pub use routes::{is_api_path, respond, serve};
pub use service_proxy::proxied_target;
