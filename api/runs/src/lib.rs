//! L2: what clients and the coordinator both know about runs: their lists, descriptions and
//! comparisons, and which run a new one resumes or replaces.

pub mod columns;
pub mod comparison;
pub mod configuration;
pub mod curves;
mod description;
pub mod earlier;
pub mod listing;
pub mod parameters;
pub mod replacement;
pub mod resumption;
pub mod saved;
pub mod settings;

pub use description::Description;

/// Begins the address of a run's recorded code: `code://RUN[/PATH]`. It can only be copied.
pub const CODE_SCHEME: &str = "code://";
