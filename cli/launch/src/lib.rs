//! L2: turns a program and its options into a manifest, for `muster run -- PROGRAM`.
//!
//! [`training::build`] checks the [options](options::Program), and chooses the size and the
//! environment. It reads the files and variables of this machine. It does not contact a
//! coordinator, and it passes messages for the user to its caller.

pub mod attachments;
pub mod batch_script;
pub mod bytes;
pub mod environment;
pub mod error;
mod frozen;
pub mod git;
mod hints;
mod limits;
mod local_packages;
pub mod manifest;
pub mod nodes;
pub mod notebook;
pub mod options;
pub mod paths;
mod processes;
mod program;
pub mod repetition;
mod sbatch;
pub mod scheduling;
pub mod search;
pub mod selection;
pub mod service;
pub mod shell;
pub mod shell_variables;
mod size;
pub mod threads;
pub mod training;
mod uv;
mod variables;

pub use shell_variables::may_be_secret;
