//! Locates what the mounts and initializers of a job name, when its gang is stored.

use muster_controllers::locate_mounts;
use muster_kinds::{Admitted, Rejection};
use muster_model::annotations::AFTER;
use muster_model::{Dependency, FieldError, FieldPath, Problem, UserName};
use muster_state::State;

use super::refusal::Refusal;

/// Returns warnings.
pub(super) fn locate(
    state: &State,
    user: Option<&UserName>,
    job: &mut Admitted,
) -> Result<Vec<String>, Refusal> {
    let located = locate_mounts(state, &job.key.namespace, user, &mut job.gang);
    let unfinished = located.map_err(|refusal| {
        let path = FieldPath::root().field("spec");
        let errors = vec![FieldError::new(path, Problem::Forbidden, refusal.to_string())];
        Rejection::Invalid { object: format!("{} {}", job.key.kind.0, job.key.name), errors }
    })?;

    let after = job.annotations.get(AFTER).map_or("", String::as_str);
    let awaited: Vec<Dependency> = after.split(',').filter_map(|text| text.parse().ok()).collect();
    Ok(unfinished.iter().filter_map(|source| source.warning(&awaited)).collect())
}
