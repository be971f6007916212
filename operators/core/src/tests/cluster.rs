//! A model of an API server, a scheduler and kubelets. It checks the safety rules whenever a
//! process starts.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_kinds::{Resource, rfc3339};
use muster_model::annotations::GENERATION;
use muster_model::{Millis, Timestamp};
use serde_json::{Value, json};

use crate::{Grace, JOB_NAME_LABEL, Job, NodeFault, Nodes, Pod};

pub(super) const NODES: [&str; 3] = ["n0", "n1", "n2"];

/// What watches can show.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    pub(super) jobs: BTreeMap<String, Arc<Job>>,
    pub(super) pods: BTreeMap<String, Arc<Pod>>,
    pub(super) nodes: Nodes,
}

/// A running rank. It outlives a pod that is removed by force.
#[derive(Debug)]
struct Process {
    pod: String,
    job: Value,
    generation: Value,
    node: String,
    started: Timestamp,
}

pub(super) struct Cluster {
    pub(super) now: Timestamp,
    pub(super) jobs: BTreeMap<String, Value>,
    pub(super) pods: BTreeMap<String, Value>,
    /// Every state so far; the last is the current one.
    pub(super) history: Vec<Snapshot>,
    /// How many pods may exist.
    pub(super) quota: usize,
    /// How many pods fit on all nodes together.
    pub(super) capacity: usize,
    /// Whether pods lose their scheduling gates when they are created.
    pub(super) drops_gates: bool,
    /// The pods whose peers can go on without them, if that is to be checked. No other program may
    /// start twice in one pod.
    pub(super) independent_pods: Option<Vec<&'static str>>,
    /// How often a kubelet has restarted a program.
    pub(super) restarts_in_place: usize,
    /// By the uid of the pod.
    processes: BTreeMap<String, Process>,
}

impl Cluster {
    pub(super) fn new() -> Self {
        Self {
            now: Timestamp(1_800_000_000_000),
            jobs: BTreeMap::new(),
            pods: BTreeMap::new(),
            history: vec![Snapshot::default()],
            quota: usize::MAX,
            capacity: usize::MAX,
            drops_gates: false,
            independent_pods: None,
            restarts_in_place: 0,
            processes: BTreeMap::new(),
        }
    }

    pub(super) fn current(&self) -> &Snapshot {
        self.history.last().unwrap()
    }

    fn publish(&mut self, change: impl FnOnce(&mut Snapshot)) {
        let mut snapshot = self.current().clone();
        change(&mut snapshot);
        self.history.push(snapshot);
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        self.now = self.now.plus(Millis::from_secs(seconds));
    }

    pub(super) fn put_job(&mut self, mut object: Value) {
        object["metadata"]["resourceVersion"] = json!(self.history.len().to_string());
        let job = Job::read(Resource::of_manifest(&object).unwrap(), &object);
        self.jobs.insert(job.name.clone(), object);
        self.publish(|snapshot| drop(snapshot.jobs.insert(job.name.clone(), Arc::new(job))));
    }

    pub(super) fn edit_job(&mut self, name: &str, edit: impl FnOnce(&mut Value)) {
        let mut object = self.jobs[name].clone();
        edit(&mut object);
        self.put_job(object);
    }

    pub(super) fn remove_job(&mut self, name: &str) {
        self.jobs.remove(name);
        self.publish(|snapshot| drop(snapshot.jobs.remove(name)));
    }

    pub(super) fn edit_pod(&mut self, name: &str, edit: impl FnOnce(&mut Value)) {
        let object = self.pods.get_mut(name).unwrap();
        edit(object);
        let pod = Arc::new(Pod::read(object).unwrap());
        self.publish(|snapshot| drop(snapshot.pods.insert(name.to_owned(), pod)));
    }

