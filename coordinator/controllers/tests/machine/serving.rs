//! InferenceServices and InferenceGraphs on a node whose servers are played by the test.

mod aliases;
mod pins;
mod revisions;

use std::collections::{BTreeMap, BTreeSet};

use muster_controllers::{
    Controller, InferenceGraphs, InferenceServices, Manager, serving_runtimes,
};
use muster_kinds::serving::{
    Component, ConditionStatus, ConditionType, FailureReason, GRAPHS, ModelState, SERVICES,
    ServiceStatus, TransitionStatus,
};
use muster_kinds::{AdmitContext, Resource, Runtimes};
use muster_model::routes::{BackendName, Target};
use muster_model::{
    Action, Admission, Exit, ExitStatus, JobId, MemberId, Namespace, NodeId, NodeName, ObjectKey,
    Placement, ReplicaPhase, Resources, Uid, UserName,
};
use muster_state::{
    Accepted, AnnounceGateway, Body, Job, Order, PutObject, Quota, RegisterNode, ReplicaReport,
    ReportReplicas, Reported, Scale,
};
use serde_json::{Value, json};

use crate::member::{Member, key};

/// A cluster with one service, `iris`. A model is named by a word, such as `a`. The model `broken`
/// never loads.
struct World {
    member: Member,
    node: NodeId,
    /// The models that keep loading until they are taken out.
    slow: BTreeSet<&'static str>,
    /// How many replicas fit on the node.
    room: usize,
    /// Whether every step is taken by a new leader.
    changes_leader: bool,
    user: Option<UserName>,
}

fn controllers() -> Vec<Box<dyn Controller>> {
    vec![Box::new(InferenceServices), Box::new(InferenceGraphs)]
}

fn iris() -> ObjectKey {
    key(SERVICES, "default", "iris")
}

fn sklearn(model: &str) -> Value {
    json!({"sklearn": {"storageUri": format!("s3://models/{model}")}})
}

fn with(mut object: Value, field: &str, value: impl Into<Value>) -> Value {
    object[field] = value.into();
    object
}

fn model_of(job: &Job) -> &str {
    let model = job.gang.roles[0].pod.models().next();
    model.and_then(|model| model.uri.strip_prefix("s3://models/")).unwrap_or("-")
}

impl World {
    fn new(changes_leader: bool) -> Self {
        let mut member = Member::new(controllers());
        let gateway = AnnounceGateway { member: MemberId(1), url: "http://gateway".into() };
        member.command(Body::AnnounceGateway(gateway)).into_result().unwrap();
        let register = RegisterNode {
            labels: [(muster_model::annotations::SERVICES.to_owned(), "true".to_owned())].into(),
            version: env!("CARGO_PKG_VERSION").into(),
            agent: "a".into(),
            ..RegisterNode::new(
                NodeName::new("n").unwrap(),
                "10.0.0.1".into(),
                Resources::new().with("cpu", 1_000_000).with("memory", 1 << 40),
            )
        };
        let registered = member.command(Body::RegisterNode(register)).into_result();
        let Ok(Accepted::Registered(node)) = registered else { panic!("{registered:?}") };
        Self { member, node, slow: BTreeSet::new(), room: 100, changes_leader, user: None }
    }

    fn put(&mut self, manifest: &Value) {
        let state = &self.member.state;
        let context = AdmitContext {
            namespace: Namespace::default_namespace(),
            name_suffix: String::new(),
            runtimes: Runtimes::shipped(),
            serving_runtimes: serving_runtimes(state, "default", Vec::new()),
            pod_groups: [].into(),
            pod_defaults: Default::default(),
            services: [].into(),
        };
        let resource = Resource::of_manifest(manifest).unwrap();
        let admitted = resource.admit(manifest, &context).unwrap();
        let name = manifest["metadata"]["name"].as_str().unwrap();
        let key = key(&resource.info().qualified(), "default", name);
        let put = PutObject {
            based_on: state.tables().objects.version(&key),
            uid: Uid(format!("{}-{name}", resource.info().plural)),
            key,
            json: admitted.manifest().to_string(),
            held: false,
            quota: None,
            owner: self.user.clone(),
        };
        self.member.command(Body::PutObject(put)).into_result().unwrap();
        self.run();
    }

