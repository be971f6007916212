//! The check that no shared GPU is sold twice.

use std::collections::BTreeMap;

use muster_model::annotations::GPU_SHARING;
use muster_model::{
    Action, Admission, JobId, NodeId, NodeName, Placement, ResourceName, Resources, Slot,
};
use muster_state::{Accepted, Apply, Body, RegisterNode};

use crate::world::{Shape, World};

/// Registers a node with two GPUs.
fn register(world: &mut World, name: &str, can_share: bool) -> NodeId {
    let label = can_share.then(|| (GPU_SHARING.to_owned(), "true".to_owned()));
    let reply = world.command(Body::RegisterNode(RegisterNode {
        name: NodeName::new(name).unwrap(),
        address: "10.0.0.1".into(),
        capacity: Resources::new().with("cpu", 16_000).with("nvidia.com/gpu", 2),
        labels: BTreeMap::from_iter(label),
        version: "0".into(),
        agent: name.into(),
        cut_off: None,
        peer_address: String::new(),
        watch_address: None,
        members: Vec::new(),
    }));
    let Ok(Accepted::Registered(id)) = reply.into_result() else { panic!("not registered") };
    id
}

/// Submits one replica with a share of a GPU, or else with a whole one.
fn submit(world: &mut World, name: &str, share: Option<u16>) -> JobId {
    let mut body = world.create(name, &Shape::ddp(0));
    let Body::Apply(steps) = &mut body else { panic!("not a creation") };
    let Apply::Create(create) = &mut steps[0] else { panic!("not a creation") };
    let pod = &mut create.gang.roles[0].pod;
    pod.gpu_share = share;
    pod.containers[0].requests.set(ResourceName::nvidia_gpu(), share.is_none().into());
    let Ok(Accepted::Applied(ids)) = world.command(body).into_result() else { panic!("refused") };
    ids[0]
}

fn bind(world: &mut World, job: JobId, node: NodeId, shared_gpu: Option<u16>) -> bool {
    let attempt = world.state.gang(job).unwrap().attempt;
    let slots = vec![Slot { node, shared_gpu }];
    let bind = Action::Bind(Placement { job, attempt, slots, admission: Admission::default() });
    world.command(Body::Schedule(Box::new(bind))).into_result().is_ok()
}

#[test]
fn a_placement_is_refused_unless_its_shared_gpu_has_room() {
    let mut world = World::new();
    let node = register(&mut world, "new", true);
    let old_node = register(&mut world, "old", false);
    let [first, second, third, whole] =
        [("a", Some(600)), ("b", Some(600)), ("c", Some(400)), ("d", None)]
            .map(|(name, share)| submit(&mut world, name, share));
    assert!(!bind(&mut world, first, old_node, Some(0)), "an old agent cannot share");
    assert!(!bind(&mut world, first, node, None), "a share needs a GPU");
    assert!(bind(&mut world, first, node, Some(0)));
    assert!(!bind(&mut world, second, node, Some(0)), "the GPU is too full");
    assert!(bind(&mut world, second, node, Some(1)));
    assert!(!bind(&mut world, whole, node, None), "both GPUs are shared");
    assert!(!bind(&mut world, third, node, Some(2)), "there is no third GPU");
    assert!(bind(&mut world, third, node, Some(1)));
    assert_eq!(Vec::from_iter(world.state.shared_gpus(node).free()), [400, 0]);
}
