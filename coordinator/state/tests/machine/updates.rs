//! What changes about replicas while they run.

use muster_model::curves::{Axis, CurveReport, Point, ReportedCurve, Series, Source};
use muster_model::{
    ExitStatus, JobId, Metric, MetricsSource, MetricsSpec, Millis, Progress, Rank, ReplicaId,
    StepOutputs, Timestamp,
};
use muster_state::{Accepted, Apply, Body, Reported};

use crate::world::{Shape, World};

#[test]
fn readiness_belongs_to_a_generation_and_the_newest_progress_to_the_job() {
    let mut world = World::with_nodes(&[2, 2]);
    let job = world.submit("ddp", &Shape::ddp(1));
    world.settle();
    let id = |rank| ReplicaId { job, rank: Rank(rank) };
    let report = |world: &mut World, rank, change| {
        let replica = world.state.replica(id(rank)).expect("it is placed").clone();
        world.report(replica.node, id(rank), replica.fence, change);
    };
    let serving = |world: &World| world.state.replica(id(1)).expect("it is placed").serving;
    let progress = |world: &World| {
        let status = world.state.status(job).expect("it is known");
        status.progress.as_ref().map(|progress| progress.json.clone())
    };
    report(&mut world, 1, Reported::Serving(true));
    assert!(serving(&world));
    for (rank, at, json) in [(0, 5, "new"), (1, 3, "old"), (0, 5, "again")] {
        let change = Reported::Progress(Progress { at: Timestamp(at), json: json.into() });
        report(&mut world, rank, change);
        assert_eq!(progress(&world).as_deref(), Some("new"));
    }
    world.end(id(0), ExitStatus::Signal(9));
    world.settle();
    assert!(!serving(&world), "the next generation begins anew");
    assert_eq!(progress(&world).as_deref(), Some("new"));
}

#[test]
fn metrics_last_as_long_as_the_job_that_nobody_owns() {
    let mut world = World::with_nodes(&[2]);
    let job = world.submit("ddp", &Shape::ddp(0));
    world.settle();
    let id = ReplicaId { job, rank: Rank(0) };
    let replica = world.state.replica(id).expect("it is placed").clone();
    let uid = world.state.job(job).expect("it is there").uid.clone();
    let metric = |value: &str| Metric::new("loss".into(), Timestamp(1), value.into());
    for value in ["2", "1"] {
        let change = Reported::Metrics(vec![metric(value)]);
        world.report(replica.node, id, replica.fence, change);
        assert_eq!(world.state.tables().metrics.get(&uid), Some(&vec![metric(value)]));
    }
    world.end(id, ExitStatus::Code(0));
    assert!(world.state.tables().metrics.get(&uid).is_some());
    world.delete("ddp").expect("it may go");
    world.settle();
    assert_eq!(world.state.tables().metrics.get(&uid), None);
}

fn submit_measured(world: &mut World) -> JobId {
    let mut body = world.create("trial", &Shape::ddp(1));
    let Body::Apply(all) = &mut body else { panic!("it applies") };
    let Apply::Create(create) = &mut all[0] else { panic!("it creates") };
    create.gang.metrics = Some(MetricsSpec {
        rank: Rank(0),
        names: vec!["loss".into()],
        source: MetricsSource::Pushed,
        interval: Millis(1_000),
    });
    let Ok(Accepted::Applied(jobs)) = world.command(body).into_result() else {
        panic!("it is accepted")
    };
    world.settle();
    jobs[0]
}

/// Reports all values of the current attempt. Returns the stored minimum, maximum and latest value.
fn report_loss(world: &mut World, id: ReplicaId, values: &[&str]) -> [String; 3] {
    let mut reported: Vec<Metric> = Vec::new();
    for value in values {
        match reported.first_mut() {
            Some(loss) => loss.push(Timestamp(1), (*value).into()),
            None => reported.push(Metric::new("loss".into(), Timestamp(1), (*value).into())),
        }
    }
    let replica = world.state.replica(id).expect("it is placed").clone();
    world.report(replica.node, id, replica.fence, Reported::Metrics(reported));

    let uid = &world.state.job(id.job).expect("it is there").uid;
    let loss = world.state.tables().metrics.get(uid).expect("it has reported")[0].clone();
    [loss.min.unwrap().value, loss.max.unwrap().value, loss.latest.value]
}