    fn apply_annotated(&mut self, annotations: Value, spec: Value) {
        self.put(&json!({
            "apiVersion": "serving.kserve.io/v1beta1",
            "kind": "InferenceService",
            "metadata": {"name": "iris", "annotations": annotations},
            "spec": spec,
        }));
    }

    fn apply(&mut self, predictor: Value) {
        self.apply_annotated(json!({}), json!({"predictor": predictor}));
    }

    fn roll(&mut self, model: &str, percent: Option<u32>) {
        self.apply(with(sklearn(model), "canaryTrafficPercent", percent));
    }

    fn load(&mut self, model: &str) {
        self.slow.remove(model);
        self.run();
    }

    /// Runs the controllers and the node until neither has anything to do.
    fn run(&mut self) {
        for _ in 0..100 {
            if self.changes_leader {
                self.member.manager = Manager::new(controllers());
            }
            self.member.settle();
            self.check_requests_are_answered();
            let bodies = self.node_commands();
            if bodies.is_empty() {
                return;
            }
            for body in bodies {
                self.member.command(body).into_result().unwrap();
            }
        }
        panic!("the cluster does not come to rest");
    }

    /// While a service is ready, each backend that gets requests has a ready replica or may start
    /// one.
    fn check_requests_are_answered(&self) {
        let state = &self.member.state;
        let Some(routing) = state.routing(&iris()) else { return };
        if !self.status().conditions.is_true(ConditionType::Ready) {
            return;
        }
        let Target::Backends(weights) = &routing.routes["iris"].target else {
            panic!("{routing:?}")
        };
        assert_eq!(weights.values().sum::<u32>(), 100);
        for backend in weights.keys().map(|name| &routing.backends[name]) {
            let is_ready = |job: &JobId| state.ready_replica(*job).is_some();
            assert!(backend.jobs.iter().any(is_ready) || backend.scaling.min == 0, "{routing:?}");
        }
    }

    fn node_commands(&self) -> Vec<Body> {
        let state = &self.member.state;
        let waiting = state.tables().gangs.iter().filter(|(job, _)| state.is_pending(**job));
        let free = self.room.saturating_sub(state.replicas_on(self.node).count());
        let mut bodies = Vec::new();
        for (job, gang) in waiting.take(free) {
            let slots = vec![self.node.into()];
            let admission = Admission::default();
            let placement = Placement { job: *job, attempt: gang.attempt, slots, admission };
            bodies.push(Body::Schedule(Box::new(Action::Bind(placement))));
        }

        let mut reports = Vec::new();
        for ordered in state.orders_for(self.node) {
            let replica = state.replica(ordered.id).unwrap();
            let model = model_of(state.job(ordered.id.job).unwrap());
            let exit = |status, after_stop, message: Option<&str>| {
                Reported::Exited(Exit { status, after_stop, message: message.map(str::to_owned) })
            };
            let change = match ordered.order {
                Order::Prepare(_) if replica.phase == ReplicaPhase::Assigned => {
                    Reported::Ready { store_port: None, free_port: None }
                }
                Order::Run(_) if !matches!(replica.phase, ReplicaPhase::Running { .. }) => {
                    Reported::Running
                }
                Order::Run(_) if model == "broken" => {
                    exit(ExitStatus::Code(1), false, Some("not a pickle"))
                }
                Order::Run(_) if !replica.serving && !self.slow.contains(model) => {
                    Reported::Serving(true)
                }
                Order::Stop { .. } => exit(ExitStatus::Signal(15), true, None),
                _ => continue,
            };

            reports.push(ReplicaReport { id: ordered.id, fence: ordered.fence, change });
        }

        if !reports.is_empty() {
            bodies.push(Body::ReportReplicas(ReportReplicas { node: self.node, reports }));
        }
        bodies
    }

    fn status_of(&self, key: &ObjectKey) -> ServiceStatus {
        serde_json::from_str(self.member.status(key).unwrap()).unwrap()
    }

    fn status(&self) -> ServiceStatus {
        self.status_of(&iris())
    }

    fn condition(&self, kind: ConditionType) -> (ConditionStatus, String) {
        let condition = self.status().conditions.get(kind).unwrap().clone();
        (condition.status, condition.reason)
    }

    fn jobs(&self) -> Vec<&Job> {
        let state = &self.member.state;
        state.tables().jobs.iter().filter_map(|(id, _)| state.job(*id)).collect()
    }

    /// The models of all replicas.
    fn replicas(&self) -> String {
        let mut models: Vec<&str> = self.jobs().into_iter().map(model_of).collect();
        models.sort_unstable();
        models.join(" ")
    }

