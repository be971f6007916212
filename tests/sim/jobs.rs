//! What clients submit.

use muster_model::annotations::SPREAD;
use muster_model::{
    CleanPodPolicy, ContainerSpec, Elastic, GangSpec, JobKey, JobKind, JobName, Millis, Namespace,
    Naming, PodSpec, Rendezvous, Resources, RestartPolicy, RoleIndex, RoleName, RoleSpec,
    RunPolicy, SchedulingPolicy, SuccessRule,
};

use crate::dice::Dice;

/// Names are few, so that clients get into each other's way.
const NAMES: u64 = 8;

pub(crate) fn key(dice: &mut Dice) -> JobKey {
    JobKey {
        namespace: Namespace::default_namespace(),
        kind: JobKind("PyTorchJob".into()),
        name: JobName::new(format!("job-{}", dice.between(1, NAMES))).expect("a label"),
    }
}

/// One job for all clients.
pub(crate) fn only_key() -> JobKey {
    key(&mut Dice::new(0, "only"))
}

/// A gang that is spread over all machines, and starts again whatever fails.
pub(crate) fn large_gang(size: u32) -> GangSpec {
    let mut gang = gang(&mut Dice::new(0, "large"));
    gang.roles.truncate(1);
    let role = &mut gang.roles[0];
    (role.replicas, role.restart) = (size, RestartPolicy::OnFailure);
    role.pod.containers[0].requests = Resources::new().with("cpu", 10);
    role.pod.annotations.insert(SPREAD.into(), "true".into());
    let (success, run_policy) = (SuccessRule::All(RoleIndex(0)), RunPolicy::default());
    GangSpec { success, run_policy, at_a_time: None, elastic: None, ..gang }
}

/// A gang whose smallest size fits on one empty machine of any kind.
pub(crate) fn gang(dice: &mut Dice) -> GangSpec {
    let policies = [
        RestartPolicy::Never,
        RestartPolicy::OnFailure,
        RestartPolicy::OnFailure,
        RestartPolicy::Always,
        RestartPolicy::ExitCode,
    ];
    let restart = dice.pick(&policies).expect("there are five");
    let grace = Millis(dice.between(200, 6000));
    let cpu = dice.between(1, 10) * 100;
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
    let workers = dice.between(0, 3) as u32;
    if workers > 0 {
        roles.push(role("Worker", workers));
    }
    // Some run one after the other, without each other.
    let at_a_time = (workers == 0 && dice.hits(4000)).then(|| dice.between(1, 2) as u32);
    if at_a_time.is_some() {
        roles[0].replicas = dice.between(2, 5) as u32;
    }
    let success = match workers > 0 && dice.hits(3000) {
        true => SuccessRule::Any(RoleIndex(1)),
        false => SuccessRule::All(RoleIndex(0)),
    };
    let elastic = (workers > 0 && dice.hits(3000)).then(|| {
        roles[1].replicas += dice.between(1, 8) as u32;
        Elastic { least: workers, wanted: roles[1].replicas, variables: [].into() }
    });
    GangSpec {
        roles,
        rendezvous: match at_a_time {
            Some(_) => Rendezvous::None,
            None => Rendezvous::TorchStore,
        },
        success,
        run_policy: run_policy(dice),
        scheduling: SchedulingPolicy::default(),
        at_a_time,
        metrics: None,
        elastic,
    }
}

fn run_policy(dice: &mut Dice) -> RunPolicy {
    let policies = [CleanPodPolicy::None, CleanPodPolicy::Running, CleanPodPolicy::All];
    RunPolicy {
        backoff_limit: dice.hits(5000).then(|| dice.between(0, 4) as u32),
        active_deadline: dice.hits(2000).then(|| Millis(dice.between(500, 40_000))),
        ttl_after_finished: dice.hits(3000).then(|| Millis(dice.between(0, 30_000))),
        clean_pod_policy: dice.pick(&policies).expect("there are three"),
        suspend: dice.hits(500),
    }
}
