//! Decodes the JSON in the coordinator's replies.

use muster_model::ErrorCode;
use serde::de::DeserializeOwned;

use crate::exit::Failure;

/// JSON that does not parse is an error, because a default would look like an empty object.
pub(crate) fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(json).map_err(invalid)
}

pub(crate) fn invalid(error: serde_json::Error) -> Failure {
    Failure::refused(
        ErrorCode::UNEXPECTED_MESSAGE,
        format!("the coordinator sent invalid JSON: {error}"),
    )
}
