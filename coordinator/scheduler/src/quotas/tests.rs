//! Examples of Kueue's rules, and of the limits that Muster adds.

mod properties;

use muster_model::queues::StopPolicy;
use muster_model::queues::{
    CohortName, Flavor, FlavorName, FlavorQuotas, LocalQueue, Member, PreemptionPolicy,
    PriorityClass, Quota, ResourceGroup,
};
use muster_model::{
    Admission, Attempt, Demand, JobId, JobView, Namespace, NodeId, NodeRules, PlacedReplica,
    PreemptionCause, Rank, RoleIndex, RoleName, Saving, SchedulingPolicy, Taint, TaintEffect,
    TopologyRequest,
};

use super::*;

fn nominal(nominal: u64) -> Quota {
    Quota { nominal, ..Quota::default() }
}

/// A member with a quota of GPUs in each of these flavors. An empty `parent` means none.
fn member(parent: &str, flavors: &[(&str, Quota)]) -> Member {
    let quotas = |(name, quota): &(&str, Quota)| FlavorQuotas {
        flavor: FlavorName((*name).into()),
        quotas: [(ResourceName::nvidia_gpu(), *quota)].into(),
    };
    Member {
        parent: (!parent.is_empty()).then(|| CohortName(parent.into())),
        groups: vec![ResourceGroup { flavors: flavors.iter().map(quotas).collect() }],
        weight: None,
    }
}

/// Adds a queue that may preempt, with its flavors and a LocalQueue of the same name.
fn add_queue<'c>(
    config: &'c mut SchedulerConfig,
    name: &str,
    member: Member,
) -> &'c mut ClusterQueue {
    for quotas in member.groups.iter().flat_map(|group| &group.flavors) {
        config.flavors.entry(quotas.flavor.clone()).or_default();
    }
    let local = LocalQueue { queue: QueueName(name.into()), stop: StopPolicy::None };
    config.local_queues.entry("default".into()).or_default().insert(name.into(), local);
    let queue = config.queues.entry(QueueName(name.into())).or_default();
    *queue = ClusterQueue { member, namespace_selector: Some(Vec::new()), ..Default::default() };
    queue.preemption.within_queue = PreemptionPolicy::LowerPriority;
    queue.preemption.reclaim = PreemptionPolicy::Any;
    queue
}

fn queue<'c>(config: &'c mut SchedulerConfig, name: &str) -> &'c mut ClusterQueue {
    config.queues.get_mut(&QueueName(name.into())).expect("the queue was added")
}

/// Queues `a`, `b` and so on in one cohort.
fn teams(quotas: &[Quota]) -> SchedulerConfig {
    let mut config = SchedulerConfig::default();
    for (name, quota) in ["a", "b", "c"].into_iter().zip(quotas) {
        add_queue(&mut config, name, member("all", &[("gpu", *quota)]));
    }
    config
}

/// A job with one GPU for each replica. An empty `queue` means none.
fn job(queue: &str, gpus: u32) -> JobView {
    JobView {
        id: JobId(1),
        attempt: Attempt(0),
        namespace: Namespace::default_namespace(),
        user: UserName("user".into()),
        submitted: Timestamp(0),
        policy: SchedulingPolicy {
            queue: (!queue.is_empty()).then(|| queue.into()),
            ..SchedulingPolicy::default()
        },
        roles: vec![RoleView {
            name: RoleName("Worker".into()),
            replicas: gpus,
            request: Resources::new().with("nvidia.com/gpu", 1).with("cpu", 1000),
            gpu_share: 0,
            rules: NodeRules::default(),
            spread: false,
            topology: None,
        }],
        optional: 0,
        demand: Demand::Gang,
        placed: Vec::new(),
        admission: None,
        is_releasing: false,
        time_limit: None,
        earlier_run_time: Millis(0),
        was_preempted: false,
        service_set: None,
        saving: Saving::Unknown,
        nomination: None,
        indexes: Default::default(),
        granted_time_limit: None,
    }
}

fn placed(mut job: JobView, admission: Option<Admission>) -> JobView {
    let replica = |rank| PlacedReplica {
        rank: Rank(rank),
        role: RoleIndex(0),
        slot: NodeId(1).into(),
        since: Timestamp(0),
        is_releasing: false,
    };
    job.placed = (0..job.roles[0].replicas).map(replica).collect();
    JobView { admission, demand: Demand::Satisfied, ..job }
}

