//! Tests shared GPUs, the CPU that is kept for free GPUs, and the score.

use super::*;

fn sharing(gpu_share: u16) -> RoleView {
    RoleView { gpu_share, ..role("W", 1, cpu(1)) }
}

#[test]
fn shares_fill_one_gpu_before_they_take_the_next() {
    let mut nodes = sized([gpu(16, 2)]);
    let mut gpu_of = |share| {
        let shape = nodes.shape(&[sharing(share)], None);
        nodes.start_shape(&shape).first().and_then(|slot| slot.shared_gpu)
    };
    assert_eq!([500, 600, 500, 500].map(&mut gpu_of), [Some(0), Some(1), Some(0), None]);
    assert_eq!(
        nodes.wait(&[sharing(500)]).to_string(),
        "needs 0.5 of one GPU for role W; the largest free share is 0.4"
    );
    assert_eq!(nodes.total_free_gpu_millis(), 400);
}

#[test]
fn a_shared_gpu_is_whole_again_when_its_last_replica_ends() {
    let mut nodes = sized([gpu(16, 1)]);
    let shape = nodes.shape(&[RoleView { replicas: 2, ..sharing(100) }], None);
    for slot in nodes.start_shape(&shape) {
        assert!(nodes.start(&[role("W", 1, gpu(1, 1))]).is_empty());
        nodes.release(&shape, RoleIndex(0), slot);
    }
    assert_eq!(nodes.start(&[role("W", 1, gpu(1, 1))]), [0]);
}

#[test]
fn a_share_needs_a_gpu_that_is_neither_lost_nor_reserved() {
    let wait = sized([cpu(4)]).wait(&[sharing(500)]).to_string();
    assert!(wait.starts_with("needs 1x nvidia.com/gpu on one node for each W replica"), "{wait}");
    let mut nodes = sized([gpu(4, 1)]);
    assert_eq!(nodes.start(&[sharing(500)]), [0]);
    let mark = nodes.mark();
    nodes.withhold(NodeId(0), &Resources::new(), Timestamp(10));
    assert!(nodes.start(&[sharing(500)]).is_empty());
    nodes.undo(mark);
    nodes.set_node(node(0, cpu(4)));
    assert!(nodes.start(&[sharing(500)]).is_empty());
}

#[test]
fn a_waiting_share_names_the_nodes_whose_free_gpus_cannot_be_shared() {
    let label = muster_model::annotations::GPU_SHARING;
    let mut nodes = cluster([labelled(node(0, gpu(4, 1)), label, "true"), node(1, gpu(4, 1))]);
    nodes.occupy(0, gpu(1, 1));
    let mut role = sharing(500);
    role.rules.selector.insert(label.into(), "true".into());
    let wait = nodes.wait(&[role]).to_string();
    assert!(wait.ends_with("not used: 1 node without label muster.dev/gpu-sharing=true"), "{wait}");
}

#[test]
fn cpu_is_kept_for_each_free_gpu() {
    let mut nodes = sized([gpu(64, 8)]);
    nodes.set_headroom(&cpu(4));
    assert_eq!(
        nodes.wait(&[role("W", 1, cpu(64))]).to_string(),
        "role W does not fit beside the 4 cpu kept for each free GPU: request less cpu or more GPUs"
    );
    assert!(nodes.start(&[role("W", 1, gpu(37, 1))]).is_empty());
    assert_eq!(nodes.start(&[role("W", 1, gpu(20, 1))]), [0]);
    assert_eq!(nodes.start(&[role("W", 2, cpu(8))]), [0, 0]);
    assert_eq!(nodes.wait(&[role("W", 1, cpu(1))]).name(), "KeptForGpus");
    assert_eq!(nodes.start(&[role("W", 7, gpu(4, 1))]).len(), 7);
}

#[test]
fn a_node_that_is_below_its_headroom_still_takes_modest_gpu_replicas() {
    let mut nodes = sized([gpu(8, 8)]);
    nodes.set_headroom(&cpu(4));
    assert_eq!(nodes.start(&[role("W", 2, gpu(4, 1))]), [0, 0]);
}

#[test]
fn a_replica_does_not_strand_gpus_that_typical_replicas_could_use() {
    let mut nodes = sized([gpu(8, 2), gpu(32, 3), gpu(40, 10)]);
    (0..10).for_each(|_| drop(nodes.occupy(2, gpu(4, 1))));
    // Node 0 is the tighter fit, but its second GPU would be left without CPU.
    assert_eq!(nodes.start(&[role("W", 1, gpu(8, 1))]), [1]);
}
