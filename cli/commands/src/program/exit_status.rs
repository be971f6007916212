//! The exit code of a program that ran in a replica.

use std::process::ExitCode;

use muster_client::api::exec_end::How;
use muster_model::ErrorCode;

use crate::exit::Failure;

/// Converts the way a program ended into an exit code, as a shell would report it.
pub fn exit_code(end: How) -> Result<ExitCode, Failure> {
    let code = |code: u32| ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX));
    match end {
        How::Code(number) => Ok(code(number)),
        How::Signal(number) => Ok(code(128 + number)),
        How::NotStarted(reason) => Err(Failure::not_found(reason)),
        How::Gone(reason) => Err(Failure::unreachable(ErrorCode::NO_COORDINATOR, reason)),
    }
}
