//! Creates, updates and deletes API objects. The API server has already validated their contents.

use muster_model::maintenance::MAINTENANCE_WINDOWS;
use muster_model::{ObjectKey, Reason};

use super::delete_job::check_unchanged;
use crate::command::{Accepted, DeleteObject, PutObject, PutStatus};
use crate::draft::Draft;
use crate::encryption::protect_object;
use crate::record::Object;
use crate::table::Index;

pub(super) fn put(draft: &mut Draft<'_>, put: &PutObject) -> Result<Accepted, Reason> {
    let key = &put.key;
    if key.resource == MAINTENANCE_WINDOWS {
        super::maintenance_window::check(draft, put)?;
    }

    let old = draft.object(key).cloned();

    let owner = put.owner.clone();
    let new = match (old, put.based_on) {
        (Some(_), None) => return Err(Reason::ObjectExists { object: key.clone() }),
        (None, Some(_)) => return Err(Reason::ObjectNotFound { object: key.clone() }),
        (None, None) => {
            draft.check_namespace_active(&key.namespace)?;

            Object {
                uid: put.uid.clone(),
                created: draft.now,
                generation: 1,
                json: put.json.clone(),
                held: put.held,
                deleting: None,
                quota: put.quota.clone(),
                status: None,
                phase: String::new(),
                encrypted: None,
                owner,
            }
        }
        (Some(old), Some(based_on)) => {
            check_version(draft, key, based_on)?;
            let generation = old.generation + 1;
            let json = put.json.clone();
            let owner = owner.or_else(|| old.owner.clone());
            Object { generation, json, held: put.held, quota: put.quota.clone(), owner, ..old }
        }
    };

    let is_finalized = new.deleting.is_some() && !new.held;
    let new = if is_finalized { None } else { Some(protect_object(draft, key, new)?) };
    draft.set_object(key.clone(), new);
    Ok(Accepted::Done)
}

/// Refuses a change that is not based on the object's current version.
pub(super) fn check_version(
    draft: &Draft<'_>,
    key: &ObjectKey,
    based_on: Index,
) -> Result<(), Reason> {
    let version = draft.base.tables().objects.version(key).unwrap_or_default();
    if version == based_on {
        return Ok(());
    }
    let reason = format!(
        "{key} was changed concurrently (version {version}, expected {based_on}); read it again \
         and repeat the change"
    );
    Err(Reason::StalePlan { reason })
}

pub(super) fn put_status(draft: &mut Draft<'_>, put: &PutStatus) -> Result<Accepted, Reason> {
    let PutStatus { key, based_on, status } = put;
    let not_found = || Reason::ObjectNotFound { object: key.clone() };
    let old = draft.object(key).cloned().ok_or_else(not_found)?;
    check_version(draft, key, *based_on)?;
    draft.set_object(key.clone(), Some(Object { status: Some(status.clone()), ..old }));
    Ok(Accepted::Done)
}

pub(super) fn delete(draft: &mut Draft<'_>, delete: &DeleteObject) -> Result<Accepted, Reason> {
    let found = draft.object(&delete.key);
    let wanted = found.filter(|object| delete.uid.as_ref().is_none_or(|uid| *uid == object.uid));
    let Some(object) = wanted.cloned() else {
        return Err(Reason::ObjectNotFound { object: delete.key.clone() });
    };
    let version = draft.base.tables().objects.version(&delete.key).unwrap_or_default();
    check_unchanged(&delete.key, version, delete.unchanged_since)?;
    if !object.held || delete.released {
        draft.set_object(delete.key.clone(), None);
    } else if object.deleting.is_none() {
        let deleting = Some(draft.now);
        draft.set_object(delete.key.clone(), Some(Object { deleting, ..object }));
    }
    Ok(Accepted::Done)
}

#[cfg(test)]
mod tests {
    use muster_model::{JobKind, ResourceName, Timestamp, Uid};

    use super::*;
    use crate::command::{Body, Command, Reply};
    use crate::decide::decide;
    use crate::policy::Policy;
    use crate::quota::Quota;
    use crate::state::State;

    fn key() -> ObjectKey {
        let resource = "configmaps".into();
        let namespace = "default".into();
        let name = "a".into();
        ObjectKey { resource, namespace, name }
    }

    fn step(state: &mut State, index: u64, body: Body) -> Reply {
        let command = Command { request: None, at: Timestamp(index), body };
        let decision = decide(state, &Policy::default(), &command);
        if matches!(decision.reply, Reply::Accepted(_)) {
            state.apply(Index(index), &decision.changes);
        } else {
            assert!(decision.changes.is_empty());
        }
        decision.reply
    }

    fn write(based_on: Option<u64>, json: &str) -> Body {
        let uid = Uid(format!("uid of {json}"));
        let based_on = based_on.map(Index);
        Body::PutObject(PutObject { based_on, ..PutObject::new(key(), uid, json.into()) })
    }

