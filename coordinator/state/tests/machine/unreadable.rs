//! Manifests that do not parse.

use muster_model::{ExitStatus, JobPhase, ObjectKey, PersonName, Rank, Reason, ReplicaId, Uid};
use muster_state::{Accepted, Body, CreateJob, PersonCommand, PutObject};

use crate::world::{Shape, World};

fn put(world: &mut World, resource: &str, json: &str) -> Result<Accepted, Reason> {
    let key =
        ObjectKey { resource: resource.into(), namespace: "default".into(), name: "a".into() };
    let put = PutObject::new(key, Uid(resource.into()), json.into());
    world.command(Body::PutObject(put)).into_result()
}

#[test]
fn a_job_ends_stays_out_of_the_archive_and_is_deleted_despite_a_finalizer() {
    let mut world = World::with_scheduler(&[4]);
    let create = world.new_job("torn", &Shape::ddp(0));
    let job = world.submit_job(CreateJob { manifest: "{".into(), held: true, ..create }).unwrap();
    world.settle();
    world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Code(0));
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));

    world.command(Body::ArchiveJobs(vec![job])).into_result().unwrap();
    assert!(!world.state.is_archived(job));
    world.delete("torn").unwrap();
    assert_eq!(world.phase(job), None);
}

#[test]
fn only_the_commands_that_depend_on_it_are_refused() {
    let mut world = World::with_scheduler(&[4]);
    assert!(matches!(put(&mut world, "secrets", "{"), Err(Reason::Unreadable(_))));

    let bindings = "rolebindings.rbac.authorization.k8s.io";
    put(&mut world, bindings, r#"{"subjects": [{"name": "ada""#).unwrap();
    let mut remove = |name| {
        let command = PersonCommand::Remove(PersonName::new(name).unwrap());
        world.command(Body::Person(Box::new(command))).into_result()
    };
    assert!(matches!(remove("ada"), Err(Reason::Unreadable(it)) if it.object.contains(bindings)));
    assert!(matches!(remove("bob"), Err(Reason::Person { .. })), "there is no such user");
}

#[test]
fn the_copies_of_a_claim_are_kept_apart() {
    let mut world = World::with_scheduler(&[4]);
    put(&mut world, "persistentvolumeclaims", muster_model::annotations::PER_NODE).unwrap();
    assert!(world.state.is_per_node("default", "a"));
}