fn claim(quotas: &Quotas, queue: &str, gpus: u32, priority: i32) -> QuotaClaim {
    let mut claim = quotas.claims(&job(queue, gpus)).expect("the job can start").remove(0);
    claim.assignment.priority = priority;
    claim
}

fn start(quotas: &mut Quotas, queue: &str, gpus: u32, priority: i32) -> QuotaClaim {
    let claim = claim(quotas, queue, gpus, priority);
    assert!(quotas.fit(&claim).fits(), "{:?}", quotas.explain(&claim));
    quotas.charge(&claim);
    claim
}

fn fit(quotas: &Quotas, queue: &str, gpus: u32) -> Fit {
    quotas.fit(&claim(quotas, queue, gpus, 0))
}

fn refusal(config: &SchedulerConfig, job: &JobView) -> String {
    Quotas::new(config.clone()).claims(job).expect_err("the job cannot start").to_string()
}

#[test]
fn unknown_names_are_ignored_until_the_owner_defines_some() {
    let mut unknown = job("nowhere", 1);
    unknown.policy.priority_class = Some("hihg".into());
    let assignment = Quotas::default().claims(&unknown).unwrap().remove(0).assignment;
    assert_eq!((assignment.queue, assignment.priority, assignment.can_preempt), (None, 0, true));

    let mut config = teams(&[nominal(1), nominal(1)]);
    assert_eq!(
        refusal(&config, &unknown),
        "queue \"nowhere\" does not exist in namespace default; its queues are: a, b"
    );
    unknown.policy.queue = None;
    assert!(Quotas::new(config.clone()).claims(&unknown).is_ok());
    config.priority_classes.insert("high".into(), PriorityClass::default());
    assert_eq!(
        refusal(&config, &unknown),
        "priority class \"hihg\" does not exist; the classes are: high"
    );
    config.requires_queue = true;
    assert!(refusal(&config, &job("", 1)).contains("needs a queue"));
}

#[test]
fn the_workload_class_precedes_the_pod_class_and_the_default() {
    let class = |value| PriorityClass { value, ..PriorityClass::default() };
    let mut config = SchedulerConfig::default();
    config.priority_classes.extend([
        ("usual".into(), PriorityClass { is_global_default: true, ..class(5) }),
        ("polite".into(), PriorityClass { never_preempts: true, ..class(7) }),
        ("reserved".into(), PriorityClass { users: vec!["admin".into()], ..class(9) }),
    ]);
    config.workload_priority_classes.insert("lowest".into(), class(i32::MIN));
    let assignment = |pod: Option<&str>, workload: Option<&str>, user: &str| {
        let mut job = JobView { user: UserName(user.into()), ..job("", 1) };
        job.policy.priority_class = pod.map(Into::into);
        job.policy.workload_priority_class = workload.map(Into::into);
        let claims = Quotas::new(config.clone()).claims(&job).map_err(|wait| wait.name())?;
        Ok::<_, &str>((claims[0].assignment.priority, claims[0].assignment.can_preempt))
    };
    assert_eq!(assignment(None, None, "user"), Ok((5, true)));
    assert_eq!(assignment(Some("polite"), None, "user"), Ok((7, false)));
    assert_eq!(assignment(Some("usual"), Some("lowest"), "user"), Ok((i32::MIN, true)));
    assert_eq!(assignment(Some("usual"), Some("none"), "user"), Err("UnknownPriorityClass"));
    assert_eq!(assignment(Some("reserved"), None, "user"), Err("ForbiddenPriorityClass"));
    assert_eq!(assignment(None, Some("reserved"), "user"), Err("ForbiddenPriorityClass"));
    assert_eq!(assignment(Some("reserved"), None, "admin"), Ok((9, true)));
}

#[test]
fn queues_borrow_and_lend_within_their_limits() {
    let config = teams(&[
        Quota { borrowing_limit: Some(3), ..nominal(4) },
        Quota { lending_limit: Some(2), ..nominal(8) },
        nominal(2),
    ]);
    assert!(refusal(&config, &job("a", 8)).contains("can never hold more than 7"));
    assert!(refusal(&config, &job("c", 9)).contains("can never hold more than 8"));
    let mut quotas = Quotas::new(config);
    assert_eq!((fit(&quotas, "a", 4), fit(&quotas, "a", 7)), (Fit::Nominal, Fit::Borrowing));
    start(&mut quotas, "c", 8, 0);
    assert_eq!((fit(&quotas, "b", 6), fit(&quotas, "b", 7)), (Fit::Nominal, Fit::QuotaInUse));
    assert_eq!(
        quotas.explain(&claim(&quotas, "a", 1, 0)).unwrap().to_string(),
        "waiting for quota in queue a: needs 1 nvidia.com/gpu, and 0 is available (flavor gpu)"
    );
}

