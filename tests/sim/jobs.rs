//! The jobs that clients submit.

use muster_model::annotations::SPREAD;
use muster_model::{
    ArrayPolicy, CleanPodPolicy, ContainerSpec, Elastic, GangSpec, JobKey, JobKind, JobName,
    Millis, Namespace, Naming, PodSpec, Rendezvous, Resources, RestartPolicy, RoleIndex, RoleName,
    RoleSpec, RunPolicy, SchedulingPolicy, SuccessRule,
};

use crate::rng::Rng;

/// The number of job names. It is small so that clients conflict.
const JOB_NAME_COUNT: u64 = 8;

pub(crate) fn key(rng: &mut Rng) -> JobKey {
    JobKey {
        namespace: Namespace::default_namespace(),
        kind: JobKind("PyTorchJob".into()),
        name: JobName::new(format!("job-{}", rng.between(1, JOB_NAME_COUNT))).expect("a label"),
    }
}

/// Returns the key of the single job that all clients share.
pub(crate) fn only_key() -> JobKey {
    key(&mut Rng::new(0, "only"))
}

/// Returns a gang that is spread over all machines and restarts after any failure.
pub(crate) fn large_gang(size: u32) -> GangSpec {
    let mut gang = gang(&mut Rng::new(0, "large"));
    gang.roles.truncate(1);
    let role = &mut gang.roles[0];
    (role.replicas, role.restart) = (size, RestartPolicy::OnFailure);
    role.pod.containers[0].requests = Resources::new().with("cpu", 10);
    role.pod.annotations.insert(SPREAD.into(), "true".into());
    let success = SuccessRule::All(RoleIndex(0));
    let run_policy = RunPolicy::default();
    gang.scheduling.array = None;
    GangSpec { success, run_policy, parallelism: None, elastic: None, ..gang }
}

/// A gang whose smallest size fits on one empty machine of any kind.
pub(crate) fn gang(rng: &mut Rng) -> GangSpec {
    let policies = [
        RestartPolicy::Never,
        RestartPolicy::OnFailure,
        RestartPolicy::OnFailure,
        RestartPolicy::Always,
        RestartPolicy::ExitCode,
    ];

    let restart = rng.pick(&policies).expect("there are five");
    let grace = Millis(rng.between(200, 6000));
    let cpu = rng.between(1, 10) * 100;
    let role = |name: &str, replicas| RoleSpec {
        name: RoleName(name.into()),
        replicas,
        restart,
        pod: PodSpec {
            containers: vec![ContainerSpec {
                name: "pytorch".into(),
                requests: Resources::new().with("cpu", cpu),
                ..ContainerSpec::default()
            }],
            termination_grace: grace,
            ..PodSpec::default()
        },
        env: Vec::new(),
        main_env: Vec::new(),
        files: Vec::new(),
        processes: 1,
        naming: Naming::default(),
        serves: false,
    };

    let mut roles = vec![role("Master", 1)];
    let workers = rng.between(0, 3) as u32;
    if workers > 0 {
        roles.push(role("Worker", workers));
    }

    // Some jobs run their replicas independently, a few at a time.
    let at_a_time = (workers == 0 && rng.hits(4000)).then(|| rng.between(1, 2) as u32);
    if at_a_time.is_some() {
        roles[0].replicas = rng.between(2, 5) as u32;
    }

    let success = if workers > 0 && rng.hits(3000) {
        SuccessRule::Any(RoleIndex(1))
    } else {
        SuccessRule::All(RoleIndex(0))
    };

    let elastic = (workers > 0 && rng.hits(3000)).then(|| {
        roles[1].replicas += rng.between(1, 8) as u32;
        Elastic { min: workers, desired: roles[1].replicas, variables: [].into() }
    });

    let is_array = at_a_time.is_some() && roles[0].replicas != 3;
    GangSpec {
        roles,
        rendezvous: match at_a_time {
            Some(_) => Rendezvous::None,
            None => Rendezvous::TorchStore,
        },
        success,
        run_policy: run_policy(rng),
        scheduling: SchedulingPolicy {
            array: is_array.then(ArrayPolicy::default),
            ..SchedulingPolicy::default()
        },
        parallelism: at_a_time,
        metrics: None,
        elastic,
        steps: None,
    }
}

fn run_policy(rng: &mut Rng) -> RunPolicy {
    let policies = [CleanPodPolicy::None, CleanPodPolicy::Running, CleanPodPolicy::All];
    RunPolicy {
        backoff_limit: rng.hits(5000).then(|| rng.between(0, 4) as u32),
        active_deadline: rng.hits(2000).then(|| Millis(rng.between(500, 40_000))),
        ttl_after_finished: rng.hits(3000).then(|| Millis(rng.between(0, 30_000))),
        clean_pod_policy: rng.pick(&policies).expect("there are three"),
        suspend: rng.hits(500),
    }
}
