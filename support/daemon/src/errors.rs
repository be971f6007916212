//! Describes errors for people.

use std::error::Error;

/// Returns the message of the innermost cause, which the errors of network libraries hide.
pub fn root_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