#[test]
fn a_queue_reclaims_only_from_borrowers_and_only_within_its_quota() {
    let mut quotas = Quotas::new(teams(&[nominal(4), nominal(4)]));
    let first = start(&mut quotas, "b", 4, i32::MAX);
    let second = start(&mut quotas, "b", 4, 0);
    let owner = claim(&quotas, "a", 4, i32::MIN);
    assert_eq!(quotas.may_preempt(&owner, &first), Some(PreemptionCause::Reclaim));
    assert_eq!(quotas.may_preempt(&claim(&quotas, "a", 5, i32::MAX), &second), None);
    let urgent = claim(&quotas, "b", 4, 1);
    assert_eq!(quotas.may_preempt(&urgent, &second), Some(PreemptionCause::Priority));
    assert_eq!(quotas.may_preempt(&urgent, &first), None);
    quotas.release(&second);
    assert_eq!(quotas.may_preempt(&owner, &first), None);

    let outsider = start(&mut quotas, "", 4, 0);
    assert_eq!(quotas.may_preempt(&owner, &outsider), Some(PreemptionCause::Reclaim));
    assert_eq!(quotas.may_preempt(&claim(&quotas, "", 1, i32::MAX), &owner), None);
}

#[test]
fn a_borrower_preempts_up_to_its_threshold() {
    let mut config = teams(&[nominal(0), nominal(0), nominal(2)]);
    queue(&mut config, "a").preemption.while_borrowing_up_to = Some(10);
    let mut quotas = Quotas::new(config);
    let low = start(&mut quotas, "b", 1, 10);
    let high = start(&mut quotas, "b", 1, 11);
    let borrower = claim(&quotas, "a", 1, 100);
    assert_eq!(quotas.may_preempt(&borrower, &low), Some(PreemptionCause::Priority));
    assert_eq!(quotas.may_preempt(&borrower, &high), None);
}

#[test]
fn fair_sharing_divides_what_is_lent_by_weight() {
    let mut config = teams(&[nominal(0), nominal(0), nominal(12)]);
    queue(&mut config, "a").member.weight = Some(2000);
    let mut quotas = Quotas::new(config);
    let mut running: Vec<QuotaClaim> = (0..12).map(|_| start(&mut quotas, "b", 1, 0)).collect();
    let next = claim(&quotas, "a", 1, 0);
    let precedence = |claim: &QuotaClaim| quotas.precedence(claim, ShareBasis::WithJob);
    assert!(precedence(&claim(&quotas, "c", 1, 0)) < precedence(&next));
    assert!(precedence(&next) < precedence(&running[0]));
    while quotas.may_preempt(&next, &running[0]) == Some(PreemptionCause::FairShare) {
        quotas.release(&running.remove(0));
        quotas.charge(&next);
    }
    assert_eq!(running.len(), 4);
    assert_eq!(quotas.may_preempt(&running[0], &next), None);
}

#[test]
fn a_department_takes_back_its_quota_for_a_queue_that_borrows() {
    let mut config = SchedulerConfig::default();
    config.cohorts.insert(CohortName("lab".into()), member("all", &[("gpu", nominal(4))]));
    add_queue(&mut config, "a", member("lab", &[("gpu", nominal(0))]));
    add_queue(&mut config, "b", member("all", &[("gpu", nominal(0))]));
    let mut quotas = Quotas::new(config);
    let stranger = start(&mut quotas, "b", 4, 0);
    let inside = claim(&quotas, "a", 4, 0);
    assert_eq!(quotas.may_preempt(&inside, &stranger), Some(PreemptionCause::Reclaim));
    quotas.release(&stranger);
    quotas.charge(&inside);
    assert_eq!(quotas.may_preempt(&stranger, &inside), None);
}

