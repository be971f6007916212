//! Computes how a container is started: its environment, its arguments, and the candidate paths of
//! its program. This module is pure; facts about the node are passed as arguments.

mod base;
mod command;
mod content;
mod environment;
mod error;
mod expand;
mod field;
mod hosts;
mod mention;
mod sub_path;
mod threads;

pub use base::{
    PrivateIndex, host_variables, network_variables, path_of, portable_variables, private_indexes,
};
pub use command::{StartDirectory, argv, candidates, command_and_args, start_directory};
pub use content::{ProjectedFile, logins, projected_files, secret_texts};
#[cfg(test)]
pub(crate) use environment::tests::spec as test_spec;
pub use environment::{
    Inputs, NodeFacts, ProgressEndpoint, Toolbox, compose, fill, value_of, visibility_variables,
};
pub use error::Error;
pub use expand::expand;
pub use field::field_value;
pub use hosts::{hosts, mentioned_replica};
pub use mention::mentions;
pub use sub_path::mounts;
pub use threads::threads;

/// The variable that marks every process of a replica. Its value is random for each replica and
/// generation, so any process that has it was started by that replica.
pub const MARKER_VARIABLE: &str = "MUSTER_REPLICA_TOKEN";
