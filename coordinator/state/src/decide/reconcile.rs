//! What a controller has made of an object: all of it, or nothing.

use muster_model::{ObjectKey, Reason, Uid, seeded_bug};

use super::{create_job, object};
use crate::command::{Accepted, Collect, DeleteObject, PutOwned, Reconcile, Step};
use crate::draft::Draft;
use crate::level::Feature;
use crate::lifecycle;
use crate::owners::Owned;
use crate::record::Object;

pub(super) fn decide(draft: &mut Draft<'_>, reconcile: &Reconcile) -> Result<Accepted, Reason> {
    let Reconcile { object: key, uid, based_on, step } = reconcile;
    let found = draft.object(key).filter(|object| object.uid == *uid).cloned();
    let old = found.ok_or_else(|| Reason::ObjectNotFound { object: key.clone() })?;
    object::is_current(draft, key, *based_on)?;
    let Step { create, put, delete, status, phase, events, release } = step;
    for job in create {
        create_job::decide(draft, job)?;
    }
    for owned in put {
        put_owned(draft, owned)?;
    }
    for thing in delete {
        drop_thing(draft, thing);
    }
    for event in events {
        draft.object_event(key, uid, event);
    }
    if *release {
        release_object(draft, key)?;
    } else if seeded_bug("half_steps") && !create.is_empty() {
        // What it says of itself is left for another time.
    } else if status.is_some() && *status != old.status {
        draft.require(Feature::ResourceStatus)?;
        let (status, phase) = (status.clone(), phase.clone());
        draft.set_object(key.clone(), Some(Object { status, phase, ..old }));
    }
    Ok(Accepted::Done)
}

fn put_owned(draft: &mut Draft<'_>, owned: &PutOwned) -> Result<(), Reason> {
    let PutOwned { object: put, status } = owned;
    object::put(draft, put)?;
    if let Some(object) = draft.object(&put.key).filter(|_| status.is_some()).cloned() {
        draft.require(Feature::ResourceStatus)?;
        draft.set_object(put.key.clone(), Some(Object { status: status.clone(), ..object }));
    }
    Ok(())
}

/// Deletes what has lost all its owners; what has others than were looked at stays.
pub(super) fn collect(draft: &mut Draft<'_>, collect: &Collect) -> Accepted {
    for (thing, owners) in &collect.orphans {
        let is_back = |uid: &Uid| {
            draft.base.job_by_uid(uid).is_some() || draft.base.object_by_uid(uid).is_some()
        };
        if draft.base.owners_of(thing) == owners && !owners.iter().any(is_back) {
            drop_thing(draft, thing);
        }
    }
    Accepted::Done
}

/// Deletes things that are still there.
pub(super) fn delete_all(draft: &mut Draft<'_>, things: &[Owned]) -> Accepted {
    things.iter().for_each(|thing| drop_thing(draft, thing));
    Accepted::Done
}

/// Begins the deletion of something, if it is there and has not begun.
fn drop_thing(draft: &mut Draft<'_>, thing: &Owned) {
    match thing {
        Owned::Job(id) => {
            if draft.job(*id).is_some_and(|job| job.deleting.is_none()) {
                lifecycle::delete(draft, *id, None);
            }
        }
        Owned::Object(key) => {
            if draft.object(key).is_some_and(|object| object.deleting.is_none()) {
                let delete = DeleteObject {
                    key: key.clone(),
                    uid: None,
                    unchanged_since: None,
                    released: false,
                };
                object::delete(draft, &delete).expect("it is there, and any version will do");
            }
        }
    }
}

/// A namespace that is being deleted goes once it is empty.
fn release_object(draft: &mut Draft<'_>, key: &ObjectKey) -> Result<(), Reason> {
    let is_left = muster_model::Namespace::new(key.name.as_str())
        .is_ok_and(|namespace| draft.base.in_namespace(&namespace).next().is_some());
    if key.resource == "namespaces" && is_left {
        return Err(Reason::StalePlan { why: format!("{key} is not empty") });
    }
    draft.set_object(key.clone(), None);
    Ok(())
}
