//! L1: the controllers, and the manager that runs them.
//!
//! ```text
//!  a new state, an answer from outside, a wake-up time
//!        -> Manager: which objects are affected?
//!        -> Controller::reconcile(object, dependents, answers, now) -> Outcome         pure
//!        -> one command: the whole step is committed or none of it; decide() validates it
//! ```
//!
//! A leader that dies halfway neither loses nor repeats anything: committed steps show in the
//! state, and the others are computed from it again. So nothing here is persisted: a new leader
//! reconciles every object once.
//!
//! The leader's loop and the simulator drive the same [`Manager`].

mod admission;
mod cache;
mod controller;
mod experiments;
pub mod folder_owners;
mod foreground;
mod jobs;
mod maintenance;
mod manager;
mod models;
mod namespaces;
mod notebooks;
mod notifications;
mod orphans;
mod profiles;
mod question;
mod quotas;
mod recurring;
pub mod replica_set;
mod retention;
mod runs;
mod services;
mod serving;
mod stored_manifest;
mod stored_status;
mod tensorboards;
mod trials;
mod versions;
mod warnings;

pub use controller::{Controller, Outcome, Reconciled, View};
pub use experiments::{Experiments, WaitReasons};
pub use jobs::{
    creation, has_default_queue, is_held, known_pod_defaults, known_pod_groups, known_runtimes,
    shown_job,
};
pub use maintenance::MaintenanceWindows;
pub use manager::{Concern, Manager, Task};
pub use models::data_sets;
pub use models::versions as model_versions;
pub use models::{
    ModelAddress, ModelError, ModelOutput, ModelRequest, MountRefusal, OutputFiles, find_output,
    locate_mounts, resolve_model,
};
pub use namespaces::Namespaces;
pub use notebooks::{Activity, IdleNotebook, Notebooks, idle_notebooks};
pub use notifications::Notifications;
pub use profiles::{Profiles, team_gpus};
pub use question::{Answer, Proposal, Question, Reply};
pub use quotas::quota_of;
pub use recurring::{Recurring, TeamRoles, departed_owner};
pub use retention::{Expired, ended_at, held_jobs};
pub use runs::{EarlierAttempt, RunProgress, Runs, run_progress, run_spec};
pub use services::{db_manager, served_algorithms, stopping_services, suggestion_services};
pub use serving::{
    InferenceGraphs, InferenceServices, UnreadableService, model_uses, serving_runtimes,
};
pub use stored_manifest::{find_manifest, outline_error, unreadable_outline};
pub use tensorboards::Tensorboards;
pub use trials::Trials;
pub use versions::{PipelineVersion, pipeline_version};
