//! L2: the web page (`docs/reference/web.md`): its static files and the API calls that it makes.
//!
//! A call arrives from the owner's browser on loopback, from a browser that has signed in over TLS,
//! or from the `muster web` proxy at the gRPC port. The leader handles it.

mod actions;
mod artifact;
mod browser;
mod code;
mod comparison;
mod editor;
mod experiment;
mod files;
mod graph;
mod job;
mod jobs;
mod lineage;
mod log;
mod members;
mod models;
mod nodes;
mod notebook;
mod notebook_form;
mod outputs;
mod pages;
mod pipelines;
mod points;
mod progress;
mod proxy;
mod remote;
mod results;
mod routes;
mod run;
mod service;
mod sign_in;
mod site;
mod streams;
mod submit;
mod task_origins;
mod tensorboards;
mod training;
mod usage;
mod utilization;
mod view;
mod volumes;

pub use artifact::read as read_artifact;
pub use browser::BrowserGuard;
pub use files::DataSetReader;
use muster_apiserver::subject;
pub use notebook::NotebookLinker;
pub use proxy::WebProxy;
pub use routes::{WebService, is_call_path, is_site_request};
pub use streams::WebStreams;
