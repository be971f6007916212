//! Archiving, and deletion by the RetentionPolicy.

use muster_controllers::{Answer, JobsWithCopies, Manager, Runs, held_jobs};
use muster_kinds::pipelines::{RESULTS, RUNS};
use muster_kinds::retention::Retention;
use muster_model::annotations::FOLDER;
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
fn a_job_that_ran_in_a_copy_of_its_folder_expires_only_by_the_period_for_outputs() {
    let (mut member, mut node, mut template) = with_finished_run();
    let annotations = &mut template.gang.roles[0].pod.annotations;
    annotations.insert(FOLDER.into(), format!("sha256:{}", "0".repeat(64)));
    submit(&mut member, &template, "sent", None);
    node.finish(&mut member, echo);
    let job = member.state.job_by_uid(&Uid("sent".into())).unwrap();

    member.apply(&Retention::key(), &json!({"jobs": "30d"}));
    wait_days(&mut member, 100);
    let now = member.state.meta().now;
    let in_a_month = now.plus(Millis(31 * DAY));
    assert_eq!(JobsWithCopies::default().expired(&member.state, in_a_month), [job]);

    member.apply(&Retention::key(), &json!({"jobs": "30d", "outputs": "110d"}));
    wait_days(&mut member, 9);
    assert!(member.state.job(job).is_some());
    wait_days(&mut member, 2);
    assert!(member.state.job(job).is_none());
}

#[test]
fn only_its_nodes_let_a_job_expire_that_no_inventory_has_seen_yet() {
    let (mut member, mut node, template) = with_finished_run();
    submit(&mut member, &template, "recent", None);
    node.finish(&mut member, echo);
    let job = member.state.job_by_uid(&Uid("recent".into())).unwrap();

    member.clock_offset += 10_000;
    member.apply(&Retention::key(), &json!({"jobs": "1s"}));
    member.settle();
    assert_eq!(JobsWithCopies::default().expired(&member.state, member.state.meta().now), [job]);

    wait_days(&mut member, 1);
    assert!(member.state.job(job).is_none());
}

#[test]
fn a_job_waits_for_an_inventory_of_its_unreachable_node() {
    let (mut member, mut node, template) = with_finished_run();
    submit(&mut member, &template, "unseen", None);
    node.finish(&mut member, echo);
    let job = member.state.job_by_uid(&Uid("unseen".into())).unwrap();
    node.lose(&mut member);

    member.apply(&Retention::key(), &json!({"jobs": "1h"}));
    wait_days(&mut member, 10);
    assert!(member.state.job(job).is_some());
    let held = |member: &Member| {
        let now = member.state.meta().now.plus(Millis(10 * DAY));
        Vec::from_iter(held_jobs(&member.state, now).into_values())
    };
    assert_eq!(held(&member), [[job]]);

    Node::register(&mut member);
    member.clock_offset += 60_000;
    member.settle();
    let now = member.state.meta().now;
    assert_eq!(Vec::from_iter(held_jobs(&member.state, now).into_values()), [[job]]);
    assert!(held(&member).is_empty());
    assert!(member.state.job(job).is_some(), "the node may not have sent an inventory yet");

    wait_days(&mut member, 1);
    assert!(member.state.job(job).is_none());
}

#[test]
fn only_a_restarted_manifest_waits_for_a_lost_node_that_is_not_its_last() {
    let (mut member, mut first, template) = with_finished_run();
    let exists = |member: &Member, name: &str| member.state.job_by_uid(&Uid(name.into())).is_some();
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
    assert!(exists(&member, "restarted"));
    assert!(!exists(&member, "later"));

    // A new leader has not seen the job wait.
    member.manager = Manager::new(Vec::new());
    member.apply(&Retention::key(), &json!({}));
    member.settle();
    wait_days(&mut member, 1);
    Node::register(&mut member);
    member.apply(&Retention::key(), &json!({"jobs": "1h"}));
    member.clock_offset += 60_000;
    member.settle();
    assert!(exists(&member, "restarted"), "the node may not have sent an inventory yet");

    wait_days(&mut member, 1);
    assert!(!exists(&member, "restarted"));
}

#[test]
fn a_job_waits_for_an_inventory_after_muster_has_been_stopped() {
    let (mut member, mut node, template) = with_finished_run();
    member.apply(&Retention::key(), &json!({"jobs": "1h"}));
    submit(&mut member, &template, "last", None);
    node.finish(&mut member, echo);
    let job = member.state.job_by_uid(&Uid("last".into())).unwrap();

    member.manager = Manager::new(Vec::new());
    member.clock_offset += DAY;
    member.apply(&Retention::key(), &json!({"jobs": "2h"}));
    member.settle();
    assert!(member.state.job(job).is_some());

    wait_days(&mut member, 1);
    assert!(member.state.job(job).is_none());
}
