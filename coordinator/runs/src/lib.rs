//! L2: reads runs from the state: their records, lists, descriptions and comparisons.
//!
//! The web page, the gRPC API and the commands only present what this crate returns.

pub mod access;
pub mod comparison;
mod description;
mod list;
pub mod marks;
pub mod outputs;
pub mod pipeline_values;
pub mod record;
pub mod settings;
pub mod text;

pub use description::describe;
pub use list::{list, start_time};
