//! L2: the API of Kubeflow Pipelines (`/apis/v2beta1`): `kfp.Client` works against it unmodified.
//!
//! It shows and changes ordinary objects: runs are PipelineRuns, experiments PipelineExperiments, and so on. Fields may come in
//! either spelling of protojson and go out as upstream writes them.

mod artifacts;
mod experiments;
mod listing;
mod package;
mod recurring;
mod request;
mod routes;
mod runs;
mod stored;
mod tasks;
mod uploads;

pub use routes::{is_path, respond, serve};
