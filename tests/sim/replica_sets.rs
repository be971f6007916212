//! Services: a controller of the simulator's own that takes a set of replicas through a rollout,
//! up, down, and to zero.

use muster_controllers::replica_set::{self, Replacement, ReplicaSet};
use muster_controllers::{Controller, Outcome, Reconciled, View};
use muster_model::service::Endpoint;
use muster_model::{Millis, ObjectKey, Timestamp};
use muster_state::{Object, State};
use serde_json::json;

pub(crate) const RESOURCE: &str = "services.sim";
/// The service whose replicas stop before their successors start.
pub(crate) const EXCLUSIVE: &str = "notebook";
const NAMES: [&str; 2] = ["model", EXCLUSIVE];

#[derive(Clone, Copy)]
pub(crate) struct Stage {
    version: &'static str,
    pub(crate) replicas: u32,
}

const STAGES: [Stage; 5] = [
    Stage { version: "a", replicas: 2 },
    Stage { version: "b", replicas: 2 },
    Stage { version: "b", replicas: 3 },
    Stage { version: "c", replicas: 1 },
    Stage { version: "c", replicas: 0 },
];
/// Spreads the stages over the phase with faults.
const MIN_STAGE_TIME: Millis = Millis(8_000);

/// The services that the operator creates.
pub(crate) fn keys() -> [ObjectKey; 2] {
    NAMES.map(|name| ObjectKey {
        resource: RESOURCE.into(),
        namespace: "default".into(),
        name: name.into(),
    })
}

/// The status of a service is the number of stages that it has completed.
fn completed(service: &Object) -> usize {
    service.status.as_deref().and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub(crate) fn stage(service: &Object) -> Stage {
    STAGES[completed(service).min(STAGES.len() - 1)]
}

/// Moves on to the next stage when exactly the replicas of the present one exist, and all are
/// ready.
pub(crate) struct Services;

impl Controller for Services {
    fn resource(&self) -> &'static str {
        RESOURCE
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let completed = completed(view.object);
        let stage = stage(view.object);
        let template = json!({"spec": {
            "terminationGracePeriodSeconds": 3,
            "containers": [{
                "name": "server",
                "image": "x",
                "command": ["x", stage.version],
                "resources": {"requests": {"cpu": "100m"}},
            }],
        }});

        let set = ReplicaSet {
            name: &view.key.name,
            replicas: stage.replicas,
            template: &template,
            new_template: None,
            endpoints: &[Endpoint { name: "http".into(), port: 8080, is_socket: false }],
            upstreams: &[],
            models: &[],
            model_pins: &[],
            owner_references: &view.owner_references("v1", "ConfigMap"),
            replacement: match &*view.key.name {
                EXCLUSIVE => Replacement::StopFirst,
                _ => Replacement::StartFirst,
            },
        };

        let mut outcome = Outcome::default();
        let statuses = replica_set::reconcile(view, &[set], &mut outcome);
        let status = &statuses[&view.key.name];
        assert_eq!(status.invalid, None);

        let is_reached = status.updated_ready == stage.replicas
            && status.replicas + status.stopping == stage.replicas;
        // The simulator gives controllers the time since its start.
        let due = Timestamp(MIN_STAGE_TIME.0 * (completed as u64 + 1));
        if is_reached && completed < STAGES.len() {
            if due <= view.now {
                outcome.step.status = Some((completed + 1).to_string());
            } else {
                outcome.wake = Some(due);
            }
        }

        Ok(outcome)
    }
}

/// Describes the first service that has stages left.
pub(crate) fn unsettled(state: &State) -> Option<String> {
    let (key, service) = state.objects_of(RESOURCE).find(|(_, it)| completed(it) < STAGES.len())?;
    let replicas: Vec<_> =
        state.service_replicas(&service.uid).map(|it| (it.job.id, it.health)).collect();
    Some(format!("{key} is at stage {}, with {replicas:?}", completed(service)))
}
