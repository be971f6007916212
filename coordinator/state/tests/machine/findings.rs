//! Findings, from the reports in the leader's memory to the stored records and restarts.

use muster_diagnosis::reports::{Reports, Sender, decode_report};
use muster_model::annotations::{AUTO_RESUME, FAIL_ON, HANG_AFTER};
use muster_model::finding::FindingKind::{self, Deadlock, NotFinite, RankStopped, Stalled};
use muster_model::finding::FindingPhase::{self, Current, Past, Resolved};
use muster_model::notification::{NOTIFICATIONS, NotificationSpec, WEBHOOKS};
use muster_model::{
    ExitStatus, Finiteness, GangPhase, JobId, JobPhase, Millis, NodeId, ObjectKey, Rank, ReplicaId,
    TrainingReport, TrainingSettings, Uid,
};
use muster_state::{Body, PutObject, Reported};
use serde_json::{Value, json};

use crate::world::{Shape, World};

#[derive(Clone, Copy)]
enum Health {
    Fine,
    Stopped,
    Nan,
    Deadlocked,
    Idle,
    /// A rank that has made steps since it was `Fine`.
    Further,
}
use Health::{Deadlocked, Fine, Further, Idle, Nan, Stopped};

/// A leader with one running job, which names the webhooks `alarm` and `end`.
struct Leader {
    world: World,
    reports: Reports,
    job: JobId,
}

impl Leader {
    fn new(shape: &Shape) -> Self {
        Self::with(shape, None)
    }

    fn with(shape: &Shape, hang_after: Option<&str>) -> Self {
        Self::annotated(shape, hang_after.map(|time| (HANG_AFTER, time)))
    }

