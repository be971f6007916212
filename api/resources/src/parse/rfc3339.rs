//! Times of the model as Kubernetes writes them.

use muster_model::Timestamp;

/// `2026-11-23T09:35:06Z`; fractions of a second are cut off.
pub fn rfc3339(at: Timestamp) -> String {
    at.to_rfc3339()
}

/// Parses an RFC 3339 time.
pub fn timestamp(text: &str) -> Option<Timestamp> {
    Some(Timestamp(muster_apimachinery::parse_time(text)?.checked_mul(1000)?))
}
