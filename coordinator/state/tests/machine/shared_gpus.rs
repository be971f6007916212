//! The check that no shared GPU is sold twice.

use std::collections::BTreeMap;

use muster_model::annotations::GPU_SHARING;
use muster_model::{Action, Admission, JobId, NodeId, Placement, ResourceName, Slot};
use muster_state::Body;

use crate::world::{Shape, World};

/// Registers a node with two GPUs.
fn register(world: &mut World, name: &str, can_share: bool) -> NodeId {
    let label = can_share.then(|| (GPU_SHARING.to_owned(), "true".to_owned()));
    world.register_with_gpus(name, 2, BTreeMap::from_iter(label))
}

/// Submits one replica with a share of a GPU, or else with a whole one.
fn submit(world: &mut World, name: &str, share: Option<u16>) -> JobId {
    let mut create = world.new_job(name, &Shape::ddp(0));
    let pod = &mut create.gang.roles[0].pod;
    pod.gpu_share = share;
    pod.containers[0].requests.set(ResourceName::nvidia_gpu(), share.is_none().into());
    world.submit_job(create).unwrap()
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
