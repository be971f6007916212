//! Archiving, and deletion by the RetentionPolicy.

use muster_controllers::{Answer, Runs, held_jobs};
use muster_kinds::pipelines::{RESULTS, RUNS};
use muster_kinds::retention::Retention;
use muster_model::{JobName, JobPhase, Millis, Uid};
use muster_state::{Apply, Body, CordonNode, CreateJob, EvictGang, Job};
use serde_json::json;

use crate::member::{Member, key};
use crate::node::{Node, Played};
use crate::runs::{echo, two_steps};

const DAY: u64 = 86_400_000;

/// Returns a cluster in which the run `a` has succeeded, and the job of its first step.
fn with_finished_run() -> (Member, Node, Job) {
    let mut member = Member::new(vec![Box::new(Runs::new("/artifacts".into()))]);
    let mut node = Node::register(&mut member);
    member.apply(&key(RUNS, "default", "a"), &two_steps());
    node.finish(&mut member, echo);
    let step = member.state.tables().jobs.iter().next().unwrap().1.clone();
    (member, node, step)
}

/// Submits a job without an owner that is otherwise like `template`.
fn submit(member: &mut Member, template: &Job, name: &str, ttl: Option<Millis>) {
    let mut create =
        CreateJob::new(template.key.clone(), Uid(name.into()), "{}".into(), template.gang.clone());
    create.key.name = JobName::new(name).unwrap();
    create.gang.run_policy.ttl_after_finished = ttl;
    member.command(Body::Apply(vec![Apply::Create(Box::new(create))])).into_result().unwrap();
}

fn wait_days(member: &mut Member, days: u64) {
    member.clock_offset += days * DAY;
    member.settle();
}

#[test]
fn nothing_expires_without_a_policy_and_each_period_applies_to_its_own_kind() {
    let (mut member, mut node, step) = with_finished_run();
    submit(&mut member, &step, "ended", None);
    submit(&mut member, &step, "own-ttl", Some(Millis(1000 * DAY)));
    submit(&mut member, &step, "also-ended", None);
    node.finish(&mut member, echo);
    submit(&mut member, &step, "waiting", None);
    let counts = |member: &Member| {
        let objects = |resource| member.state.objects_of(resource).count();
        (member.state.job_count(), objects(RUNS), objects(RESULTS))
    };
    wait_days(&mut member, 100);
    assert_eq!(counts(&member), (6, 1, 2));

    member
        .apply(&Retention::key(), &json!({"jobs": "30d", "cachedResults": "110d", "runs": "120d"}));
    member.settle();
    assert_eq!(counts(&member), (4, 1, 2), "the steps stay with their run");
    wait_days(&mut member, 11);
    assert_eq!(counts(&member), (4, 1, 0));
    wait_days(&mut member, 10);
    let names: Vec<_> = member.state.tables().jobs.iter().map(|(_, job)| &job.uid.0).collect();
    assert_eq!(names, ["own-ttl", "waiting"]);
}

#[test]
#[ignore = "long: creates over a thousand jobs"]
fn the_oldest_jobs_are_archived_and_still_belong_to_their_run() {
    let (mut member, mut node, step) = with_finished_run();
    for number in 0..1_150 {
        submit(&mut member, &step, &format!("job-{number}"), None);
    }
    node.finish(&mut member, echo);
    wait_days(&mut member, 1);
    assert_eq!((member.state.tables().archive.len(), member.state.job_count()), (100, 1_152));
    assert!(member.state.is_archived(step.id));

    // A new run finds the archived steps in the cache.
    member.reply = Answer::FilesExist(true);
    let ran = node.ran.len();
    member.apply(&key(RUNS, "default", "b"), &two_steps());
    node.finish(&mut member, echo);
    assert_eq!(node.ran.len(), ran);

    member.delete(&key(RUNS, "default", "a"));
    member.settle();
    assert_eq!((member.state.tables().archive.len(), member.state.job_count()), (98, 1_150));
}

#[test]
#[ignore = "long: creates over a thousand jobs"]
fn the_period_for_outputs_finds_an_expired_job_among_archived_ones() {
    let (mut member, mut node, template) = with_finished_run();
    member.has_last_copies = true;
    submit(&mut member, &template, "brief", Some(Millis(DAY)));
    node.finish(&mut member, echo);
    wait_days(&mut member, 30);
    member.command(Body::Tick);
    for number in 0..1_150 {
        submit(&mut member, &template, &format!("job-{number}"), None);
    }
    node.finish(&mut member, echo);
    wait_days(&mut member, 1);
    assert_eq!((member.state.tables().archive.len(), member.state.job_count()), (100, 1_153));

    member.apply(&Retention::key(), &json!({"outputs": "20d"}));
    wait_days(&mut member, 1);
    assert_eq!(member.state.job_by_uid(&Uid("brief".into())), None);
    assert_eq!(member.state.job_count(), 1_152);
}

#[test]
fn what_holds_last_copies_expires_only_by_the_period_for_outputs() {
    let (mut member, mut node, template) = with_finished_run();
    member.has_last_copies = true;
    submit(&mut member, &template, "plain", None);
    submit(&mut member, &template, "brief", Some(Millis(DAY)));
    node.finish(&mut member, echo);
    let counts =
        |member: &Member| (member.state.job_count(), member.state.objects_of(RUNS).count());

    member.apply(&Retention::key(), &json!({"jobs": "30d", "runs": "30d"}));
    wait_days(&mut member, 100);
    member.command(Body::Tick);
    assert_eq!((counts(&member), member.state.earlier_run_count()), ((4, 1), 1));

    member.apply(&Retention::key(), &json!({"jobs": "30d", "runs": "30d", "outputs": "110d"}));
    wait_days(&mut member, 9);
    assert_eq!(counts(&member), (4, 1));
    wait_days(&mut member, 2);
    assert_eq!(counts(&member), (0, 0));
}

#[test]
fn only_a_restarted_manifest_waits_for_a_lost_node_that_is_not_its_last() {
    let (mut member, mut first, template) = with_finished_run();
    member.has_last_copies = true;
    submit(&mut member, &template, "restarted", None);
    let job = member.state.job_by_uid(&Uid("restarted".into())).unwrap();
    while member.state.status(job).unwrap().phase != JobPhase::Running {
        assert!(first.advance(&mut member, |_| Played::default()));
    }
    let cordon = CordonNode { name: "n".into(), cordon: true };
    member.command(Body::CordonNode(cordon)).into_result().unwrap();
    let evict = EvictGang { job, node: "n".into(), grace: None, force: true };
    member.command(Body::EvictGang(evict)).into_result().unwrap();
    first.advance(&mut member, echo);
    submit(&mut member, &template, "later", None);
    first.lose(&mut member);
    let mut second = Node::register_as(&mut member, "second");
    wait_days(&mut member, 1);
    second.finish(&mut member, echo);
    assert_eq!(second.ran, ["restarted", "later"]);

    member.apply(&Retention::key(), &json!({"jobs": "1h"}));
    wait_days(&mut member, 10);
    let held =
        |member: &Member| Vec::from_iter(held_jobs(&member.state, member.now()).into_values());
    assert_eq!(held(&member), [[job]]);

    Node::register(&mut member);
    assert!(held(&member).is_empty());
    assert_eq!(member.state.possible_holders(member.state.job(job).unwrap()).len(), 2);
}
