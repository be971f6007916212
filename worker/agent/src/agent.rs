//! The agent daemon. It connects a session with the coordinator to a runtime. The pure
//! [`muster_agent_core::Replicas`] state machine between them decides which actions to take.
//!
//! The daemon holds no essential state: replicas run under their shims, and orders come from the
//! coordinator. Running replicas keep running while the coordinator is down.

mod all_reduce;
mod artifacts;
mod blobs;
mod caches;
mod calls;
mod config;
mod containers;
mod convert;
mod daemon;
mod data;
mod data_sets;
mod enrol;
mod environments;
mod exec;
mod fencing_times;
mod file_server;
mod files;
mod folder_upkeep;
mod gpus;
mod health;
mod identity;
mod image_puller;
pub mod isolation;
mod kept_folders;
mod leader_probe;
mod lighthouse;
mod link;
mod logs;
mod points;
mod port;
mod sent_folders;
mod step_folders;
mod step_inputs;
mod trees;
mod tunnels;
mod usage;
mod watcher;
mod witness;

pub use caches::NodeCaches;
pub use config::{Access, Certify, Config, CutOff, Error as ConfigError};
pub use containers::Containers;
pub use daemon::{Agent, Error};
pub use enrol::{Error as EnrolError, MissingCertificate};
pub use environments::{EnvironmentOptions, Error as ImagesError, MappedImages, gpu_target};
pub use file_server::FileServer;
pub use health::InvalidHealthCheck;
pub use identity::{KnownNode, take_over_node};
pub use image_puller::{ImagePuller, images_folder};
pub use link::InvalidAddress;
pub use muster_model::annotations::RuntimeChoice;