    /// Returns `false` if the quota refuses the pod. A name that is taken is no refusal.
    pub(super) fn create_pod(&mut self, mut pod: Value) -> bool {
        let name = pod["metadata"]["name"].as_str().unwrap().to_owned();
        if self.pods.contains_key(&name) {
            return true;
        }
        if self.pods.len() >= self.quota {
            return false;
        }
        if self.drops_gates {
            pod["spec"]["schedulingGates"] = json!([]);
        }
        pod["metadata"]["uid"] = json!(format!("pod-{}", self.history.len()));
        pod["metadata"]["creationTimestamp"] = json!(rfc3339(self.now));
        self.pods.insert(name.clone(), pod);
        self.edit_pod(&name, |pod| pod["status"] = json!({"phase": "Pending"}));
        true
    }

    /// Whether this very pod still exists.
    pub(super) fn has(&self, pod: &Pod) -> bool {
        self.current().pods.get(&pod.name).is_some_and(|current| current.uid == pod.uid)
    }

    pub(super) fn remove_pod(&mut self, name: &str) {
        self.pods.remove(name);
        self.publish(|snapshot| drop(snapshot.pods.remove(name)));
    }

    pub(super) fn delete_pod(&mut self, name: &str, grace: Grace) {
        let pod = Arc::clone(&self.current().pods[name]);
        let seconds = match grace {
            Grace::Force => return self.remove_pod(name),
            _ if pod.node.is_none() || pod.is_over => return self.remove_pod(name),
            _ if pod.is_terminating() => return,
            Grace::Whole => 30,
            Grace::Seconds(seconds) => seconds.into(),
        };
        let end = rfc3339(self.now.plus(Millis::from_secs(seconds)));
        self.edit_pod(name, |pod| {
            pod["metadata"]["deletionTimestamp"] = json!(end);
            pod["metadata"]["deletionGracePeriodSeconds"] = json!(seconds);
        });
    }

    pub(super) fn set_node(&mut self, name: &str, fault: Option<NodeFault>) {
        if fault.is_some_and(NodeFault::is_off) {
            self.processes.retain(|_, process| process.node != name);
        }
        self.publish(|snapshot| {
            snapshot.nodes.remove(name);
            snapshot.nodes.extend(fault.map(|fault| (name.to_owned(), fault)));
        });
    }

    pub(super) fn is_running(&self, name: &str) -> bool {
        let pod = self.current().pods.get(name);
        pod.is_some_and(|pod| self.processes.contains_key(&pod.uid.0) && self.is_reachable(pod))
    }

    fn is_reachable(&self, pod: &Pod) -> bool {
        pod.node.as_ref().is_some_and(|node| !self.current().nodes.contains_key(node))
    }

    /// Lets the scheduler or the kubelet take its next step with a pod.
    pub(super) fn advance(&mut self, name: &str) {
        let pod = Arc::clone(&self.current().pods[name]);
        let has_started = self.pods[name]["status"]["phase"] != "Pending";
        if pod.awaits_node() {
            return self.schedule(&pod);
        }
        if !self.is_reachable(&pod) {
            return;
        }
        if pod.is_terminating() {
            self.processes.remove(&pod.uid.0);
            self.remove_pod(name);
        } else if pod.is_stopped && !pod.is_over {
            self.kill(name, json!({"reason": "DeadlineExceeded"}));
        } else if !has_started {
            self.start(&pod);
        } else if self.pods[name]["status"]["containerStatuses"][0]["state"]["waiting"].is_object()
        {
            let is_allowed = self.independent_pods.as_ref().is_none_or(|pods| pods.contains(&name));
            assert!(is_allowed, "{name} joins the peers of its previous run");
            self.restarts_in_place += 1;
            self.start(&pod);
        } else if !pod.is_over && !self.processes.contains_key(&pod.uid.0) {
            // The node was off.
            self.exit(name, 255, "");
        }
    }

