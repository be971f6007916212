//! L2: what a run is: its record, its place in lists, its description and how it compares with
//! others.
//!
//! The web page, the gRPC API and the commands only present what this crate returns.

pub mod access;
pub mod comparison;
mod description;
mod list;
pub mod marks;
pub mod outputs;
pub mod parameters;
pub mod pipeline_values;
pub mod record;
pub mod settings;
pub mod text;

pub use description::{Description, describe};
pub use list::{list, start_time};

/// Begins the address of a run's recorded code: `code://RUN[/PATH]`. It can only be copied.
pub const CODE_SCHEME: &str = "code://";
