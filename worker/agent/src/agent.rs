//! The agent daemon: a session with the coordinator on one side, a runtime on the other, and between them the
//! pure [`muster_agent_core::Replicas`], which says what to do.
//!
//! The daemon holds no state of its own that matters: replicas live under their shims, and what is to be done about
//! them comes from the coordinator. Without a coordinator everything that runs goes on running.

mod all_reduce;
mod asking;
mod blobs;
mod caches;
mod calls;
mod config;
mod containers;
mod convert;
mod daemon;
mod enrol;
mod environments;
mod files;
mod gpus;
mod identity;
mod lighthouse;
mod link;
mod logs;
mod own_images;
mod port;
mod programs;
mod sent_folders;
mod usage;
mod witness;

pub use caches::NodeCaches;
pub use config::{Access, Certify, Config, CutOff, Error as ConfigError, default_node_name};
pub use containers::Containers;
pub use daemon::{Agent, Error};
pub use enrol::{Error as EnrolError, MissingCertificate};
pub use environments::{EnvironmentOptions, Error as ImagesError, MappedImages, gpu_of};
pub use link::InvalidAddress;
pub use muster_model::annotations::RuntimeChoice;
pub use muster_shim::AGENT_SOCKET;
pub use own_images::{OwnImages, images_folder};
