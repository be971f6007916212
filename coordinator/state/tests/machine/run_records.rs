//! The records of what made each run.

use muster_model::run_record::LeftOut;
use muster_state::{Body, Owned, RecordCode};

use crate::archive::finish;
use crate::world::{Shape, World};

#[test]
fn runs_share_a_value_until_the_last_of_them_is_deleted() {
    let mut world = World::with_scheduler(&[4], "0.5.0");
    let left_out = LeftOut { paths: vec!["data".into()], more: 0 };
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
