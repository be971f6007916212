//! Notebooks, with a clock that the tests advance.

use muster_controllers::{Activity, Answer, Notebooks};
use muster_kinds::notebooks::{DEFAULT_IMAGE, NOTEBOOKS, STOPPED_ANNOTATION, is_stopped};
use muster_model::{ObjectKey, Uid};
use muster_state::{
    Body, DataCommand, DataRecord, DataRole, DataUpdate, Place, PutObject, ReplicaReport,
    ReportReplicas, Reported,
};
use serde_json::{Value, json};

use crate::member::{Member, key};
use crate::node::{Node, Played};

const MINUTE_MILLIS: u64 = 60_000;

struct Cluster {
    member: Member,
    node: Node,
    notebook: ObjectKey,
}

impl Cluster {
    fn with_notebook() -> Self {
        let mut member = Member::new(vec![Box::new(Notebooks::default())]);
        let node = Node::register(&mut member);
        let mut cluster = Self { member, node, notebook: key(NOTEBOOKS, "team", "lab") };
        cluster.annotate(&cluster.notebook.clone(), json!({}));
        cluster
    }

    /// Writes the notebook or its namespace with these annotations, and lets everything settle.
    fn annotate(&mut self, key: &ObjectKey, annotations: Value) {
        let manifest = json!({
            "metadata": {"name": key.name, "namespace": key.namespace, "annotations": annotations},
            "spec": {"template": {"spec": {"containers": [{"name": "lab", "image": DEFAULT_IMAGE}]}}},
        });
        let put = PutObject {
            based_on: self.member.state.tables().objects.version(key),
            ..PutObject::new(key.clone(), Uid(key.name.clone()), manifest.to_string())
        };
        self.member.command(Body::PutObject(put)).into_result().unwrap();
        self.advance(0);
    }

    fn advance(&mut self, minutes: u64) {
        self.member.clock_offset += minutes * MINUTE_MILLIS;
        // A server never ends, so the node does not come to rest. A start or a stop takes fewer
        // rounds than this.
        for _ in 0..8 {
            self.member.settle();
            self.node.advance(&mut self.member, |_| Played::default());
        }
        let state = &self.member.state;
        let node = state.node_id("n").unwrap();
        let reports = state.tables().replicas.iter().map(|(id, replica)| ReplicaReport {
            id: *id,
            fence: replica.fence,
            change: Reported::Serving(true),
        });
        let reports = reports.collect();
        self.member
            .command(Body::ReportReplicas(ReportReplicas { node, reports }))
            .into_result()
            .unwrap();
        self.member.settle();
    }

    fn status(&self) -> Value {
        serde_json::from_str(self.member.status(&self.notebook).unwrap()).unwrap()
    }

    fn is_stopped(&self) -> bool {
        let object = self.member.state.tables().objects.get(&self.notebook).unwrap();
        is_stopped(&serde_json::from_str(&object.json).unwrap())
    }
}

#[test]
fn a_restarted_notebook_is_held_to_its_node_if_its_home_has_no_record() {
    let mut cluster = Cluster::with_notebook();
    let selectors = |cluster: &Cluster| -> Vec<Value> {
        let jobs = cluster.member.state.tables().jobs.iter();
        jobs.map(|(_, job)| json!(job.gang.roles[0].pod.node_selector)).collect()
    };
    assert_eq!(
        (&cluster.status()["phase"], &cluster.status()["readyReplicas"]),
        (&json!("Ready"), &json!(1))
    );
    assert_eq!(selectors(&cluster), [json!({})], "the first server is not restarted");
    assert!(cluster.member.object_names().contains(&"lab-workspace"));

    let notebook = cluster.notebook.clone();
    cluster.annotate(&notebook, json!({STOPPED_ANNOTATION: ""}));
    assert_eq!(
        (&cluster.status()["phase"], &cluster.status()["conditions"]),
        (&json!("Stopped"), &json!([]))
    );
    assert!(selectors(&cluster).is_empty());

    let (key, record) =
        cluster.member.state.copies_of_claim("team", "lab-workspace").next().unwrap();
    let removal = DataUpdate { key: key.clone(), before: Some(record.clone()), after: None };
    let command = Body::Data(Box::new(DataCommand::Update(vec![removal])));
    cluster.member.command(command).into_result().unwrap();
    cluster.annotate(&notebook, json!({}));
    assert_eq!(selectors(&cluster), [json!({"kubernetes.io/hostname": "n"})]);
}