    fn jobs_of(&self, model: &str) -> Vec<JobId> {
        self.jobs().into_iter().filter(|job| model_of(job) == model).map(|job| job.id).collect()
    }

    /// The percentage of each model behind a route, such as `a 80, b 20`.
    fn traffic_at(&self, route: &str) -> String {
        let routing = self.member.state.routing(&iris()).unwrap();
        let Target::Backends(weights) = &routing.routes[route].target else { return "none".into() };
        let total: u32 = weights.values().sum();
        let models: BTreeMap<String, String> = (self.status().components.into_values())
            .flat_map(|component| component.revisions)
            .map(|it| {
                (it.name, it.storage_uri.unwrap_or_else(|| "-".into()).replace("s3://models/", ""))
            })
            .collect();
        let shares = weights
            .iter()
            .map(|(name, weight)| format!("{} {}", models[&name.0], weight * 100 / total));
        shares.collect::<Vec<_>>().join(", ")
    }

    fn traffic(&self) -> String {
        self.traffic_at("iris")
    }

    /// The numbers of the stable revision and of the one before it.
    fn stable(&self) -> [Option<u32>; 2] {
        let status = self.status().components.remove(&Component::Predictor).unwrap();
        [status.latest_rolledout_revision, status.previous_rolledout_revision]
            .map(|name| name?.strip_prefix("iris-predictor-")?.parse().ok())
    }

    fn scale(&mut self, revision: &str, replicas: u32) {
        let backend = BackendName(revision.into());
        let scale = Scale { object: iris(), backend, replicas, message: String::new() };
        self.member.command(Body::Scale(scale)).into_result().unwrap();
        self.run();
    }
}

/// Runs a scenario under one leader, and again with a new leader for every step.
fn scenario(steps: impl Fn(&mut World)) {
    for changes_leader in [false, true] {
        steps(&mut World::new(changes_leader));
    }
}

#[test]
fn the_first_revision_gets_all_requests_whatever_its_percentage() {
    for percent in [None, Some(20), Some(0)] {
        scenario(|world| {
            world.slow.insert("a");
            world.roll("a", percent);
            assert_eq!(
                world.condition(ConditionType::Ready),
                (ConditionStatus::Unknown, "Loading".into())
            );
            world.load("a");
            assert_eq!((world.traffic(), world.stable()), ("a 100".into(), [Some(1), None]));
            let status = world.status();
            assert!(status.conditions.is_true(ConditionType::Ready));
            assert_eq!(status.url.as_deref(), Some("http://gateway/serving/default/iris"));
            assert_eq!(
                status.cluster_serving_runtime_name.as_deref(),
                Some("kserve-sklearnserver")
            );
            assert_eq!(status.model_status.transition_status, TransitionStatus::UpToDate);
            assert_eq!(world.member.manager.wakes_at(), None, "an idle service needs no timer");
        });
    }
}

#[test]
fn an_update_takes_over_once_it_has_loaded_and_can_be_taken_back_one_step() {
    scenario(|world| {
        world.roll("a", None);
        world.slow.insert("b");
        world.roll("b", None);
        assert_eq!(world.traffic(), "a 100");
        assert!(world.status().conditions.is_true(ConditionType::Ready));
        assert_eq!(world.status().model_status.transition_status, TransitionStatus::InProgress);
        assert!(world.status().has_observed(2) && world.status().observed_generation == 1);
        world.load("b");
        assert_eq!((world.traffic(), world.replicas()), ("b 100".into(), "b".into()));
        assert_eq!(world.stable(), [Some(2), Some(1)]);

        world.slow.insert("a");
        world.roll("b", Some(30));
        assert_eq!((world.traffic(), world.replicas()), ("b 100".into(), "a b".into()));
        assert!(!world.status().conditions.is_true(ConditionType::LatestDeploymentReady));
        world.load("a");
        assert_eq!((world.traffic(), world.stable()), ("a 70, b 30".into(), [Some(1), None]));
    });
}

