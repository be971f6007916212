//! A round skips some classes of a very long line, which must lose no job its preemption.

use muster_model::queues::PreemptionPolicy;
use muster_model::{JobId, Millis, Timestamp};

use super::world::{HOUR, JobSpec, MINUTE, QueueSpec, World, WorldSpec};

#[test]
fn a_job_behind_many_classes_reclaims_its_quota_once_the_borrower_may_be_stopped() {
    // Each further class moves the job into another part of the rotation.
    for classes in 1100..1103 {
        let queue = |name: &str, gpus| QueueSpec {
            name: name.into(),
            gpus,
            shares: true,
            reclaim: PreemptionPolicy::Any,
            ..QueueSpec::default()
        };
        let job = |queue: &str, gpus, submitted| JobSpec {
            user: "user".into(),
            submitted: Timestamp(submitted),
            replicas: 1,
            gpus,
            duration: Millis(HOUR),
            queue: Some(queue.into()),
            ..JobSpec::default()
        };

        let mut jobs = vec![job("borrower", 8, 0), job("owner", 8, 1)];
        let polite = |priority| JobSpec { priority, never_preempts: true, ..job("owner", 1, 1) };
        jobs.extend((1..=classes).map(polite));
        jobs.extend((1100..classes).map(|priority| polite(-priority)));
        let queues = vec![queue("borrower", 0), queue("owner", 8)];
        let mut world =
            World::new(WorldSpec { nodes: vec![8], queues, jobs, ..Default::default() });
        world.run_until(Timestamp(MINUTE / 2));

        let victims: Vec<JobId> = world.preemptions.iter().map(|(_, job)| *job).collect();
        assert_eq!(victims, [JobId(0)], "with {classes} classes");
    }
}
