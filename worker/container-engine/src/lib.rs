//! L2: a client of a container engine, Podman or Docker, through the API that both serve on a Unix
//! socket.
//!
//! The agent uses it to pull images and to remove what a replica has left. The monitors of
//! `muster-shim-services` use it to start and watch containers. Every request may be repeated.

mod command;
mod container;
mod engine;
mod exec;
mod gpu;
mod image;
mod libpod;
pub mod login;

pub use command::{CommandError, CommandOutput};
pub use container::{ContainerStatus, Output};
pub use engine::{Engine, is_listening, sockets};
pub use exec::Program;
pub use image::{Image, PullError};