#[test]
fn canaries_follow_each_other_and_are_rolled_back_or_promoted() {
    scenario(|world| {
        world.roll("z", None);
        world.roll("a", None);
        world.roll("b", Some(20));
        assert_eq!((world.traffic(), world.stable()), ("a 80, b 20".into(), [Some(2), Some(1)]));
        assert_eq!(world.traffic_at("prev-iris-predictor"), "a 100");

        world.roll("c", Some(20));
        assert_eq!((world.traffic(), world.replicas()), ("a 80, c 20".into(), "a c".into()));
        let canary = world.jobs_of("c");

        let tags = json!({"serving.kserve.io/enable-tag-routing": "true"});
        world.apply_annotated(
            tags,
            json!({"predictor": with(sklearn("c"), "canaryTrafficPercent", 0)}),
        );
        assert_eq!(world.traffic(), "a 100");
        assert_eq!(world.traffic_at("latest-iris-predictor"), "c 100");
        let traffic = &world.status().components[&Component::Predictor].traffic;
        assert_eq!((traffic[0].percent, traffic[0].latest_revision), (0, true));

        for promotion in [Some(100), None] {
            world.roll("c", promotion);
            assert_eq!((world.traffic(), world.stable()), ("c 100".into(), [Some(4), Some(2)]));
            assert_eq!((world.jobs_of("c"), world.replicas()), (canary.clone(), "c".into()));
        }
    });
}

#[test]
fn a_revision_that_was_given_up_never_gets_requests_again() {
    scenario(|world| {
        world.roll("z", None);
        world.roll("a", None);
        world.roll("b", Some(0));
        world.slow.insert("c");
        for percent in [Some(20), None] {
            world.roll("c", percent);
            assert_eq!((world.traffic(), world.stable()[0]), ("a 100".into(), Some(2)));
        }
        let stable = world.jobs_of("a");
        world.roll("a", Some(20));
        assert_eq!((world.traffic(), world.replicas()), ("a 100".into(), "a".into()));
        assert_eq!(world.jobs_of("a"), stable);
    });
}

#[test]
fn a_model_that_does_not_load_is_reported_while_the_old_one_serves() {
    for percent in [None, Some(20)] {
        scenario(|world| {
            world.roll("a", None);
            world.apply(with(
                with(sklearn("broken"), "minReplicas", 3),
                "canaryTrafficPercent",
                percent,
            ));
            assert_eq!((world.traffic(), world.replicas()), ("a 100".into(), "a broken".into()));
            let status = world.status();
            assert!(status.conditions.is_true(ConditionType::Ready));
            let model = status.model_status;
            assert_eq!(model.transition_status, TransitionStatus::BlockedByFailedLoad);
            assert_eq!(model.states.active_model_state, ModelState::Loaded);
            assert_eq!(model.states.target_model_state, ModelState::FailedToLoad);
            let failure = model.last_failure_info.unwrap();
            assert_eq!(
                (failure.reason, failure.exit_code),
                (FailureReason::ModelLoadFailed, Some(1))
            );
            assert!(failure.message.contains("not a pickle"), "{failure:?}");

            world.roll("c", Some(20));
            assert_eq!((world.traffic(), world.replicas()), ("a 80, c 20".into(), "a c".into()));
        });
    }
}

#[test]
fn the_generation_of_an_update_is_observed_only_once_it_serves() {
    scenario(|world| {
        let generations = |world: &World| {
            let status = world.status();
            let ready = status.conditions.get(ConditionType::Ready).unwrap();
            (status.observed_generation, ready.status, ready.observed_generation.unwrap())
        };
        world.roll("broken", None);
        assert_eq!(generations(world), (1, ConditionStatus::False, 1));
        world.roll("a", None);
        world.roll("broken", None);
        assert!(world.status().has_observed(3));
        assert_eq!(generations(world), (2, ConditionStatus::True, 2));

        // The old revision loses its replica, and recovers.
        world.slow.insert("a");
        let id =
            muster_model::ReplicaId { job: world.jobs_of("a")[0], rank: muster_model::Rank(0) };
        let fence = world.member.state.replica(id).unwrap().fence;
        let reports = vec![ReplicaReport { id, fence, change: Reported::Serving(false) }];
        let report = Body::ReportReplicas(ReportReplicas { node: world.node, reports });
        world.member.command(report).into_result().unwrap();
        world.run();
        assert_eq!(generations(world), (2, ConditionStatus::Unknown, 3));
        world.load("a");
        assert_eq!(generations(world), (2, ConditionStatus::True, 2));

        world.roll("b", None);
        assert_eq!(generations(world), (4, ConditionStatus::True, 4));
    });
}

