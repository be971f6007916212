//! Measures what the reports of 4,096 ranks cost the leader: the processor time for decoding and
//! judging them, and the writes to Raft. The clock is simulated, and there is no network.

use muster_benches::{cpu_time, describe_machine, is_measurement};
use muster_coordinator_core::Planner;
use muster_diagnosis::reports::{Reports, Sender, decode_report};
use muster_kinds::{Admission, AdmitContext, Resource, Runtimes};
use muster_model::{JobId, MemberId, Millis, Namespace, NodeName, Resources, Timestamp, Uid};
use muster_state::{
    AnnounceMember, Apply, Body, Command, CreateJob, Index, Policy, RegisterNode, ReplicaReport,
    ReportReplicas, Reported, State, decide,
};
use serde_json::json;

const RANKS_PER_NODE: u32 = 8;
const REPORT_SECONDS: u64 = 3;

#[derive(Default)]
struct Leader {
    state: State,
    reports: Reports,
    now: Timestamp,
    writes: u64,
}

impl Leader {
    fn commit(&mut self, body: Body) {
        let command = Command { request: None, at: self.now, body };
        let decision = decide(&self.state, &Policy::default(), &command);
        decision.reply.into_result().expect("the command is valid");
        self.writes += u64::from(!decision.changes.is_empty());
        self.state.apply(Index(self.state.applied().0 + 1), &decision.changes);
    }

    /// Starts a gang with one replica for each rank, which needs the most reports.
    fn start(&mut self, ranks: u32) -> JobId {
        let version = env!("CARGO_PKG_VERSION");
        let member =
            AnnounceMember { id: MemberId(1), address: "a:1".into(), version: version.into() };
        self.commit(Body::AnnounceMember(member));
        for node in 0..ranks / RANKS_PER_NODE {
            self.commit(Body::RegisterNode(RegisterNode {
                labels: [].into(),
                version: version.into(),
                agent: node.to_string(),
                ..RegisterNode::new(
                    NodeName::new(format!("gpu{node}")).expect("a name"),
                    "127.0.0.1".into(),
                    Resources::new().with("cpu", u64::from(RANKS_PER_NODE) * 1000),
                )
            }));
        }

        self.commit(Body::Apply(vec![Apply::Create(Box::new(job(ranks)))]));
        let nodes = self.state.tables().nodes.iter().map(|(id, _)| *id).collect();
        for action in Planner::default().plan(&self.state, &nodes, self.now).actions {
            self.commit(Body::Schedule(Box::new(action)));
        }
        let job = JobId::default();
        let ready = Reported::Ready { store_port: Some(1), free_port: Some(2) };
        for change in [ready, Reported::Running] {
            for (id, replica) in self.state.clone().replicas_of(job) {
                let reports =
                    vec![ReplicaReport { id, fence: replica.fence, change: change.clone() }];
                self.commit(Body::ReportReplicas(ReportReplicas { node: replica.node, reports }));
            }
        }
        job
    }

    /// Prints the cost of a period in which each rank repeats one report.
    fn measure(&mut self, title: &str, job: JobId, reports: &[Vec<u8>]) {
        let seconds = if is_measurement() { 60 } else { 6 };
        let nodes = self.state.tables().nodes.iter().map(|(id, _)| *id).collect();
        self.writes = 0;
        let before = cpu_time(std::process::id());
        for second in 0..seconds {
            self.now = self.now.plus(Millis(1000));
            for ((id, replica), json) in self.state.replicas_of(job).zip(reports) {
                if u64::from(id.rank.0) % REPORT_SECONDS == second % REPORT_SECONDS {
                    let health = decode_report(json).expect("a report");
                    let sender = Sender { node: replica.node, id, fence: replica.fence };
                    self.reports.add(&self.state, sender, health, self.now);
                }
            }
            for body in self.reports.round(&self.state, &nodes, self.now) {
                self.commit(body);
            }
        }

        let percent = 100.0 * (cpu_time(std::process::id()) - before) / seconds as f64;
        let findings: Vec<_> = self.state.findings(job).map(|it| it.finding.kind).collect();
        println!(
            "{title}: {percent:.1} % of a core, {} writes, findings {findings:?}",
            self.writes
        );
    }
}

fn job(ranks: u32) -> CreateJob {
    let manifest = muster_tests::Job::shell("train", ranks - 1, "true").each_template(|template| {
        template["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": 1}});
    });
    let manifest = manifest.manifest();
    let context = AdmitContext {
        namespace: Namespace::default_namespace(),
        name_suffix: String::new(),
        runtimes: Runtimes::shipped(),
        serving_runtimes: Default::default(),
        pod_groups: [].into(),
        pod_defaults: Vec::new(),
        services: [].into(),
    };
    let admission = Resource::of_manifest(&manifest).expect("a job").admit(&manifest, &context);
    let Ok(Admission::Job(admitted)) = admission else { panic!("the job is refused") };
    CreateJob::new(admitted.key, Uid("train".into()), manifest.to_string(), admitted.gang)
}

/// Returns the report of a rank of DDP that trains, or has waited in a collective for 20 s.
fn report(rank: u32, ranks: u32, waits_in: Option<&str>) -> Vec<u8> {
    let sample = |step: u32| {
        let checksum = (rank << 16) + step;
        json!({
            "step": step, "collectives": 3 * step, "weights": 123_456_789_012_u64,
            "input": checksum, "gradient": checksum,
        })
    };
    let mut signals = json!({
        "rank": rank, "membership": {"group": ranks}, "steps": 10_000, "since_step": 100,
        "longest_gap": 900, "place": {"line": "train.py:71", "call": "backward"},
        "waiting": {"waited": 3000, "steps": 200, "period": 60_000},
        "samples": (1..=8).map(sample).collect::<Vec<_>>(),
        "replica_group": {"first": 0, "size": ranks},
    });
    if let Some(operation) = waits_in {
        let collective = json!({"sequence": 9, "operation": operation, "is_on_device": true});
        signals["groups"] = json!([{"name": "0", "begun": 9, "unfinished": collective}]);
        signals["still_for"] = 20_000.into();
    }
    json!({"processes": [{"signals": signals}]}).to_string().into_bytes()
}

fn main() {
    let ranks = if is_measurement() { 4096 } else { 16 };
    println!("{}; {ranks} ranks", describe_machine());
    let mut leader = Leader::default();
    let job = leader.start(ranks);

    let reports: Vec<_> = (0..ranks).map(|rank| report(rank, ranks, None)).collect();
    leader.measure("healthy", job, &reports);
    assert_eq!(leader.writes, 0);

    let operation = |rank| Some(if rank == 0 { "barrier" } else { "all_reduce" });
    let reports: Vec<_> = (0..ranks).map(|rank| report(rank, ranks, operation(rank))).collect();
    leader.measure("deadlocked", job, &reports);
    assert!(leader.writes > 0);
}
