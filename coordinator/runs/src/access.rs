//! Who may read the files and the code of a run.

use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::subject::Result;
use muster_apiserver::{Caller, require_own_account};
use muster_model::AccessRole;
use muster_model::run_record::Code;
use muster_state::{Job, State};

use crate::record::code_of;

/// Checks that the caller may read the files of a job, as for `muster cp`.
///
/// # Errors
/// `Forbidden`, with the reason.
pub fn require_access(caller: &Caller, job: &Job) -> Result<()> {
    let role = caller.require(AccessRole::Editor, Some(&job.key.namespace), "read files of jobs");
    role.and_then(|()| require_own_account(caller, job))
        .map_err(|status| ApiStatus::new(StatusReason::Forbidden, status.message()))
}

/// Returns the code of a job, if the caller may copy its files. It may have expired.
pub fn readable_code(state: &State, caller: &Caller, job: &Job) -> Code {
    match code_of(state, job) {
        None => Code::NotRecorded,
        Some(_) if require_access(caller, job).is_err() => Code::Forbidden,
        Some(digest) => Code::Stored(digest.to_owned()),
    }
}
