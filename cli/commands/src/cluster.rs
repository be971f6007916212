//! Requests to the coordinator that several commands share.

pub(crate) mod contents;
pub(crate) mod data;
pub(crate) mod deletion;
pub(crate) mod edit;
pub(crate) mod folder;
pub(crate) mod isolation;
pub(crate) mod nodes;
pub(crate) mod objects;
pub(crate) mod recording;
pub(crate) mod submit;
pub(crate) mod watch;
pub(crate) mod workspace;
