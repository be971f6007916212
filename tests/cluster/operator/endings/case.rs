//! One job on its way to one ending.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use muster_tests::{Kubernetes, Response, default_timeout};
use serde_json::{Value, json};

use super::super::{condition, is_running, uids};
use super::readers::{Reading, count};
use super::shapes::{Api, INITIALIZER, Settings, Shape};
use super::table::{Observation, View};

const NODES: &str = "/api/v1/nodes";
/// The deadline of a TrainJob cannot be changed, so it has one from the start.
const TRAIN_JOB_DEADLINE_SECONDS: u32 = 45;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Success,
    /// A pod of this role fails, and the job has no restarts.
    Failure(&'static str),
    Deadline,
    /// The job is suspended, is resumed and succeeds.
    Suspension,
    /// A pod is evicted, and the next generation succeeds.
    Eviction,
    /// A node stops answering and is replaced, and the next generation succeeds.
    LostNode,
}

/// Whether pods start and stop during a wait.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kubelet {
    Acts,
    Pauses,
}

pub(super) struct Case {
    pub(super) name: String,
    pub(super) shape: &'static Shape,
    pub(super) ending: Ending,
    /// The uids of the first pods that ran.
    first_pods: BTreeSet<String>,
    is_node_lost: bool,
}

impl Case {
    pub(super) fn new(shape: &'static Shape, ending: Ending) -> Self {
        let suffix = match ending {
            Ending::Failure(role) => format!("fails-{}", &role[..2]),
            other => format!("{other:?}"),
        };
        let name = format!("{}-{}", shape.name, suffix.to_lowercase());
        Self { name, shape, ending, first_pods: BTreeSet::new(), is_node_lost: false }
    }

    /// Creates the job, and starts its pods.
    pub(super) fn begin(&mut self, view: &View<'_>) {
        self.create(view);
        let seen = self.wait(view, Kubelet::Acts, "its pods run", |seen| {
            let has_started = if self.ending == Ending::Failure(INITIALIZER) {
                seen.pods.iter().any(is_running)
            } else {
                self.runs_all_pods(seen) && self.reading(seen).is_active
            };
            has_started || self.is_overdue(seen)
        });
        self.first_pods = uids(&running_pods(&seen));
    }

    /// Checks the status of the job while its first pods run.
    pub(super) fn assert_running(&self, view: &View<'_>) {
        if self.ending == Ending::Failure(INITIALIZER) {
            return self.wait_for_reading(view, &Reading { is_active: true, ..Reading::idle("") });
        }

        let seen = self.wait(view, Kubelet::Pauses, "it is shown as running", |seen| {
            self.is_shown_running(seen) || self.is_overdue(seen)
        });
        if !self.is_overdue(&seen) {
            assert_eq!(uids(&running_pods(&seen)), self.first_pods);
        }
    }

