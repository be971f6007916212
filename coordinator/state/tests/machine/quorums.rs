//! The committed quorums of lighthouses.

use muster_model::{ExitStatus, Rank, Reason, ReplicaId};
use muster_state::{Body, ChangeQuorum, GroupHost, Quorum};

use crate::world::{Shape, World};

#[test]
fn a_quorum_needs_a_new_id_and_whole_gangs_and_goes_with_its_last_job() {
    let mut world = World::with_nodes(&[4]);
    let hosts = ["a", "b"].map(|name| {
        let job = world.submit(name, &Shape::ddp(1));
        world.settle();
        let fence = world.state.gang(job).expect("it is there").fence();
        (name.to_owned(), GroupHost { id: ReplicaId { job, rank: Rank(0) }, fence })
    });
    let proposal = |world: &World| {
        let quorum = Quorum { id: world.state.next_quorum_id(), groups: hosts.clone().into() };
        Body::ChangeQuorum(ChangeQuorum { lighthouse: "default/x".into(), quorum })
    };
    let first = proposal(&world);
    world.command(first.clone()).into_result().expect("it is the first");
    assert!(matches!(world.command(first).into_result(), Err(Reason::StalePlan { .. })));
    world.command(proposal(&world)).into_result().expect("its id is new");

    world.end(ReplicaId { rank: Rank(1), ..hosts[0].1.id }, ExitStatus::Signal(9));
    assert!(matches!(world.command(proposal(&world)).into_result(), Err(Reason::StalePlan { .. })));

    for (name, left) in [("a", 1), ("b", 0)] {
        world.delete(name).expect("it is there");
        world.settle();
        assert_eq!(world.state.tables().quorums.len(), left);
    }
}
