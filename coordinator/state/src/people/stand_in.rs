//! The owner of what is submitted from a notebook that its owner's teammates can use too.
//!
//! A stand-in has none of a user's privileges, such as a Unix account, but its jobs count towards
//! that user's limits, fair share and usage. It is named only once all members run 0.4, because
//! older ones would charge the stand-in itself.

use muster_model::UserName;

/// No person's name contains a colon.
const PREFIX: &str = "system:notebook-of:";

/// Returns the stand-in of a user.
pub fn stand_in_for(user: &UserName) -> UserName {
    UserName(format!("{PREFIX}{}", charged_user(user)))
}

/// Whether an owner is the stand-in of a user.
pub fn is_stand_in(owner: &UserName) -> bool {
    owner.0.starts_with(PREFIX)
}

/// Returns the user who is charged for the jobs of an owner.
pub fn charged_user(owner: &UserName) -> UserName {
    UserName(owner.0.strip_prefix(PREFIX).unwrap_or(&owner.0).to_owned())
}