#[test]
fn flavors_match_the_job_and_add_their_node_rules() {
    let mut config = SchedulerConfig::default();
    let flavors = [("spot", nominal(8)), ("a100", nominal(1)), ("h100", nominal(8))];
    add_queue(&mut config, "a", member("all", &flavors));
    add_queue(&mut config, "b", member("all", &[("a100", nominal(8))]));
    for (name, flavor) in &mut config.flavors {
        flavor.node_labels.insert("model".into(), name.0.clone());
    }
    let taint = Taint::new("spot", "", TaintEffect::NoSchedule).unwrap();
    config.flavors.get_mut(&FlavorName("spot".into())).unwrap().node_taints = vec![taint];
    let models = |config: &SchedulerConfig, job: &JobView| {
        let quotas = Quotas::new(config.clone());
        let claims = quotas.claims(job).unwrap();
        let model = |(index, _): (usize, Fit)| {
            quotas.roles(&claims[index], &job.roles)[0].rules.selector["model"].clone()
        };
        quotas.ranked(&claims).into_iter().map(model).collect::<Vec<_>>()
    };
    let mut job = job("a", 2);
    assert_eq!(models(&config, &job), ["a100", "h100"]);
    queue(&mut config, "a").fungibility.avoids_borrowing = true;
    assert_eq!(models(&config, &job), ["h100", "a100"]);
    job.roles[0].rules.selector.insert("model".into(), "a100".into());
    assert_eq!(models(&config, &job), ["a100"]);

    config.topologies.insert("hall".into(), vec!["rack".into()]);
    config.flavors.get_mut(&FlavorName("a100".into())).unwrap().topology = Some("hall".into());
    job.policy.topology = Some(TopologyRequest::Required("block".into()));
    assert_eq!(
        refusal(&config, &job),
        "queue a has no flavor of nvidia.com/gpu that the job can use: spot has the taint \
         spot:NoSchedule, which is not tolerated; a100 has the topology levels rack, not block; \
         h100 has the label model=h100, not a100"
    );
}

#[test]
fn a_broken_queue_says_why_and_affects_no_other() {
    let mut config = teams(&[nominal(1), nominal(1), nominal(1)]);
    queue(&mut config, "a").member = member("x", &[("gpu", nominal(1))]);
    for (name, parent) in [("x", "z"), ("y", "z"), ("z", "y")] {
        config.cohorts.insert(CohortName(name.into()), member(parent, &[]));
    }
    assert!(refusal(&config, &job("a", 1)).contains("the cohorts y -> z -> y form a cycle"));
    queue(&mut config, "b").member = member("all", &[("typo", nominal(1))]);
    assert!(refusal(&config, &job("b", 1)).contains("ResourceFlavor typo does not exist"));
    assert_eq!(fit(&Quotas::new(config.clone()), "c", 1), Fit::Nominal);
    queue(&mut config, "c").member.groups.clear();
    assert!(refusal(&config, &job("c", 1)).contains("has no quota for nvidia.com/gpu"));
    queue(&mut config, "c").namespace_selector = None;
    assert!(refusal(&config, &job("c", 1)).contains("does not select namespace default"));
    queue(&mut config, "c").stop = StopPolicy::HoldAndDrain;
    assert!(refusal(&config, &job("c", 1)).contains("it is stopped"));
    assert!(Quotas::new(config).assignment(&placed(job("c", 1), None)).is_draining);
}

#[test]
fn running_jobs_count_without_an_admission_and_outlive_their_queue() {
    let mut config = SchedulerConfig::default();
    add_queue(&mut config, "default", member("", &[("a100", nominal(4)), ("h100", nominal(4))]));
    for (name, flavor) in &mut config.flavors {
        *flavor =
            Flavor { node_labels: [("model".into(), name.0.clone())].into(), ..Flavor::default() };
    }
    let quotas = Quotas::new(config);
    let labels = [("model".into(), "h100".into())].into();
    let admission = quotas.admission(&quotas.held(&placed(job("", 6), None), Some(&labels)));
    assert_eq!(admission.queue, Some(QueueName("default".into())));
    assert_eq!(admission.flavors[&ResourceName::nvidia_gpu()].0, "h100");

    let running = placed(job("", 6), Some(Admission { priority: 3, ..admission.clone() }));
    assert_eq!(quotas.admission(&quotas.held(&running, None)).flavors, admission.flavors);
    let assignment = Quotas::default().held(&running, None).assignment;
    assert_eq!((assignment.queue, assignment.priority, assignment.is_draining), (None, 3, false));
}