    /// Causes the ending, and waits until the operator has reacted.
    pub(super) fn disturb(&mut self, view: &View<'_>) {
        let seen = view.observe(&self.name);
        let role = match self.ending {
            Ending::Failure(role) => role,
            _ => self.shape.deciding,
        };
        let pods = pods_of_role(&seen, role);

        // The success of one pod must not pass for that of its role.
        if self.ending != Ending::Deadline
            && let [_, second] = pods[..]
        {
            exit(view, second, 0);
        }
        match self.ending {
            Ending::Success => exit(view, pods[0], 0),
            Ending::Failure(_) => exit(view, pods[0], 1),
            Ending::Deadline if self.shape.is_train_job() => {}
            Ending::Deadline => self.set_policy(view, "activeDeadlineSeconds", &json!(1)),
            Ending::Suspension => self.set_policy(view, "suspend", &json!(true)),
            Ending::Eviction => {
                let metadata = json!({"name": pods[0]["metadata"]["name"]});
                let eviction =
                    json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata});
                view.cluster.post(&format!("{}/eviction", pod_path(view, pods[0])), &eviction).ok();
            }
            Ending::LostNode => {
                self.is_node_lost = true;
                let status = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
                let path = format!("{NODES}/{}/status", self.own_node(view));
                view.cluster.patch(&path, &json!({"status": status})).ok();
            }
        }

        self.wait(view, Kubelet::Pauses, "its pods are being stopped", |seen| {
            !seen.pods.iter().any(is_running) || self.reading(seen).result.is_some()
        });
    }

    /// Waits until the status of an interrupted TrainJob is no longer that of release 0.3, which
    /// shows a job as succeeded as soon as one of its pods has.
    pub(super) fn wait_for_corrected_status(&self, view: &View<'_>) {
        if self.shape.is_train_job() && matches!(self.ending, Ending::Eviction | Ending::LostNode) {
            self.wait(view, Kubelet::Pauses, "its status is corrected", |seen| {
                count(&seen.job, self.shape.deciding, "succeeded") == 0
            });
        }
    }

    /// Follows the job to its end, and checks its status on the way.
    pub(super) fn conclude(&self, view: &View<'_>) {
        match self.ending {
            Ending::Success => {
                let seen = self.assert_succeeds(view);
                let deciding = pods_of_role(&seen, self.shape.deciding).into_iter().cloned();
                assert!(uids(&deciding.collect::<Vec<_>>()).is_subset(&self.first_pods));
                return;
            }
            Ending::Failure(role) => {
                let seen = self.assert_fails(view, "exit code 1");
                assert_eq!(count(&seen.job, role, "failed"), 1, "{:#}", seen.job["status"]);
                return;
            }
            Ending::Deadline => return drop(self.assert_fails(view, "deadline")),
            Ending::Suspension => self.resume(view),
            Ending::Eviction => self.assert_restarting(view, ""),
            Ending::LostNode => {
                self.assert_restarting(view, &self.own_node(view));
                view.cluster.delete(&format!("{NODES}/{}", self.own_node(view))).ok();
                self.add_node(view, &format!("{}-next", self.own_node(view)));
            }
        }

        let seen = self.wait(view, Kubelet::Acts, "it runs again", |seen| {
            self.runs_all_pods(seen) && self.is_shown_running(seen)
        });
        assert!(uids(&running_pods(&seen)).is_disjoint(&self.first_pods));
        for pod in pods_of_role(&seen, self.shape.deciding) {
            exit(view, pod, 0);
        }
        self.assert_succeeds(view);
    }

    fn resume(&self, view: &View<'_>) {
        let suspended = Reading { is_suspended: true, ..Reading::idle("Suspended") };
        self.wait_for_reading(view, &suspended);
        let seen = self.wait(view, Kubelet::Acts, "its pods are gone", |seen| {
            seen.pods.iter().all(|pod| has_role(pod, INITIALIZER))
        });
        assert_eq!(self.reading(&seen), suspended);
        assert!(seen.job["status"]["startTime"].is_null());
        self.assert_is_unfinished(&seen);
        self.set_policy(view, "suspend", &json!(false));
    }

    /// Waits until the status says that the gang restarts, and names `cause`.
    fn assert_restarting(&self, view: &View<'_>, cause: &str) {
        let state = match (self.shape.is_train_job(), self.ending) {
            (false, _) => "Restarting",
            (true, Ending::LostNode) => "Waiting",
            (true, _) => "",
        };
        let seen = self.wait(view, Kubelet::Pauses, "it is shown as restarting", |seen| {
            let reading = self.reading(seen);
            let names_cause = seen.job["status"]["conditions"].to_string().contains(cause);
            reading.state == state && !reading.are_pods_ready && names_cause
        });
        self.assert_is_unfinished(&seen);
    }

    fn assert_is_unfinished(&self, seen: &Observation) {
        assert_eq!(self.reading(seen).result, None);
        // Kueue would give the quota of these pods to another job.
        let is_reclaimable = count(&seen.job, self.shape.deciding, "succeeded") > 0;
        assert!(!(self.shape.is_train_job() && is_reclaimable), "{:#}", seen.job["status"]);
    }

    fn assert_succeeds(&self, view: &View<'_>) -> Arc<Observation> {
        let seen = self.assert_ends(view, &Reading::succeeded(self.shape));
        assert!(count(&seen.job, self.shape.deciding, "succeeded") > 0);
        seen
    }

    fn assert_fails(&self, view: &View<'_>, cause: &str) -> Arc<Observation> {
        let seen = self.assert_ends(view, &Reading::failed());
        let message = condition(&seen.job, "Failed").expect("it holds")["message"].to_string();
        assert!(message.contains(cause), "{message}");
        self.wait(view, Kubelet::Acts, "no pod runs", |seen| !seen.pods.iter().any(is_running));
        seen
    }

    fn assert_ends(&self, view: &View<'_>, expected: &Reading) -> Arc<Observation> {
        let seen =
            self.wait(view, Kubelet::Acts, "it ends", |seen| self.reading(seen).result.is_some());
        let status = &seen.job["status"];
        assert_eq!(self.reading(&seen), *expected, "{status:#}");
        if !self.shape.is_train_job() {
            assert!(status["startTime"].is_string() && status["completionTime"].is_string());
        }
        seen
    }

    fn create(&self, view: &View<'_>) {
        let mut nodes = json!({Kubernetes::SIMULATED: "true"});
        if self.ending == Ending::LostNode {
            self.add_node(view, &self.own_node(view));
            nodes = json!({"owner": self.own_node(view)});
        }
        // Release 0.3 counts a lost node as a failure.
        let backoff_limit = u32::from(self.ending == Ending::LostNode);
        let settings = Settings { backoff_limit, deciding_nodes: &nodes };
        let create = |api: Api, spec: &Value| {
            view.cluster
                .post(&api.collection(view.namespace), &api.manifest(&self.name, spec))
                .ok();
        };
        if !self.shape.is_train_job() {
            return create(self.shape.api, &self.shape.spec(&settings));
        }

        create(Api::RUNTIME, &self.shape.runtime_spec(&settings));
        let mut spec = json!({"runtimeRef": {"kind": Api::RUNTIME.kind, "name": self.name}});
        if self.ending == Ending::Deadline {
            spec["activeDeadlineSeconds"] = json!(TRAIN_JOB_DEADLINE_SECONDS);
        }
        create(self.shape.api, &spec);
    }

    fn own_node(&self, view: &View<'_>) -> String {
        format!("{}-{}", view.namespace, self.name)
    }

    /// Adds a node that only this job selects.
    fn add_node(&self, view: &View<'_>, name: &str) {
        let node = json!({
            "metadata": {"name": name, "labels": {"owner": self.own_node(view)}},
            "spec": {"taints": [{"key": "owned", "effect": "NoSchedule"}]},
            "status": {
                "capacity": {"cpu": "8", "memory": "8Gi", "pods": "8"},
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        });
        view.cluster.post(NODES, &node).ok();
    }

    fn set_policy(&self, view: &View<'_>, field: &str, value: &Value) {
        let path = format!("{}/{}", self.shape.api.collection(view.namespace), self.name);
        view.cluster.patch(&path, &self.shape.policy_patch(field, value)).ok();
    }

    fn reading(&self, seen: &Observation) -> Reading {
        Reading::of(self.shape, &seen.job)
    }

    /// Whether a TrainJob's deadline has passed. On a slow machine it does before its pods run.
    fn is_overdue(&self, seen: &Observation) -> bool {
        self.ending == Ending::Deadline && self.reading(seen).result.is_some()
    }

    fn runs_all_pods(&self, seen: &Observation) -> bool {
        let running = running_pods(seen);
        self.shape.roles.iter().all(|role| {
            let pods = running.iter().filter(|pod| has_role(pod, role.name)).count();
            pods == if role.name == INITIALIZER { 0 } else { role.replicas }
        })
    }

    fn is_shown_running(&self, seen: &Observation) -> bool {
        let mut roles = self.shape.roles.iter();
        let counts_all_pods = self.shape.is_train_job()
            || roles.all(|role| count(&seen.job, role.name, "active") == role.replicas as u64);
        counts_all_pods && self.reading(seen) == Reading::running(self.shape)
    }

    fn wait_for_reading(&self, view: &View<'_>, expected: &Reading) {
        let description = format!("it reads as {expected:?}");
        self.wait(view, Kubelet::Pauses, &description, |seen| self.reading(seen) == *expected);
    }

    #[track_caller]
    fn wait(
        &self,
        view: &View<'_>,
        kubelet: Kubelet,
        description: &str,
        holds: impl Fn(&Observation) -> bool,
    ) -> Arc<Observation> {
        let deadline = Instant::now() + default_timeout();
        loop {
            let seen = view.observe(&self.name);
            if holds(&seen) {
                return seen;
            }
            assert!(
                Instant::now() < deadline,
                "timed out waiting until {description}: {}\nits pods: {:?}",
                seen.job["status"],
                seen.pods.iter().map(summary).collect::<Vec<_>>()
            );
            if kubelet == Kubelet::Acts {
                for pod in &seen.pods {
                    self.advance(view, pod);
                }
            }
        }
    }

    /// Takes a kubelet's next step with a pod.
    fn advance(&self, view: &View<'_>, pod: &Value) {
        let node = &pod["spec"]["nodeName"];
        if node.is_null() || (self.is_node_lost && *node == self.own_node(view)) {
            return;
        }

        if pod["metadata"]["deletionTimestamp"].is_string() {
            let options = json!({
                "gracePeriodSeconds": 0,
                "preconditions": {"uid": pod["metadata"]["uid"]},
            });
            let response = view.cluster.delete_with(&pod_path(view, pod), &options);
            return assert_is_done_or_outdated(&response);
        }
        if pod["status"]["phase"] != "Pending" {
            return;
        }

        let status = if has_role(pod, INITIALIZER) && self.ending != Ending::Failure(INITIALIZER) {
            exit_status(pod, 0)
        } else {
            pod_status(pod, "Running", &json!({"running": {}}))
        };
        let metadata = json!({"resourceVersion": pod["metadata"]["resourceVersion"]});
        let patch = json!({"metadata": metadata, "status": status});
        let response = view.cluster.patch(&format!("{}/status", pod_path(view, pod)), &patch);
        assert_is_done_or_outdated(&response);
    }
}