    fn schedule(&mut self, pod: &Pod) {
        let current = self.current();
        let placed = current.pods.values().filter(|pod| pod.node.is_some() && !pod.is_over).count();
        let mut nodes = NODES.iter().cycle().skip(placed).take(NODES.len());
        match nodes.find(|node| !current.nodes.contains_key(**node)) {
            Some(node) if placed < self.capacity => self.edit_pod(&pod.name, |pod| {
                pod["spec"]["nodeName"] = json!(node);
                pod["status"]["conditions"] = json!([]);
            }),
            _ if pod.is_unschedulable() => {}
            _ => self.edit_pod(&pod.name, |pod| {
                pod["status"]["conditions"] =
                    json!([{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]);
            }),
        }
    }

    fn start(&mut self, pod: &Pod) {
        let metadata = &self.pods[&pod.name]["metadata"];
        let process = Process {
            pod: pod.name.clone(),
            job: json!([
                metadata["labels"][JOB_NAME_LABEL],
                metadata["labels"]["jobset.sigs.k8s.io/replicatedjob-name"],
            ]),
            generation: metadata["annotations"][GENERATION].clone(),
            node: pod.node.clone().unwrap(),
            started: self.now,
        };
        for other in self.processes.values().filter(|other| other.job == process.job) {
            assert_ne!(other.pod, process.pod, "a rank runs twice");
            assert_eq!(
                other.generation, process.generation,
                "two generations run: {other:?}, {process:?}"
            );
        }
        self.processes.insert(pod.uid.0.clone(), process);
        let ready = json!([{"type": "Ready", "status": "True"}]);
        self.edit_pod(&pod.name, |pod| {
            let mut containers = pod["status"]["containerStatuses"].take();
            if let Some(main) = containers.get_mut(0) {
                main["state"] = json!({"running": {}});
            }
            pod["status"] = json!({"phase": "Running", "podIP": "10.0.0.1", "conditions": ready});
            pod["status"]["containerStatuses"] = containers;
        });
    }

    /// Ends the program of a pod. The kubelet restarts it later if the pod's policy says so.
    pub(super) fn exit(&mut self, name: &str, code: u8, log: &str) {
        let pod = Arc::clone(&self.current().pods[name]);
        let started = self.processes.remove(&pod.uid.0).map(|process| rfc3339(process.started));
        let ended = json!({"terminated": {
            "exitCode": code, "message": log, "startedAt": started, "finishedAt": rfc3339(self.now),
        }});
        let is_restarted = code != 0
            && !pod.is_terminating()
            && self.pods[name]["spec"]["restartPolicy"] == "OnFailure";

        self.edit_pod(name, |pod| {
            let mut container = json!({"name": pod["spec"]["containers"][0]["name"]});
            let mut phase = if code == 0 { "Succeeded" } else { "Failed" };
            if is_restarted {
                phase = "Running";
                container["state"] = json!({"waiting": {"reason": "CrashLoopBackOff"}});
                container["lastState"] = ended;
            } else {
                container["state"] = ended;
            }
            pod["status"] = json!({"phase": phase, "containerStatuses": [container]});
        });
    }

    /// Lets the kubelet end a pod for good, with these further fields in its status.
    pub(super) fn kill(&mut self, name: &str, mut status: Value) {
        let uid = self.current().pods[name].uid.clone();
        self.processes.remove(&uid.0);
        let ended = json!({"terminated": {"exitCode": 137, "finishedAt": rfc3339(self.now)}});
        self.edit_pod(name, |pod| {
            let main = &pod["spec"]["containers"][0]["name"];
            status["phase"] = json!("Failed");
            status["containerStatuses"] = json!([{"name": main, "state": ended}]);
            pod["status"] = status;
        });
    }

    /// The conditions of a pod that Kubernetes begins to disrupt now.
    pub(super) fn disruption(&self) -> Value {
        json!([{
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "TerminationByKubelet",
            "lastTransitionTime": rfc3339(self.now),
        }])
    }

    /// Ends a pod as the shutdown of its node does.
    pub(super) fn shut_down(&mut self, name: &str) {
        self.kill(name, json!({"reason": "Terminated", "conditions": self.disruption()}));
    }

    /// The last condition of a job.
    pub(super) fn state(&self, job: &str) -> &Value {
        let conditions = self.jobs[job]["status"]["conditions"].as_array();
        conditions.and_then(|conditions| conditions.last()).unwrap_or(&Value::Null)
    }

    pub(super) fn pod_names(&self) -> Vec<String> {
        self.pods.keys().cloned().collect()
    }
}
