//! Calls external suggestion and early stopping services, as Katib's controller does.

mod connection;
mod describe;
mod stopping;
mod suggestions;

pub use connection::{Error, ServiceError};
pub use stopping::stopping_rules;
pub use suggestions::suggest;