#[test]
fn replicas_follow_the_autoscaler_and_the_service_stays_ready_at_zero() {
    scenario(|world| {
        let scaled = |model| with(sklearn(model), "minReplicas", 0);
        world.apply(scaled("a"));
        assert_eq!(world.replicas(), "a", "the model is loaded once");
        world.scale("iris-predictor-00001", 0);
        assert_eq!(world.replicas(), "");
        assert_eq!(world.status().model_status.states.active_model_state, ModelState::Standby);
        world.slow.insert("a");
        world.scale("iris-predictor-00001", 3);
        assert!(world.status().conditions.is_true(ConditionType::Ready));
        world.load("a");
        world.apply(scaled("b"));
        assert_eq!(world.replicas(), "b b b", "the successor starts with the same capacity");
    });
}

#[test]
fn a_service_that_lacks_quota_or_room_says_so() {
    scenario(|world| {
        let put = PutObject {
            based_on: None,
            uid: Uid("quota".into()),
            key: key("resourcequotas", "default", "small"),
            json: "{}".into(),
            held: false,
            quota: Some(Quota { replicas: Some(2), ..Quota::default() }),
            owner: None,
        };
        world.member.command(Body::PutObject(put)).into_result().unwrap();
        world.apply(with(sklearn("a"), "minReplicas", 0));
        world.scale("iris-predictor-00001", 3);
        let ready = world.status().conditions.get(ConditionType::Ready).unwrap().clone();
        assert_eq!((ready.status, &*ready.reason), (ConditionStatus::True, "MissingReplicas"));
        assert!(ready.message.contains("2 of 3") && ready.message.contains("small"), "{ready:?}");

        world.scale("iris-predictor-00001", 0);
        world.room = 0;
        world.scale("iris-predictor-00001", 1);
        assert_eq!(world.condition(ConditionType::Ready), (ConditionStatus::True, String::new()));
        world.member.clock_offset += 10_000;
        world.run();
        assert_eq!(
            world.condition(ConditionType::Ready),
            (ConditionStatus::Unknown, "Pending".into())
        );
        world.room = 1;
        world.run();
        assert_eq!(world.condition(ConditionType::Ready), (ConditionStatus::True, String::new()));
    });
}

#[test]
fn an_update_without_room_waits_unless_its_strategy_frees_some() {
    scenario(|world| {
        world.room = 3;
        let pair = |model| with(sklearn(model), "minReplicas", 2);
        world.apply(pair("a"));
        world.apply(pair("b"));
        assert_eq!((world.traffic(), world.replicas()), ("b 100".into(), "b b".into()));

        world.room = 2;
        world.apply(pair("c"));
        assert_eq!(world.traffic(), "b 100");
        let waiting = world.condition(ConditionType::LatestDeploymentReady);
        assert_eq!(waiting, (ConditionStatus::Unknown, "Pending".into()));
        let message = |world: &World| {
            let conditions = world.status().conditions;
            conditions.get(ConditionType::LatestDeploymentReady).unwrap().message.clone()
        };
        assert!(message(world).ends_with("is being scheduled."), "{}", message(world));
        world.member.clock_offset += 10_000;
        world.run();
        assert!(message(world).contains("waits for a node"), "{}", message(world));
        assert!(message(world).ends_with("to Recreate."), "{}", message(world));

        world.apply(with(pair("c"), "deploymentStrategy", json!({"type": "Recreate"})));
        assert_eq!((world.traffic(), world.replicas()), ("c 100".into(), "c c".into()));
    });
}

#[test]
fn a_named_canary_gets_its_share_when_ready_and_is_promoted_without_a_restart() {
    scenario(|world| {
        let named = |model| with(with(sklearn(model), "minReplicas", 4), "name", model);
        let canary = json!([{"predictor": with(sklearn("b"), "name", "b"), "trafficPercent": 30}]);
        let spec = json!({"predictor": named("a"), "canary": canary});
        world.slow.insert("b");
        world.apply_annotated(json!({}), spec.clone());
        assert_eq!((world.traffic(), world.replicas()), ("a 100".into(), "a a a a b b".into()));
        world.load("b");
        assert_eq!(world.traffic(), "a 70, b 30");
        assert!(world.status().canary_statuses[0].ready);

        world.apply(named("a"));
        assert_eq!((world.traffic(), world.replicas()), ("a 100".into(), "a a a a".into()));

        world.apply_annotated(json!({}), spec);
        let before = world.jobs_of("b");
        world.apply(named("b"));
        assert_eq!((world.traffic(), world.replicas()), ("b 100".into(), "b b b b".into()));
        assert_eq!(world.jobs_of("b")[..2], before);
    });
}

