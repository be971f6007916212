//! Applies a controller's actions for an object atomically.

use muster_model::{ObjectKey, Reason, Uid, UserName, seeded_bug};

use super::{create_job, object, update_job};
use crate::command::{
    Accepted, Collect, CreateJob, DeleteObject, FailJob, JobNotice, PutObject, PutOwned, Reconcile,
    Step,
};
use crate::draft::Draft;
use crate::lifecycle;
use crate::owners::Owned;
use crate::record::Object;
use crate::routes;

pub(super) fn decide(draft: &mut Draft<'_>, reconcile: &Reconcile) -> Result<Accepted, Reason> {
    let Reconcile { object: key, uid, based_on, step } = reconcile;
    let found = draft.object(key).filter(|object| object.uid == *uid).cloned();
    let old = found.ok_or_else(|| Reason::ObjectNotFound { object: key.clone() })?;
    object::check_version(draft, key, *based_on)?;

    let Step {
        create,
        update,
        put,
        delete,
        retire,
        fail,
        status,
        phase,
        routing,
        events,
        job_events,
        release,
    } = step;
    for job in create {
        let owner = job.owner.clone().or_else(|| old.owner.clone());
        create_job::decide(draft, &CreateJob { owner, ..job.clone() })?;
    }

    for job in update {
        update_job::decide(draft, job)?;
    }

    for owned in put {
        put_owned(draft, owned, old.owner.as_ref())?;
    }
    for target in delete {
        start_deletion(draft, target);
    }
    for job in retire {
        lifecycle::retire(draft, *job);
    }
    if let Some(routing) = routing {
        routes::publish(draft, key, routing);
    }

    for FailJob { job, message } in fail {
        let exists = draft.job(*job).is_some_and(|job| job.deleting.is_none());
        if exists && !draft.expect_status(*job).phase.is_final() {
            lifecycle::fail(draft, *job, message.clone());
        }
    }

    for event in events {
        draft.object_event(key, uid, event);
    }
    for JobNotice { job, notice } in job_events {
        if draft.job(*job).is_some() {
            draft.event(*job, notice.severity, notice.reason.clone(), notice.message.clone());
        }
    }
    if *release {
        release_object(draft, key)?;
    } else if seeded_bug("half_steps") && !create.is_empty() {
        // Seeded bug: the status update is dropped.
    } else if status.is_some() && *status != old.status {
        let status = status.clone();
        let phase = phase.clone();
        draft.set_object(key.clone(), Some(Object { status, phase, ..old }));
    }

    Ok(Accepted::Done)
}

fn put_owned(
    draft: &mut Draft<'_>,
    owned: &PutOwned,
    owner: Option<&UserName>,
) -> Result<(), Reason> {
    let PutOwned { object: put, status } = owned;
    let owner = if put.based_on.is_none() { owner.cloned() } else { None };
    object::put(draft, &PutObject { owner, ..put.clone() })?;
    if status.is_some()
        && let Some(object) = draft.object(&put.key).cloned()
    {
        draft.set_object(put.key.clone(), Some(Object { status: status.clone(), ..object }));
    }
    Ok(())
}

/// Deletes jobs and objects whose owners are all gone. Skips those whose owners have changed since
/// the controller read them.
pub(super) fn collect(draft: &mut Draft<'_>, collect: &Collect) -> Accepted {
    for (target, owners) in &collect.orphans {
        let exists = |uid: &Uid| {
            draft.base.job_by_uid(uid).is_some() || draft.base.object_by_uid(uid).is_some()
        };
        if draft.base.owners_of(target) == owners && !owners.iter().any(exists) {
            start_deletion(draft, target);
        }
    }
    Accepted::Done
}

/// Deletes the targets that still exist.
pub(crate) fn delete_all(draft: &mut Draft<'_>, targets: &[Owned]) -> Accepted {
    for target in targets.iter() {
        start_deletion(draft, target);
    }
    Accepted::Done
}

/// Starts deleting a job or an object, unless it is gone or already being deleted.
fn start_deletion(draft: &mut Draft<'_>, target: &Owned) {
    match target {
        Owned::Job(id) => {
            if draft.job(*id).is_some_and(|job| job.deleting.is_none()) {
                lifecycle::delete(draft, *id, None);
            }
        }
        Owned::Object(key) => {
            if draft.object(key).is_some_and(|object| object.deleting.is_none()) {
                let delete = DeleteObject::new(key.clone());
                object::delete(draft, &delete)
                    .expect("the object exists, and the deletion has no preconditions");
            }
        }
    }
}

/// Finishes an object's deletion. A namespace must be empty first.
fn release_object(draft: &mut Draft<'_>, key: &ObjectKey) -> Result<(), Reason> {
    let has_contents = muster_model::Namespace::new(key.name.as_str())
        .is_ok_and(|namespace| draft.base.in_namespace(&namespace).next().is_some());
    if key.resource == "namespaces" && has_contents {
        return Err(Reason::StalePlan { reason: format!("{key} is not empty") });
    }
    draft.set_object(key.clone(), None);
    Ok(())
}
