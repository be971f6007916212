//! Who may do what, in the words of Kubernetes.

use muster_apimachinery::{ApiStatus, StatusReason};

use crate::access::{Caller, Wish, groups_of};

/// What the owner of a member's data directory is called.
pub(super) const OWNER: &str = "muster:owner";

/// Asks for permission.
///
/// # Errors
/// The refusal, which names verb, resource and namespace.
pub fn require(caller: &Caller, wish: Wish<'_>) -> Result<(), ApiStatus> {
    if wish.is_allowed(caller) {
        return Ok(());
    }
    let (resource, name) = (wish.resource.info(), wish.name);
    let place = match wish.namespace {
        Some(namespace) => format!("in the namespace {:?}", namespace.as_str()),
        None => "at the cluster scope".into(),
    };
    let named = if name.is_empty() { String::new() } else { format!(" {name:?}") };
    let part = if wish.part.is_empty() { String::new() } else { format!("/{}", wish.part) };
    let message = format!(
        "{}{named} is forbidden: User {:?} cannot {} resource \"{}{part}\" in API group {:?} {place}",
        resource.qualified(),
        user(caller),
        wish.verb,
        resource.plural,
        resource.group,
    );
    Err(ApiStatus::new(StatusReason::Forbidden, message).about(resource, name))
}

/// What a caller is called.
pub fn user(caller: &Caller) -> String {
    match caller {
        Caller::User { name, .. } => name.clone(),
        Caller::Owner => OWNER.into(),
        other => other.to_string(),
    }
}

/// The groups that a caller is in.
pub(super) fn groups(caller: &Caller) -> Vec<String> {
    match caller {
        Caller::Owner => vec!["system:masters".into(), "system:authenticated".into()],
        other => groups_of(&user(other), other.named_groups()),
    }
}
