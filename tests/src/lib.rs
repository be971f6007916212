//! L3: the harness of the whole-system tests: the real binary, real processes, real kills.
//!
//! A test owns a data directory and everything that runs on it. When it ends, well or badly, all of
//! that is stopped, and it is an error when a process of a replica is left.

mod binary;
mod browser;
mod busybox;
mod daemon;
mod kube_apiserver;
mod machines;
mod manifest;
mod members;
mod net;
mod orphans;
mod podman;
mod port;
mod skip;
mod wait;

pub use binary::{Outcome, muster, muster_binary};
pub use browser::{Browser, Tab};
pub use busybox::image_archive;
pub use daemon::{Daemon, Place, Role, environments};
pub use kube_apiserver::KubeApiserver;
pub use machines::Machines;
pub use manifest::{Job, ddp_script};
pub use members::Members;
pub use net::{Net, Slowness};
pub use orphans::{MARK, replica_processes};
pub use podman::{PODMAN_IMAGE, Podman};
pub use port::free_port;
pub use skip::{SkipCause, has_programs, is_long_run, record_skip};
pub use wait::{until, until_within};
