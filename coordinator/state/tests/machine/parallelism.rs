//! Gangs with limited parallelism, whose replicas are independent.

use muster_model::{ExitStatus, GangPhase, JobId, JobPhase, Rank, ReplicaId};
use muster_state::{Body, CordonNode};

use crate::arrays::end;
use crate::world::{Shape, World};

/// Five replicas, two at a time.
fn submitted(cores: &[u64]) -> (World, JobId) {
    let mut world = World::with_nodes(cores);
    let shape = Shape { masters: 5, parallelism: Some(2), ..Shape::ddp(0) };
    let job = world.submit("sweep", &shape);
    world.settle();
    (world, job)
}

/// The ranks that run.
fn running(world: &World, job: JobId) -> Vec<u32> {
    let live = world.state.replicas_of(job).filter(|(_, replica)| !replica.phase.is_exited());
    live.map(|(id, _)| id.rank.0).collect()
}

#[test]
fn the_next_one_takes_the_place_of_one_that_has_succeeded() {
    let (mut world, job) = submitted(&[1, 1]);
    assert_eq!(running(&world, job), [0, 1]);
    for (done, then) in [(1, vec![0, 2]), (2, vec![0, 3]), (0, vec![3, 4]), (4, vec![3])] {
        end(&mut world, job, done, 0);
        assert_eq!(running(&world, job), then);
        assert_eq!(world.phase(job), Some(JobPhase::Running));
    }
    end(&mut world, job, 3, 0);
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
    assert_eq!(world.gang_phase(job), GangPhase::Released);
}

#[test]
fn what_has_succeeded_does_not_run_again_after_a_failure_or_elsewhere() {
    let (mut world, job) = submitted(&[2]);
    end(&mut world, job, 0, 0);
    end(&mut world, job, 1, 1);
    assert_eq!(running(&world, job), [1, 2]);
    // A cordoned node takes no further replicas.
    let cordon = CordonNode { name: "n0".into(), cordon: true };
    world.command(Body::CordonNode(cordon)).into_result().unwrap();
    end(&mut world, job, 1, 0);
    end(&mut world, job, 2, 0);
    assert_eq!((running(&world, job), world.phase(job)), (vec![], Some(JobPhase::Queued)));
    world.register("n1", 2);
    world.settle();
    assert_eq!(running(&world, job), [3, 4]);
    end(&mut world, job, 3, 0);
    end(&mut world, job, 4, 0);
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
}

#[test]
fn a_job_whose_last_replicas_succeed_while_it_is_suspended_ends_when_it_is_resumed() {
    let (mut world, job) = submitted(&[2]);
    for rank in 0..3 {
        end(&mut world, job, rank, 0);
    }
    assert_eq!(running(&world, job), [3, 4]);
    world.suspend("sweep", true).unwrap();
    for rank in [3, 4] {
        world.end(ReplicaId { job, rank: Rank(rank) }, ExitStatus::Code(0));
    }
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Suspended));
    world.suspend("sweep", false).unwrap();
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
    assert_eq!(world.gang_phase(job), GangPhase::Released);
}
