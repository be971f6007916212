//! The records of what made each run.

use muster_model::run_record::LeftOut;
use muster_model::{ExitStatus, JobId, Rank, ReplicaId};
use muster_state::{Apply, Body, Expire, MarkRun, Owned, RecordCode, UpdateJob};

use crate::archive::finish;
use crate::world::{Shape, World};

#[test]
fn runs_share_a_value_until_the_last_of_them_is_deleted() {
    let mut world = World::with_scheduler(&[4]);
    let left_out = LeftOut { paths: vec!["data".into()], ..LeftOut::default() };
    let jobs = ["a", "b"].map(|name| finish(&mut world, name, &Shape::ddp(0)));
    for job in [jobs[0], jobs[1], jobs[1]] {
        let job = world.state.job(job).unwrap().uid.clone();
        let record = RecordCode {
            job,
            code: "c".into(),
            commit: None,
            left_out: left_out.clone(),
            links_out: vec!["data".into()],
        };
        world.command(Body::RecordCode(Box::new(record)));
    }
    world.command(Body::ArchiveJobs(jobs.to_vec()));

    for job in jobs {
        assert_eq!(world.state.tables().shared_values.len(), 2);
        assert_eq!(world.state.left_out(job), Some(left_out.clone()));
        world.command(Body::DeleteAll(vec![Owned::Job(job)]));
    }
    let tables = world.state.tables();
    assert!(tables.shared_values.is_empty() && tables.provenances.is_empty());
}

#[test]
fn a_mark_keeps_an_archived_run_that_retention_has_already_selected() {
    let mut world = World::with_scheduler(&[4]);
    let job = finish(&mut world, "best", &Shape::ddp(0));
    let stored = world.state.job(job).unwrap().clone();
    world.command(Body::ArchiveJobs(vec![job]));
    let unchanged_since = world.state.applied();

    for is_marked in [true, false] {
        let mark = MarkRun { note: Some("paper".into()), ..MarkRun::of(&stored, is_marked) };
        world.command(Body::MarkRun(Box::new(mark)));
        world.command(Body::Expire(Expire { targets: vec![Owned::Job(job)], unchanged_since }));
        assert_eq!(world.state.job(job).is_some(), is_marked);
    }
    assert!(world.state.tables().provenances.is_empty());
}

fn resume_with_image(world: &mut World, job: JobId, image: String) {
    let mut stored = world.state.job(job).unwrap().clone();
    stored.gang.roles[0].pod.containers[0].image = image;
    let update = UpdateJob {
        key: stored.key,
        based_on: world.state.tables_of(job).jobs.version(&job).unwrap(),
        manifest: stored.manifest,
        managed: None,
        gang: stored.gang,
        spec_changed: true,
        reopens: true,
        held: false,
        owner: None,
    };
    world.command(Body::Apply(vec![Apply::Update(Box::new(update))])).into_result().unwrap();
    world.settle();
    world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Code(0));
    world.settle();
}

#[test]
fn a_generation_has_its_own_inputs_or_none() {
    let mut world = World::with_scheduler(&[4]);
    let job = finish(&mut world, "a", &Shape::ddp(0));
    let mut generations = Vec::new();
    for change in 0..20 {
        resume_with_image(&mut world, job, change.to_string());
        generations.push(world.state.gang(job).unwrap().generation);
        world.command(Body::ArchiveJobs(vec![job]));
    }

    for (change, generation) in generations.into_iter().enumerate() {
        let inputs = world.state.inputs_until(job, Some(generation)).pop().unwrap();
        let image = inputs.map(|it| it.spec.roles[0].pod.containers[0].image.clone());
        assert_eq!(image, (change >= 3).then(|| change.to_string()));
    }
    world.command(Body::DeleteAll(vec![Owned::Job(job)]));
    assert!(world.state.tables().shared_values.is_empty());
}