    fn annotated(shape: &Shape, annotation: Option<(&str, &str)>) -> Self {
        let mut world = World::with_scheduler(&[64]);
        for name in ["alarm", "end"] {
            let key = ObjectKey {
                resource: WEBHOOKS.into(),
                namespace: String::new(),
                name: name.into(),
            };
            let put = PutObject {
                key,
                based_on: None,
                uid: Uid(name.into()),
                json: json!({"spec": {"url": "http://localhost"}}).to_string(),
                held: false,
                quota: None,
                owner: None,
            };
            world.command(Body::PutObject(put)).into_result().unwrap();
        }

        let mut create = world.new_job("train", shape);
        let notify = "finding:alarm,end";
        create.manifest =
            json!({"metadata": {"annotations": {"muster.dev/notify": notify}}}).to_string();
        let annotations = &mut create.gang.roles[0].pod.annotations;
        annotations.extend(annotation.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let job = world.submit_job(create).unwrap();
        world.settle();
        Self { world, reports: Reports::default(), job }
    }

    fn id(&self, rank: u32) -> ReplicaId {
        ReplicaId { job: self.job, rank: Rank(rank) }
    }

    fn health(&self, rank: u32, health: Health) -> Value {
        let spec = &self.world.state.job(self.job).unwrap().gang;
        let mut signals = match spec.parallelism {
            Some(_) => json!({"membership": "alone", "steps": 9}),
            None => json!({"rank": rank, "membership": {"group": spec.size()}, "steps": 9}),
        };
        let mut state = json!("running");
        match health {
            Fine => {}
            Idle => signals["since_step"] = 600_000.into(),
            Stopped => state = json!({"stopped": 30_000}),
            Further => signals["steps"] = 10.into(),
            Deadlocked => {
                let operation = if rank == 0 { "barrier" } else { "all_reduce" };
                let call = json!({"sequence": 7, "operation": operation, "is_on_device": true});
                signals["still_for"] = 30_000.into();
                signals["groups"] = json!([{"name": "0", "begun": 7, "unfinished": call}]);
            }
            Nan => signals["not_finite"] = json!({"finite_at": 1, "found_at": 2}),
        }
        let idle_for = if matches!(health, Idle) { 60_000 } else { 0 };
        json!({"processes": [{"signals": signals, "state": state, "idle_for": idle_for}]})
    }

    fn sender(&self, rank: u32) -> Sender {
        let id = self.id(rank);
        let replica = self.world.state.replica(id).unwrap();
        Sender { node: replica.node, id, fence: replica.fence }
    }

    fn report(&mut self, rank: u32, health: Health) {
        self.send(rank, &self.health(rank, health));
    }

    fn send(&mut self, rank: u32, health: &Value) {
        let health = decode_report(health.to_string().as_bytes()).unwrap();
        let sender = self.sender(rank);
        if let Some(body) = self.reports.add(&self.world.state, sender, health, self.world.now) {
            self.world.command(body).into_result().unwrap();
        }
    }

    /// Lets 3 s pass and the first ranks report. Returns how many commands the leader submits.
    fn round(&mut self, ranks: &[Health]) -> usize {
        self.world.advance(Millis(3000));
        for (health, rank) in ranks.iter().zip(0..) {
            self.report(rank, *health);
        }
        let connected = self.world.agents.iter().filter(|(_, agent)| agent.connected);
        let connected = connected.map(|(node, _)| *node).collect();
        let commands = self.reports.round(&self.world.state, &connected, self.world.now);
        commands.into_iter().map(|body| self.world.command(body).into_result().unwrap()).count()
    }

    fn rounds(&mut self, count: usize, ranks: &[Health]) -> usize {
        (0..count).map(|_| self.round(ranks)).sum()
    }

    /// Returns whether a judgement has preceded the exit.
    fn succeed(&mut self, rank: u32, health: Health) -> bool {
        self.report(rank, health);
        let id = self.id(rank);
        let sender = self.sender(rank);
        let command = self.reports.before_exit(&self.world.state, sender, self.world.now);
        let reply = command.map(|body| self.world.command(body));
        self.world.end(id, ExitStatus::Code(0));
        reply.is_some()
    }

    fn findings(&self) -> Vec<(FindingKind, FindingPhase)> {
        self.world.state.findings(self.job).map(|it| (it.finding.kind, it.phase)).collect()
    }

    fn events(&self, reason: &str) -> u32 {
        let events = self.world.state.events_of(self.job).filter(|it| it.reason.0 == reason);
        events.map(|event| event.count).sum()
    }

    fn notifications(&self) -> Vec<(String, Option<FindingKind>)> {
        let objects = self.world.state.objects_of(NOTIFICATIONS);
        let specs = objects.map(|(key, object)| object.spec::<NotificationSpec>(key).unwrap());
        let mut calls: Vec<_> = specs.map(|spec| (spec.webhook, spec.body.finding)).collect();
        calls.sort();
        calls
    }
}

#[test]
fn only_the_beginning_and_the_end_of_a_finding_are_committed() {
    let mut leader = Leader::new(&Shape::ddp(1));
    assert_eq!(leader.rounds(30, &[Fine, Fine]), 0);

    assert_eq!(leader.rounds(30, &[Fine, Stopped]), 1);
    assert_eq!(leader.findings(), [(RankStopped, Current)]);
    assert_eq!(leader.world.phase(leader.job), Some(JobPhase::Running));

    assert_eq!(leader.rounds(30, &[Fine, Fine]), 1);
    assert_eq!(leader.findings(), [(RankStopped, Resolved)]);
    assert_eq!([leader.events("RankStopped"), leader.events("FindingResolved")], [1, 1]);
    assert_eq!(leader.notifications(), [("alarm".to_owned(), Some(RankStopped))]);
}

#[test]
fn a_finding_that_comes_and_goes_changes_ever_less_often() {
    let mut leader = Leader::new(&Shape::ddp(1));
    for _ in 0..70 {
        for ranks in [[Fine, Stopped], [Stopped, Fine], [Fine, Fine]] {
            leader.round(&ranks);
        }
    }
    assert!((2..=8).contains(&leader.findings().len()), "{:?}", leader.findings());
}

#[test]
fn missing_reports_neither_begin_nor_end_a_finding() {
    let mut leader = Leader::new(&Shape::ddp(1));
    leader.rounds(5, &[Fine, Nan]);
    leader.rounds(5, &[Fine]);
    assert_eq!(leader.rounds(10, &[Stopped]), 0, "the report of rank 1 is stale");

    leader.reports = Reports::default();
    for agent in leader.world.agents.values_mut() {
        agent.connected = false;
    }
    assert_eq!(leader.rounds(10, &[Stopped]), 0, "a new leader has not heard of rank 1");
    assert_eq!(leader.findings(), [(NotFinite, Current)]);
}

#[test]
fn a_replica_without_a_training_hides_no_finding() {
    let mut leader = Leader::new(&Shape::ddp(1));
    leader.rounds(5, &[Stopped]);
    assert_eq!(leader.findings(), [(RankStopped, Current)]);
}

#[test]
fn reports_of_other_nodes_and_generations_are_dropped() {
    let mut leader = Leader::new(&Shape::ddp(0));
    let id = leader.id(0);
    let old = leader.world.state.replica(id).unwrap().clone();
    leader.round(&[Nan]);
    leader.world.end(id, ExitStatus::Signal(9));
    leader.world.advance(Millis(60_000));
    leader.world.settle();
    assert_eq!(leader.findings(), [(NotFinite, Past)]);

    let fence = leader.world.state.replica(id).unwrap().fence;
    for (node, fence) in [(old.node, old.fence), (NodeId(99), fence)] {
        let health = decode_report(leader.health(0, Nan).to_string().as_bytes()).unwrap();
        leader.reports.add(
            &leader.world.state,
            Sender { node, id, fence },
            health,
            leader.world.now,
        );
    }
    assert_eq!(leader.round(&[]), 0);
    assert_eq!(leader.reports.of_job(leader.job).count(), 0);
}

#[test]
fn a_short_run_keeps_its_wrong_result_and_not_its_hang() {
    let mut leader = Leader::new(&Shape::ddp(3));
    leader.round(&[Fine, Fine, Fine, Stopped]);
    let judged = [(1, Fine), (2, Nan), (3, Nan), (0, Fine)];
    let judged = judged.map(|(rank, health)| leader.succeed(rank, health));
    assert_eq!(judged, [false, false, false, true]);

    assert_eq!(leader.world.phase(leader.job), Some(JobPhase::Succeeded));
    leader.round(&[]);
    assert_eq!(leader.findings(), [(RankStopped, Past), (NotFinite, Current)]);
    assert_eq!(leader.reports.of_job(leader.job).count(), 0);
    assert_eq!(leader.notifications()[2], ("end".to_owned(), None));
}

#[test]
fn hang_after_restarts_a_gang_and_blames_the_stuck_rank() {
    let mut leader = Leader::with(&Shape::ddp(1), Some("30s"));
    leader.round(&[Fine, Stopped]);
    let gang = leader.world.state.gang(leader.job).unwrap();
    assert_eq!(gang.failure.as_ref().unwrap().rank, Rank(1));
    assert_eq!(gang.stop_grace, Some(Millis(1000)));

    leader.world.settle();
    assert_eq!(leader.world.state.status(leader.job).unwrap().restarts, 1);
    assert_eq!(leader.findings(), [(RankStopped, Past)]);
}

/// Lets a gang train, deadlock for NCCL's ten minutes, and abort a minute after its collectives.
fn abort_after_deadlock(leader: &mut Leader, training: Millis) {
    leader.world.advance(training);
    leader.rounds(200, &[Deadlocked, Deadlocked]);
    leader.rounds(20, &[Fine, Fine]);
    // By then the ranks may have been idle for long enough to look stalled.
    leader.rounds(2, &[Idle, Idle]);
    let findings = leader.findings();
    assert!(findings.ends_with(&[(Deadlock, Current), (Stalled, Current)]), "{findings:?}");
    leader.world.end(leader.id(0), ExitStatus::Signal(6));
    leader.world.settle();
    leader.world.advance(leader.world.policy.restarts.backoff_cap);
    leader.world.settle();
}

#[test]
fn a_deadlock_that_repeats_ends_its_job_unless_it_follows_ten_minutes_of_training() {
    let mut leader = Leader::new(&Shape::ddp(1));
    for _ in 0..4 {
        abort_after_deadlock(&mut leader, Millis::from_secs(60));
    }
    let status = leader.world.state.status(leader.job).unwrap();
    assert_eq!((status.phase, status.restarts), (JobPhase::Failed, 3));
    let last_event = leader.world.state.events_of(leader.job).last().unwrap();
    let cause = "the ranks are deadlocked (finding Deadlock), and then ";
    assert!(last_event.message.contains(cause), "{last_event:?}");

    let mut leader = Leader::new(&Shape::ddp(1));
    for _ in 0..5 {
        abort_after_deadlock(&mut leader, Millis::from_secs(600));
    }
    assert_eq!(leader.world.state.status(leader.job).unwrap().restarts, 5);
    assert_eq!(leader.world.gang_phase(leader.job), GangPhase::Running);
}

#[test]
fn a_deadlock_is_resolved_by_a_step_or_by_two_minutes_without_its_evidence() {
    for (after, rounds) in [(Further, 1), (Fine, 41)] {
        let mut leader = Leader::new(&Shape::ddp(1));
        leader.rounds(3, &[Deadlocked, Deadlocked]);
        leader.rounds(rounds - 1, &[after, after]);
        assert_eq!(leader.findings(), [(Deadlock, Current)]);
        leader.round(&[after, after]);
        assert_eq!(leader.findings(), [(Deadlock, Resolved)]);
    }
}

#[test]
fn a_script_with_its_own_hang_after_decides_itself() {
    let mut leader = Leader::with(&Shape::ddp(0), Some("30s"));
    let id = leader.id(0);
    let replica = leader.world.state.replica(id).unwrap().clone();
    let settings = TrainingSettings { hang_after: Some(Millis::DAY), ..Default::default() };
    let report = TrainingReport { settings, ..Default::default() };
    leader.world.report(replica.node, id, replica.fence, Reported::Training(Box::new(report)));

    leader.rounds(5, &[Stopped]);
    assert_eq!(leader.findings(), [(RankStopped, Current)]);
    assert_eq!(leader.world.gang_phase(leader.job), GangPhase::Running);
}

#[test]
fn each_index_of_an_array_is_judged_and_restarted_alone() {
    let mut leader = Leader::with(&Shape::array(3, 3), Some("30s"));
    leader.round(&[Nan, Stopped, Nan]);
    leader.world.settle();

    let indexes = leader.world.state.findings(leader.job).map(|it| it.index.unwrap());
    assert!(indexes.eq([0, 1, 2]));
    assert_eq!(
        leader.findings(),
        [(NotFinite, Current), (RankStopped, Past), (NotFinite, Current)]
    );
    assert_eq!(leader.world.state.status(leader.job).unwrap().restarts, 1);
    let replicas = leader.world.state.replicas_of(leader.job);
    assert!(replicas.map(|(_, replica)| replica.fence.generation.0).eq([1, 2, 1]));
    assert_eq!(leader.notifications().len(), 2, "one for each kind");
}

#[test]
fn the_findings_of_a_large_array_are_limited() {
    let mut leader = Leader::new(&Shape::array(40, 40));
    leader.round(&[Nan; 40]);
    let stored = leader.findings().len();
    assert!((1..40).contains(&stored));
    leader.round(&[Nan; 40]);
    assert_eq!(leader.events("NotFinite") as usize, stored);
}

#[test]
fn hang_after_warns_once_where_it_cannot_work() {
    for (ranks, warnings) in [(&[][..], 1), (&[Fine], 0)] {
        let mut leader = Leader::with(&Shape::ddp(0), Some("30s"));
        leader.rounds(60, ranks);
        assert_eq!(leader.events("NotObserved"), warnings);
    }
}

#[test]
fn auto_resume_warns_once_unless_a_process_has_joined() {
    for (joins, health) in [(false, Some(Fine)), (false, None), (true, Some(Fine))] {
        let mut leader = Leader::annotated(&Shape::ddp(1), Some((AUTO_RESUME, "true")));
        if joins {
            let Sender { node, id, fence } = leader.sender(1);
            leader.world.report(node, id, fence, Reported::Training(Box::default()));
        }
        leader.rounds(2, health.as_slice());
        assert_eq!(leader.events("NotAutoResumed"), u32::from(!joins && health.is_some()));
        leader.world.end(leader.id(1), ExitStatus::Code(0));
        leader.world.end(leader.id(0), ExitStatus::Code(0));
        assert_eq!(leader.events("NotAutoResumed"), u32::from(!joins));
    }
}

#[test]
fn only_a_start_before_the_last_step_of_an_unfinished_training_loses_steps() {
    let mut leader = Leader::new(&Shape::ddp(1));
    for (first, last, has_ended, count) in
        [(0, 70, false, 0), (50, 80, false, 1), (80, 90, true, 1), (0, 9, false, 1)]
    {
        let steps = json!({"first": first, "last": last, "has_ended": has_ended});
        for _ in 0..2 {
            leader.send(0, &json!({"processes": [{"signals": {"framework_steps": steps}}]}));
        }
        assert_eq!(leader.events("StepsLost"), count);
        crate::own_checkpoints::suspend_and_resume(&mut leader.world);
        leader.world.settle();
    }
}

#[test]
fn weights_that_are_not_finite_are_told_from_a_loss_that_is_not() {
    let mut leader = Leader::new(&Shape::ddp(0));
    let mut only_loss = leader.health(0, Fine);
    only_loss["not_finite_loss"] = json!({"curve": "eval_loss", "points": 3});
    let with_weights = leader.health(0, Nan);
    for (health, expected) in [(&only_loss, false), (&with_weights, true), (&only_loss, false)] {
        leader.send(0, health);
        leader.round(&[]);
        assert_eq!(leader.findings(), [(NotFinite, Current)]);
        assert_eq!(leader.world.state.has_not_finite_weights(leader.job), expected);
    }

    assert!(leader.succeed(0, Nan));
    assert!(leader.world.state.has_not_finite_weights(leader.job));
}

#[test]
fn fail_on_ends_a_job_only_at_the_findings_that_it_names() {
    let start = || Leader::annotated(&Shape::ddp(1), Some((FAIL_ON, "NotFinite")));
    let mut leader = start();
    leader.round(&[Fine, Stopped]);
    assert_eq!(leader.world.phase(leader.job), Some(JobPhase::Running));
    leader.round(&[Fine, Nan]);
    leader.world.settle();
    let status = leader.world.state.status(leader.job).unwrap();
    assert_eq!((status.phase, status.restarts), (JobPhase::Failed, 0));

    let mut leader = start();
    leader.succeed(0, Nan);
    assert_eq!(leader.world.phase(leader.job), Some(JobPhase::Failed), "found only at the end");
}

#[test]
fn not_finite_pins_the_last_finite_checkpoint_and_names_it() {
    let mut leader = Leader::with(&Shape::ddp(0), None);
    crate::checkpoints::save_weights(&mut leader.world, leader.job, 5, &[Finiteness::Finite]);
    leader.round(&[Nan]);

    let state = &leader.world.state;
    let pins = state.tables().trainings.get(&leader.job).unwrap().pinned();
    assert_eq!((pins[0].name.as_str(), pins[0].checkpoint.id.step.0), ("last-finite", 5));
    let advice = state.findings(leader.job).next().unwrap().finding.advice;
    assert!(advice.contains("checkpoint of step 5") && advice.ends_with("FILE`."), "{advice}");
}

#[test]
fn a_resume_that_differs_is_a_finding_and_ends_no_job() {
    let mut leader = Leader::new(&Shape::ddp(0));
    let signals = json!({"resume_difference": {"step": 38, "subject": "its batch"}});
    leader.send(0, &json!({"processes": [{"signals": signals}]}));
    assert_eq!(leader.round(&[]), 1);
    assert_eq!(leader.findings(), [(FindingKind::ResumeDiffers, Current)]);
    assert_eq!(leader.world.phase(leader.job), Some(JobPhase::Running));
}
