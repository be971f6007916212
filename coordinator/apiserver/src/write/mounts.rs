//! Locates what the mounts and initializers of a job name, when its gang is stored.

use muster_controllers::{MountRefusal, data_sets, locate_mounts};
use muster_kinds::{Admitted, Rejection, Resource};
use muster_model::annotations::AFTER;
use muster_model::{
    Dependency, FieldError, FieldPath, GangSpec, MODEL_DIR, MetaField, ObjectMeta, Problem,
    UserName, without_query,
};
use muster_state::State;
use serde_json::Value;

use super::refusal::Refusal;

/// Returns warnings.
pub(super) fn locate(
    state: &State,
    user: Option<&UserName>,
    job: &mut Admitted,
    earlier: Option<&GangSpec>,
) -> Result<Vec<String>, Refusal> {
    let namespace = job.key.namespace.as_str();
    let moved = earlier.map(|it| data_sets::keep_versions(state, namespace, it, &mut job.gang));
    let located = locate_mounts(state, &job.key.namespace, user, &mut job.gang);
    let unfinished =
        located.map_err(|refusal| rejection(&job.key.kind.0, job.key.name.as_str(), &refusal))?;

    let after = job.annotations.get(AFTER).map_or("", String::as_str);
    let awaited: Vec<Dependency> = after.split(',').filter_map(|text| text.parse().ok()).collect();
    let warnings = unfinished.iter().filter_map(|source| source.warning(&awaited));
    let changed = earlier.into_iter().flat_map(|earlier| changed_mounts(earlier, &job.gang));
    Ok(warnings.chain(moved.unwrap_or_default()).chain(changed).collect())
}

/// Returns a warning for each target at which a job gets another address than before.
fn changed_mounts(earlier: &GangSpec, gang: &GangSpec) -> Vec<String> {
    let mut before = earlier.mounted_addresses();
    // All initializers share this target, which is not the user's.
    before.remove(MODEL_DIR);
    let changes = gang.mounted_addresses().into_iter().filter_map(|(target, new)| {
        let old = without_query(before.get(&target)?);
        let new = without_query(&new);
        (old != new).then(|| format!("{target} changes from {old} to {new}"))
    });
    changes.collect()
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
            let name = new.given_name().or(new.meta(MetaField::GenerateName).as_str());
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