    #[test]
    fn of_two_changes_from_the_same_version_one_is_refused() {
        let mut state = State::new();
        assert!(matches!(step(&mut state, 1, write(None, "1")), Reply::Accepted(_)));
        assert!(matches!(
            step(&mut state, 2, write(None, "2")),
            Reply::Rejected(Reason::ObjectExists { .. })
        ));
        assert!(matches!(step(&mut state, 3, write(Some(1), "3")), Reply::Accepted(_)));
        assert!(matches!(
            step(&mut state, 4, write(Some(1), "4")),
            Reply::Rejected(Reason::StalePlan { .. })
        ));
        let object = state.tables().objects.get(&key()).unwrap();
        assert_eq!((&*object.json, object.generation), ("3", 2));
        assert_eq!(object.uid, Uid("uid of 1".into()), "a change keeps the uid");
        let imported = State::import(Index(4), state.export()).unwrap();
        assert_eq!(imported.digest(), state.digest());
    }

    #[test]
    fn what_is_gone_is_gone_and_another_of_its_name_is_another() {
        let mut state = State::new();
        step(&mut state, 1, write(None, "1"));
        let delete = |uid: &str| {
            let uid = Some(Uid(uid.into()));
            Body::DeleteObject(DeleteObject { uid, ..DeleteObject::new(key()) })
        };

        let refused = step(&mut state, 2, delete("another"));
        assert!(matches!(refused, Reply::Rejected(Reason::ObjectNotFound { .. })));
        let since = |since| {
            let unchanged_since = Some(Index(since));
            Body::DeleteObject(DeleteObject { unchanged_since, ..DeleteObject::new(key()) })
        };

        let refused = step(&mut state, 2, since(0));
        assert!(matches!(refused, Reply::Rejected(Reason::StalePlan { .. })));
        assert!(matches!(step(&mut state, 3, delete("uid of 1")), Reply::Accepted(_)));
        assert!(state.tables().objects.get(&key()).is_none());

        let gone = step(&mut state, 4, write(Some(1), "2"));
        assert!(matches!(gone, Reply::Rejected(Reason::ObjectNotFound { .. })));
        assert!(matches!(step(&mut state, 5, write(None, "3")), Reply::Accepted(_)));
    }

    #[test]
    fn what_is_held_stays_until_it_is_let_go() {
        let mut state = State::new();
        let held = |based_on, held| {
            let Body::PutObject(put) = write(based_on, "1") else { unreachable!("it writes") };
            Body::PutObject(PutObject { held, ..put })
        };
        let delete = || Body::DeleteObject(DeleteObject::new(key()));
        assert!(matches!(step(&mut state, 1, held(None, true)), Reply::Accepted(_)));
        assert!(matches!(step(&mut state, 2, delete()), Reply::Accepted(_)));
        let since =
            |state: &State| state.tables().objects.get(&key()).map(|object| object.deleting);
        assert_eq!(since(&state), Some(Some(Timestamp(2))));
        assert!(matches!(step(&mut state, 3, delete()), Reply::Accepted(_)));
        assert!(matches!(step(&mut state, 4, held(Some(2), true)), Reply::Accepted(_)));
        assert_eq!(since(&state), Some(Some(Timestamp(2))), "a deletion is not taken back");
        assert!(matches!(step(&mut state, 5, held(Some(4), false)), Reply::Accepted(_)));
        assert_eq!(since(&state), None);
    }

    #[test]
    fn nothing_new_comes_into_a_namespace_that_is_being_deleted() {
        let mut state = State::new();
        let resource = "namespaces".into();
        let name = "default".into();
        let namespace = ObjectKey { resource, namespace: String::new(), name };
        let named = namespace.clone();

        let uid = Uid("n".into());
        let put = PutObject { held: true, ..PutObject::new(named, uid, "{}".into()) };
        assert!(matches!(step(&mut state, 1, Body::PutObject(put)), Reply::Accepted(_)));
        assert!(matches!(step(&mut state, 2, write(None, "1")), Reply::Accepted(_)));

        let delete = |released| {
            let key = namespace.clone();
            Body::DeleteObject(DeleteObject { key, uid: None, unchanged_since: None, released })
        };
        assert!(matches!(step(&mut state, 3, delete(false)), Reply::Accepted(_)));

        // Existing objects can still be updated, so that their finalizers can be removed.
        assert!(matches!(step(&mut state, 4, write(Some(2), "2")), Reply::Accepted(_)));
        let gone = DeleteObject { key: key(), uid: None, unchanged_since: None, released: false };
        assert!(matches!(step(&mut state, 5, Body::DeleteObject(gone)), Reply::Accepted(_)));
        let refused = step(&mut state, 6, write(None, "3"));
        assert!(matches!(refused, Reply::Rejected(Reason::NamespaceTerminating { .. })));
        assert!(matches!(step(&mut state, 7, delete(true)), Reply::Accepted(_)));
        assert!(matches!(step(&mut state, 8, write(None, "3")), Reply::Accepted(_)));
    }

    #[test]
    fn a_quota_reads_back_as_it_was_written() {
        let mut state = State::new();
        let Body::PutObject(put) = write(None, "{}") else { unreachable!("it writes") };
        let quota = Quota {
            requests: [(ResourceName::cpu(), 0)].into(),
            replicas: Some(3),
            jobs: [(JobKind("PyTorchJob".into()), 2)].into(),
            class_rules: Vec::new(),
        };
        let put = PutObject { quota: Some(quota.clone()), held: true, ..put };
        assert!(matches!(step(&mut state, 1, Body::PutObject(put)), Reply::Accepted(_)));
        let imported = State::import(Index(1), state.export()).unwrap();
        assert_eq!(imported.tables().objects.get(&key()).unwrap().quota, Some(quota));
        assert_eq!(imported.digest(), state.digest());
    }
}
