//! Calls external suggestion and early stopping services, as Katib's controller does.

mod connection;
mod describe;
mod stopping;
mod suggestions;

pub(crate) use connection::Error;
pub(crate) use stopping::stopping_rules;
pub(crate) use suggestions::suggest;
