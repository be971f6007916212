//! Which commands a leader commits while its disk is full.
//!
//! The log preallocates its files, so it can take some more entries whatever other processes write.
//! That space goes to the commands that keep work running, and its last part to those that are
//! needed to delete work.

use muster_state::{Apply, Body, DataCommand, Reported};

/// The preallocated space that only deletions may use.
const DELETION_RESERVE_BYTES: u64 = 4 << 20;

/// Whether a command is decided on a full disk whose log has `preallocated_bytes` left.
pub(crate) fn admits(body: &Body, preallocated_bytes: u64) -> bool {
    if serves_deletion(body) {
        return preallocated_bytes > 0;
    }
    !creates(body) && preallocated_bytes > DELETION_RESERVE_BYTES
}

/// Whether a command adds a job, an object, a token or a member.
fn creates(body: &Body) -> bool {
    match body {
        Body::Apply(commands) => commands.iter().any(|command| match command {
            Apply::Create(_) => true,
            Apply::KeepRun(_) | Apply::Update(_) => false,
            Apply::PutObject(put) => put.based_on.is_none(),
        }),
        Body::PutObject(put) => put.based_on.is_none(),
        Body::Reconcile(reconcile) => {
            let step = &reconcile.step;
            !step.create.is_empty() || step.put.iter().any(|put| put.object.based_on.is_none())
        }
        Body::CreateToken(_) | Body::AddMember(_) => true,
        _ => false,
    }
}

/// Whether a command deletes something, or lets the members and agents carry out a deletion.
fn serves_deletion(body: &Body) -> bool {
    match body {
        Body::DeleteJob(_)
        | Body::DeleteObject(_)
        | Body::DeleteAll(_)
        | Body::Collect(_)
        | Body::Expire(_)
        | Body::RemoveCheckpoints(_)
        | Body::AnnounceMember(_)
        | Body::RegisterNode(_)
        | Body::NodeMembers(_) => true,
        Body::Data(command) => matches!(**command, DataCommand::Delete(_)),
        // This is how a namespace is emptied and removed.
        Body::Reconcile(reconcile) => {
            let step = &reconcile.step;
            (step.release || !step.delete.is_empty()) && !creates(body)
        }
        Body::ReportReplicas(replicas) => replicas.reports.iter().any(|report| {
            matches!(report.change, Reported::Exited(_) | Reported::ExitedWithFault { .. })
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use muster_model::{ObjectKey, Uid};
    use muster_state::{AddMember, Index, Reconcile, Step};

    use super::*;

    #[test]
    fn creations_are_refused_first_and_deletions_last() {
        let creation = Body::AddMember(AddMember {
            address: "a:1".into(),
            version: env!("CARGO_PKG_VERSION").into(),
        });
        let change = Body::RequestCheckpoint(muster_model::JobId(1));
        let deletion = Body::DeleteAll(Vec::new());
        let admitted = |bytes| [&creation, &change, &deletion].map(|body| admits(body, bytes));

        assert_eq!(admitted(16 << 20), [false, true, true]);
        assert_eq!(admitted(DELETION_RESERVE_BYTES), [false, false, true]);
        assert_eq!(admitted(0), [false, false, false]);
    }

    #[test]
    fn the_reserve_serves_the_deletion_of_data_and_of_namespaces() {
        let reconcile = |release| {
            let object = ObjectKey {
                resource: "namespaces".into(),
                namespace: String::new(),
                name: "lab".into(),
            };
            let step = Step { release, ..Step::default() };
            let uid = Uid("1".into());
            Body::Reconcile(Box::new(Reconcile { object, uid, based_on: Index(1), step }))
        };
        let data = Body::Data(Box::new(DataCommand::Delete(Vec::new())));

        let admitted = [data, reconcile(true), reconcile(false)]
            .map(|body| admits(&body, DELETION_RESERVE_BYTES));
        assert_eq!(admitted, [true, true, false]);
    }
}
