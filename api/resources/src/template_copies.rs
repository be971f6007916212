//! Limits on the copies that an experiment, a service or a pipeline run makes of its template.
//!
//! Each trial, replica and step is stored as an object of its own, so a small manifest could
//! otherwise exhaust the coordinator's memory.

/// The limit on the manifests of one owner's unfinished jobs. Further ones wait.
pub const MAX_ACTIVE_BYTES: usize = 32 << 20;
/// The limit on the manifests of all trials or steps of one owner.
pub const MAX_TOTAL_BYTES: usize = 512 << 20;
/// The limit on the manifests that one command creates, so that they fit into a log entry.
pub const MAX_COMMAND_BYTES: usize = 1 << 20;

/// Returns how many copies of a template fit into `limit` bytes, but at least one.
pub fn max_copies(limit: usize, template_bytes: usize) -> usize {
    (limit / template_bytes.max(1)).max(1)
}

/// Explains why there are at most [`max_copies`] of something. `copies` is a plural noun.
pub fn describe_limit(limit: usize, template_bytes: usize, copies: &str) -> String {
    format!(
        "{} {copies} with a template of {} KiB reach the limit of {} MiB; move large values to a \
         ConfigMap or a file",
        max_copies(limit, template_bytes),
        template_bytes.div_ceil(1 << 10),
        limit >> 20
    )
}