#[track_caller]
fn assert_is_done_or_outdated(response: &Response) {
    assert!([200, 404, 409].contains(&response.code), "{response:?}");
}

/// The kinds label roles differently, but all name a pod after its job and its role.
fn has_role(pod: &Value, role: &str) -> bool {
    let metadata = &pod["metadata"];
    let job = metadata["ownerReferences"][0]["name"].as_str().expect("an owner");
    let name = metadata["name"].as_str().expect("a name");
    name.starts_with(&format!("{job}-{}", role.to_lowercase()))
}

fn pods_of_role<'a>(seen: &'a Observation, role: &str) -> Vec<&'a Value> {
    seen.pods.iter().filter(|pod| has_role(pod, role)).collect()
}

fn running_pods(seen: &Observation) -> Vec<Value> {
    seen.pods.iter().filter(|pod| is_running(pod)).cloned().collect()
}

fn summary(pod: &Value) -> String {
    let metadata = &pod["metadata"];
    let facts = [
        &metadata["name"],
        &pod["status"]["phase"],
        &pod["spec"]["nodeName"],
        &metadata["deletionTimestamp"],
    ];
    facts.map(|fact| fact.as_str().unwrap_or("-")).join(" ")
}

fn pod_path(view: &View<'_>, pod: &Value) -> String {
    format!("{}/{}", view.pods_path(), pod["metadata"]["name"].as_str().expect("a name"))
}

/// Returns the status of a pod whose only container is in `state`.
fn pod_status(pod: &Value, phase: &str, state: &Value) -> Value {
    let is_ready = phase == "Running";
    let container = json!({
        "name": pod["spec"]["containers"][0]["name"],
        "image": pod["spec"]["containers"][0]["image"],
        "ready": is_ready,
        "state": state,
    });
    json!({
        "phase": phase,
        "conditions": [{"type": "Ready", "status": if is_ready { "True" } else { "False" }}],
        "containerStatuses": [container],
    })
}

fn exit_status(pod: &Value, code: u8) -> Value {
    let phase = if code == 0 { "Succeeded" } else { "Failed" };
    pod_status(pod, phase, &json!({"terminated": {"exitCode": code}}))
}

/// Ends the program of a pod, which must not have been replaced.
fn exit(view: &View<'_>, pod: &Value, code: u8) {
    let metadata = json!({"uid": pod["metadata"]["uid"]});
    let patch = json!({"metadata": metadata, "status": exit_status(pod, code)});
    view.cluster.patch(&format!("{}/status", pod_path(view, pod)), &patch).ok();
}