#[test]
fn a_restarted_notebook_follows_the_record_of_its_home() {
    let mut cluster = Cluster::with_notebook();
    let notebook = cluster.notebook.clone();
    cluster.annotate(&notebook, json!({STOPPED_ANNOTATION: ""}));
    cluster.annotate(&notebook, json!({}));

    let state = &cluster.member.state;
    assert_eq!(state.copies_of_claim("team", "lab-workspace").count(), 1);
    let (_, job) = state.tables().jobs.iter().next_back().unwrap();
    assert!(job.gang.roles[0].pod.node_selector.is_empty());
}

#[test]
fn a_restarted_notebook_is_held_to_its_node_if_its_home_has_equal_copies() {
    let mut cluster = Cluster::with_notebook();
    let notebook = cluster.notebook.clone();
    cluster.annotate(&notebook, json!({STOPPED_ANNOTATION: ""}));

    // This is what the inventories find of a claim that an earlier release has used on two nodes.
    let (key, own) = cluster.member.state.copies_of_claim("team", "lab-workspace").next().unwrap();
    let found = DataRecord { role: DataRole::Found, ..own.clone() };
    let other = DataRecord { node: String::new(), ..found.clone() };
    let updates = vec![
        DataUpdate { key: key.clone(), before: Some(own.clone()), after: Some(found) },
        DataUpdate { key: key.at(Place::Shared), before: None, after: Some(other) },
    ];
    let command = Body::Data(Box::new(DataCommand::Update(updates)));
    cluster.member.command(command).into_result().unwrap();
    cluster.annotate(&notebook, json!({}));

    let (_, job) = cluster.member.state.tables().jobs.iter().next_back().unwrap();
    assert_eq!(job.gang.roles[0].pod.node_selector["kubernetes.io/hostname"], "n");

    // The copies of a claim that is meant to be on each node are all equally good.
    cluster.annotate(&notebook, json!({STOPPED_ANNOTATION: ""}));
    let resource = "persistentvolumeclaims".into();
    let claim = ObjectKey { resource, namespace: "team".into(), name: "lab-workspace".into() };
    cluster.annotate(&claim, json!({"muster.dev/per-node": "true"}));
    cluster.annotate(&notebook, json!({}));

    let (_, job) = cluster.member.state.tables().jobs.iter().next_back().unwrap();
    assert!(job.gang.roles[0].pod.node_selector.is_empty());
}

#[test]
fn only_a_notebook_that_is_known_to_be_idle_is_stopped() {
    let mut cluster = Cluster::with_notebook();
    let idle = Answer::Activity(Activity::default());
    cluster.member.reply = idle.clone();
    let commands = cluster.member.commands;
    cluster.advance(10);
    assert_eq!(cluster.member.commands, commands, "without a timeout, nothing is checked");

    cluster.annotate(&key("namespaces", "", "team"), json!({"muster.dev/idle-timeout": "30m"}));
    let busy = Activity::of(&[
        json!({"execution_state": "busy", "last_activity": "1970-01-01T00:00:00.5Z"}),
    ]);
    for answer in [Answer::Activity(busy), Answer::Unavailable("no answer".into())] {
        cluster.member.reply = answer;
        cluster.advance(60);
        assert!(!cluster.is_stopped());
    }
    // A terminal was used at minute 150.
    cluster.member.reply =
        Answer::Activity(Activity::of(&[json!({"last_activity": "1970-01-01T02:30:00.5Z"})]));
    cluster.advance(35);
    cluster.member.reply = idle;
    cluster.advance(13);
    assert!(!cluster.is_stopped());
    assert_eq!(cluster.status()["lastActivity"], "1970-01-01T02:30:00Z");
    cluster.advance(3);
    assert!(cluster.is_stopped());
    assert_eq!(cluster.status()["phase"], "Stopped");
}

#[test]
fn a_warning_says_why_the_idle_timeout_cannot_apply() {
    let mut cluster = Cluster::with_notebook();
    cluster.member.reply = Answer::Unavailable("its node is silent".into());
    cluster.annotate(&key("namespaces", "", "team"), json!({"muster.dev/idle-timeout": "30m"}));
    for _ in 0..3 {
        cluster.advance(20);
    }

    assert!(!cluster.is_stopped());
    let events = cluster.member.state.tables().object_events.iter();
    let warnings = events.filter(|(_, event)| event.message.contains("its node is silent"));
    assert_eq!(warnings.count(), 1, "repeated warnings share an event");
}