fn restart(world: &mut World, id: ReplicaId) {
    let fence = world.state.replica(id).expect("it is placed").fence;
    world.end(id, ExitStatus::Signal(9));
    world.settle();
    world.advance(Millis::from_secs(10));
    world.settle();
    assert_ne!(world.state.replica(id).expect("it is placed").fence, fence);
}

#[test]
fn the_extremes_of_metrics_cover_all_attempts() {
    let mut world = World::with_nodes(&[2, 2]);
    let id = ReplicaId { job: submit_measured(&mut world), rank: Rank(0) };
    let uid = world.state.job(id.job).expect("it is there").uid.clone();
    assert_eq!(report_loss(&mut world, id, &["9", "2", "3"]), ["2", "9", "3"]);
    assert!(!world.state.has_earlier_metrics(&uid));

    restart(&mut world, id);
    assert!(world.state.has_earlier_metrics(&uid));
    assert_eq!(report_loss(&mut world, id, &[]), ["2", "9", "3"]);
    assert_eq!(report_loss(&mut world, id, &["nan"]), ["2", "9", "nan"]);
    assert_eq!(report_loss(&mut world, id, &["1"]), ["1", "9", "1"]);
    // The shim withdraws values when their file is written anew.
    assert_eq!(report_loss(&mut world, id, &["10", "4"]), ["2", "10", "4"]);

    restart(&mut world, id);
    assert_eq!(report_loss(&mut world, id, &["5"]), ["2", "10", "5"]);

    world.delete("trial").expect("it may go");
    world.settle();
    assert_eq!(world.state.tables().metrics.len(), 0);
}

#[test]
fn curves_shrink_in_the_archive_and_go_with_their_job() {
    let mut series = Series::default();
    for step in 1..=100 {
        series.points.push(Point::new(step, step as f64));
    }
    let loss = ReportedCurve {
        source: Source::Step,
        numbered: series.clone(),
        stepped: Some((Axis::Step, series)),
    };
    let report = CurveReport { curves: [("loss".into(), loss)].into(), ..CurveReport::default() };

    let mut world = World::with_scheduler(&[2]);
    let job = world.submit("ddp", &Shape::ddp(0));
    world.settle();
    let id = ReplicaId { job, rank: Rank(0) };
    let replica = world.state.replica(id).expect("it is placed").clone();
    world.report(replica.node, id, replica.fence, Reported::Curves(report));
    let loss = |world: &World| world.state.curves(job).unwrap().get("loss").unwrap().clone();
    assert_eq!(loss(&world).points.len(), 100);

    world.end(id, ExitStatus::Code(0));
    world.settle();
    world.command(Body::ArchiveJobs(vec![job])).into_result().unwrap();
    assert!(loss(&world).points.len() <= 32);
    assert_eq!(loss(&world).max(), Some(Point::new(100, 100.0)));
    world.delete("ddp").expect("it may go");
    world.settle();
    assert_eq!(world.state.curves(job), None);
}

#[test]
fn the_outputs_of_a_step_are_stored_until_its_job_is_deleted() {
    let values = [("sum".to_owned(), "3".to_owned())].into();
    let outputs = StepOutputs { values, error: Some("too large".into()) };
    let mut world = World::with_nodes(&[2]);
    let mut body = world.create("step", &Shape::ddp(0));
    let Body::Apply(all) = &mut body else { panic!("it applies") };
    let Apply::Create(create) = &mut all[0] else { panic!("it creates") };
    create.gang.metrics = Some(StepOutputs::request([("sum".into(), "/out/sum".into())].into()));
    let Ok(Accepted::Applied(jobs)) = world.command(body).into_result() else {
        panic!("it is accepted")
    };
    let job = jobs[0];
    world.settle();
    let id = ReplicaId { job, rank: Rank(0) };
    let replica = world.state.replica(id).expect("it is placed").clone();
    world.report(replica.node, id, replica.fence, Reported::Outputs(outputs.clone()));
    assert_eq!(world.state.step_outputs(world.state.job(job).expect("it is there")), outputs);

    let stored =
        |world: &World| (world.state.tables().metrics.len(), world.state.tables().outputs.len());
    assert_eq!(stored(&world), (0, 1));
    world.end(id, ExitStatus::Code(0));
    world.delete("step").expect("it may go");
    world.settle();
    assert_eq!(stored(&world), (0, 0));
}