#[test]
fn requests_enter_at_the_transformer_and_a_stopped_service_has_no_replicas() {
    scenario(|world| {
        let spec = json!({
            "predictor": sklearn("a"),
            "transformer": {"containers": [{"image": "pre"}]},
            "explainer": {"alibi": {"type": "AnchorTabular", "storageUri": "s3://models/e"}},
        });
        world.apply_annotated(json!({}), spec.clone());
        assert_eq!(
            (world.traffic(), world.traffic_at("iris-predictor")),
            ("- 100".into(), "a 100".into())
        );
        let routing = world.member.state.routing(&iris()).unwrap();
        assert_eq!(routing.routes["iris"].explainer.as_deref(), Some("iris-explainer"));
        let transformer = world.member.state.job(world.jobs_of("-")[0]).unwrap();
        assert_eq!(transformer.gang.service().unwrap().upstreams[0].route, "iris-predictor");
        assert!(world.status().conditions.is_true(ConditionType::ExplainerReady));

        world.apply_annotated(json!({"serving.kserve.io/stop": "true"}), spec.clone());
        assert_eq!((world.traffic(), world.replicas()), ("none".into(), String::new()));
        assert_eq!(
            world.condition(ConditionType::Ready),
            (ConditionStatus::False, "Stopped".into())
        );
        world.apply_annotated(json!({}), spec);
        assert_eq!((world.replicas(), world.stable()), ("- a e".into(), [Some(1), None]));
    });
}

#[test]
fn a_service_starts_when_its_runtime_and_its_account_appear() {
    let mut world = World::new(false);
    let model = json!({"modelFormat": {"name": "pmml"}, "storageUri": "s3://models/a"});
    world.apply(json!({"model": model, "serviceAccountName": "reader"}));
    let reason = |world: &World| world.condition(ConditionType::Ready).1;
    assert_eq!(reason(&world), "NoSupportingRuntime");
    assert_eq!(world.status().model_status.transition_status, TransitionStatus::InvalidSpec);
    world.put(&json!({
        "apiVersion": "serving.kserve.io/v1alpha1",
        "kind": "ServingRuntime",
        "metadata": {"name": "mine"},
        "spec": {
            "supportedModelFormats": [{"name": "pmml", "autoSelect": true}],
            "containers": [{"name": "kserve-container", "image": "pmml"}],
        },
    }));
    assert_eq!((reason(&world), world.replicas()), ("ModelLoadFailed".into(), String::new()));
    world.put(
        &json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "reader"}}),
    );
    assert_eq!(world.traffic(), "a 100");
    assert_eq!(world.status().serving_runtime_name.as_deref(), Some("mine"));
}

#[test]
fn a_revision_keeps_running_as_its_author() {
    let mut world = World::new(false);
    let [ann, bob] = ["ann", "bob"].map(|name| Some(UserName(name.into())));
    world.user.clone_from(&ann);
    world.roll("a", None);
    world.user.clone_from(&bob);
    world.roll("b", Some(10));
    world.scale("iris-predictor-00001", 2);
    let owners: Vec<_> = world.jobs().into_iter().map(|job| job.owner.clone()).collect();
    assert_eq!(owners, [ann.clone(), bob, ann]);
}

#[test]
fn a_graph_is_ready_when_its_services_are_and_its_name_is_free() {
    let mut world = World::new(false);
    let graph = |name: &str| {
        json!({
            "apiVersion": "serving.kserve.io/v1alpha1",
            "kind": "InferenceGraph",
            "metadata": {"name": name},
            "spec": {"nodes": {"root": {"routerType": "Sequence", "steps": [{"serviceName": "iris"}]}}},
        })
    };
    let reason = |world: &World, name: &str| {
        let status = world.status_of(&key(GRAPHS, "default", name));
        status.conditions.get(ConditionType::Ready).unwrap().reason.clone()
    };
    world.put(&graph("chain"));
    assert_eq!(reason(&world, "chain"), "ServiceNotFound");
    world.roll("a", None);
    assert_eq!(reason(&world, "chain"), "");
    world.put(&graph("iris-predictor"));
    assert_eq!(reason(&world, "iris-predictor"), "NameConflict");
}
