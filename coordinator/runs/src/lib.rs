//! L2: what a run is: its record, its place in lists, its description, how it compares with
//! others, and which run a new one resumes or replaces.
//!
//! The web page, the gRPC API and the commands only present what this crate returns.

pub mod access;
pub mod columns;
pub mod comparison;
pub mod configuration;
mod description;
pub mod earlier;
mod list;
pub mod listing;
pub mod marks;
pub mod outputs;
pub mod parameters;
pub mod pipeline_values;
pub mod record;
pub mod replacement;
pub mod resumption;
pub mod saved;
pub mod settings;
pub mod text;

pub use description::{Description, describe};
pub use list::{list, start_time};

/// Begins the address of a run's recorded code: `code://RUN[/PATH]`. It can only be copied.
pub const CODE_SCHEME: &str = "code://";
