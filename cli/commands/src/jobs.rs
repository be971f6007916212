//! What several commands do with a job: follow it, read its logs, suspend it and reopen it.

pub(crate) mod findings;
pub(crate) mod follow;
pub(crate) mod indexes;
pub(crate) mod log_stream;
pub(crate) mod next_restart;
pub(crate) mod outputs;
mod printed;
pub(crate) mod reopen;
pub(crate) mod suspension;
pub(crate) mod time_limit;
pub(crate) mod training;
pub(crate) mod written;