#[test]
fn a_running_job_borrows_its_flavor_when_its_queue_drops_it() {
    let mut config = SchedulerConfig::default();
    for name in ["a", "b"] {
        add_queue(&mut config, name, member("all", &[("a100", nominal(4)), ("h100", nominal(4))]));
    }
    let labels = |model: &str| BTreeMap::from([("model".to_owned(), model.to_owned())]);
    for (name, flavor) in &mut config.flavors {
        flavor.node_labels = labels(&name.0);
    }
    let before = Quotas::new(config.clone());
    let admitted = placed(job("a", 4), Some(before.admission(&claim(&before, "a", 4, 0))));
    queue(&mut config, "a").member.groups[0].flavors.remove(0);

    for running in [&admitted, &placed(job("a", 4), None)] {
        let mut quotas = Quotas::new(config.clone());
        let held = quotas.held_claims(running, |_| Some(labels("a100"))).claims.remove(0);
        quotas.charge(&held);
        assert!(quotas.is_borrowing(&held));
        assert_eq!(quotas.roles(&held, &running.roles)[0].rules.selector, labels("a100"));
        assert_eq!(fit(&quotas, "a", 4), Fit::Nominal);

        let owner = claim(&quotas, "b", 4, 0);
        assert_eq!(quotas.fit(&owner), Fit::QuotaInUse);
        assert_eq!(quotas.may_preempt(&owner, &held), Some(PreemptionCause::Reclaim));
        quotas.release(&held);
        assert_eq!((quotas.fit(&owner), quotas.fit(&held)), (Fit::Nominal, Fit::QuotaInUse));
    }

    // A node without any flavor takes nothing from the quotas either.
    let mut quotas = Quotas::new(config);
    let held = quotas.held(&placed(job("a", 4), None), Some(&labels("t4")));
    quotas.charge(&held);
    assert_eq!((fit(&quotas, "a", 4), fit(&quotas, "b", 4)), (Fit::Nominal, Fit::Nominal));
}

#[test]
fn shared_gpus_count_as_fractions() {
    let mut quotas = Quotas::new(teams(&[nominal(1)]));
    let mut notebook = job("a", 1);
    notebook.roles[0].request = Resources::new();
    notebook.roles[0].gpu_share = 400;
    let share = quotas.claims(&notebook).unwrap().remove(0);
    quotas.charge(&share);
    quotas.charge(&share);
    let wait = quotas.explain(&share).unwrap().to_string();
    assert!(wait.contains("needs 0.4 nvidia.com/gpu, and 0.2 is available"), "{wait}");
}

#[test]
fn users_have_limits_in_a_queue_and_in_the_cluster() {
    let mut config = teams(&[nominal(8), nominal(8)]);
    queue(&mut config, "a").limits.gpus_per_user = Some(3);
    config.limits.running_jobs_per_user = Some(2);
    assert!(refusal(&config, &job("a", 4)).contains("each user may hold 3 GPUs in queue a"));
    let mut quotas = Quotas::new(config);
    let first = start(&mut quotas, "a", 2, 0);
    assert_eq!((fit(&quotas, "a", 1), fit(&quotas, "a", 2)), (Fit::Nominal, Fit::UserLimit));
    start(&mut quotas, "b", 4, 0);
    assert_eq!(fit(&quotas, "", 1), Fit::UserLimit);
    let growth = quotas.part(&first, &Request::of_roles(&job("a", 1).roles));
    assert_eq!(quotas.fit(&growth), Fit::Nominal);
    let other = JobView { user: UserName("other".into()), ..job("a", 3) };
    assert_eq!(quotas.fit(&quotas.claims(&other).unwrap()[0]), Fit::Nominal);
}

#[test]
fn a_queue_has_a_default_and_a_maximum_run_time() {
    let mut config = teams(&[nominal(1), nominal(1)]);
    config.limits.max_run_time = Some(Millis::from_secs(100));
    queue(&mut config, "a").limits.default_run_time = Some(Millis::from_secs(10));
    let timed = |queue, seconds: Option<u64>| JobView {
        time_limit: seconds.map(Millis::from_secs),
        ..job(queue, 1)
    };
    let quotas = Quotas::new(config.clone());
    let limit = |job: JobView| {
        quotas.claims(&job).unwrap()[0].assignment.time_limit.map(|limit| limit.0 / 1000)
    };
    assert_eq!(limit(timed("a", None)), Some(10));
    assert_eq!(limit(timed("a", Some(50))), Some(100));
    assert_eq!(limit(timed("b", None)), Some(100));
    assert!(refusal(&config, &timed("a", Some(101))).contains("above the maximum of 100s"));
}
