//! Locates what the mounts and initializers of a job name, when its gang is stored.

use muster_controllers::{MountRefusal, data_sets, locate_mounts};
use muster_kinds::{Admitted, Rejection, Resource};
use muster_model::annotations::AFTER;
use muster_model::{Dependency, FieldError, FieldPath, Problem, UserName};
use muster_state::State;
use serde_json::Value;

use super::refusal::Refusal;

/// Returns warnings.
pub(super) fn locate(
    state: &State,
    user: Option<&UserName>,
    job: &mut Admitted,
) -> Result<Vec<String>, Refusal> {
    let located = locate_mounts(state, &job.key.namespace, user, &mut job.gang);
    let unfinished =
        located.map_err(|refusal| rejection(&job.key.kind.0, job.key.name.as_str(), &refusal))?;

    let after = job.annotations.get(AFTER).map_or("", String::as_str);
    let awaited: Vec<Dependency> = after.split(',').filter_map(|text| text.parse().ok()).collect();
    Ok(unfinished.iter().filter_map(|source| source.warning(&awaited)).collect())
}

/// Fixes the versions of the data sets that an object's jobs are going to mount. `old` is its
/// stored manifest, which may name versions that have been removed since it has ended.
pub(super) fn pin(
    state: &State,
    resource: Resource,
    namespace: &str,
    new: &mut Value,
    old: Option<&Value>,
) -> Result<(), Refusal> {
    let info = resource.info();
    match data_sets::pin(state, &info.qualified(), namespace, new) {
        Err(refusal)
            if old
                .is_none_or(|old| !old.to_string().contains(&format!("{}:", refusal.address))) =>
        {
            let metadata = &new["metadata"];
            let name = metadata["name"].as_str().or(metadata["generateName"].as_str());
            Err(rejection(info.kind, name.unwrap_or_default(), &refusal).into())
        }
        _ => Ok(()),
    }
}

fn rejection(kind: &str, name: &str, refusal: &MountRefusal) -> Rejection {
    let path = FieldPath::root().field("spec");
    let errors = vec![FieldError::new(path, Problem::Forbidden, refusal.to_string())];
    Rejection::Invalid { object: format!("{kind} {name}"), errors }
}
