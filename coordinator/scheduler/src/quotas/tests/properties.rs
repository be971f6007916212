//! Random trees and jobs, checked against a direct statement of the rules.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// The members: `c0` is the root, `c1` and `c2` are cohorts below it, and the rest are queues.
const COHORTS: usize = 3;
const QUEUES: usize = 4;

#[derive(Debug, Clone)]
struct RandomMember {
    parent: usize,
    quota: Quota,
    weight: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct RandomJob {
    queue: usize,
    gpus: u32,
    priority: i32,
}

fn members(is_fair: bool) -> impl Strategy<Value = Vec<RandomMember>> {
    let limit = || proptest::option::weighted(0.3, 0..6_u64);
    let member = (0..COHORTS, 0..6_u64, limit(), limit(), 0..4_u64).prop_map(
        move |(parent, nominal, borrowing_limit, lending_limit, weight)| RandomMember {
            parent,
            quota: Quota { nominal, borrowing_limit, lending_limit },
            weight: is_fair.then_some(weight * 1000),
        },
    );
    proptest::collection::vec(member, COHORTS + QUEUES).prop_map(|mut members| {
        members[1].parent = 0;
        members[2].parent %= 2;
        members
    })
}

fn jobs() -> impl Strategy<Value = Vec<RandomJob>> {
    let priority = prop_oneof![Just(i32::MIN), 0..2, Just(i32::MAX)];
    let job = (COHORTS..COHORTS + QUEUES, 1..5_u32, priority)
        .prop_map(|(queue, gpus, priority)| RandomJob { queue, gpus, priority });
    proptest::collection::vec(job, 1..24)
}

fn quotas_of(members: &[RandomMember]) -> Quotas {
    let mut config = SchedulerConfig::default();
    for (index, random) in members.iter().enumerate() {
        let parent = if index == 0 { String::new() } else { format!("c{}", random.parent) };
        let member = Member { weight: random.weight, ..member(&parent, &[("gpu", random.quota)]) };
        if index < COHORTS {
            config.cohorts.insert(CohortName(format!("c{index}")), member);
        } else {
            add_queue(&mut config, &format!("q{index}"), member);
        }
    }
    Quotas::new(config)
}

fn claim_of(quotas: &Quotas, random: RandomJob) -> Option<QuotaClaim> {
    let mut claim = quotas.claims(&job(&format!("q{}", random.queue), random.gpus)).ok()?.remove(0);
    claim.assignment.priority = random.priority;
    Some(claim)
}

/// What a member offers its parent, which is negative if it borrows, or `None` if a limit is
/// exceeded.
fn balance(members: &[RandomMember], usage: &[i64], index: usize) -> Option<i64> {
    let mut spare = members[index].quota.nominal as i64 - usage[index];
    for child in (1..members.len()).filter(|&child| members[child].parent == index) {
        spare += balance(members, usage, child)?;
    }
    let Quota { borrowing_limit, lending_limit, .. } = members[index].quota;
    let may_borrow =
        if index == 0 { 0 } else { borrowing_limit.map_or(i64::MAX, |max| max as i64) };
    (-spare <= may_borrow).then(|| spare.min(lending_limit.map_or(i64::MAX, |max| max as i64)))
}

/// Starts a job, if necessary in place of victims, which it returns. As in a scheduling round, the
/// victims are those of other queues first, each by priority, and only as many as are needed.
fn admit(
    quotas: &mut Quotas,
    running: &mut Vec<QuotaClaim>,
    claim: &QuotaClaim,
) -> Option<Vec<QuotaClaim>> {
    let is_own = |other: &QuotaClaim| other.assignment.queue == claim.assignment.queue;
    let mut order: Vec<usize> = (0..running.len()).rev().collect();
    order.sort_by_key(|&index| (is_own(&running[index]), running[index].assignment.priority));
    let mut victims = Vec::new();
    for index in order {
        if !quotas.fit(claim).fits() && quotas.may_preempt(claim, &running[index]).is_some() {
            quotas.release(&running[index]);
            victims.insert(0, index);
        }
    }

    let mut is_allowed = quotas.fit(claim).fits();
    victims.retain(|&index| {
        quotas.charge(&running[index]);
        let is_needed = !quotas.fit(claim).fits();
        if is_needed {
            quotas.release(&running[index]);
        }
        is_needed
    });

    for &index in victims.iter() {
        quotas.charge(&running[index]);
    }
    victims.reverse();
    victims.sort_by_key(|&index| !is_own(&running[index]));
    for &index in &victims {
        is_allowed &= quotas.may_preempt(claim, &running[index]).is_some();
        quotas.release(&running[index]);
    }

    if !is_allowed || !victims.is_empty() && !quotas.may_have_victims(claim) {
        for &index in victims.iter() {
            quotas.charge(&running[index]);
        }
        return None;
    }

    victims.sort_unstable();
    let victims = victims.into_iter().rev().map(|index| running.remove(index)).collect();
    quotas.charge(claim);
    running.push(QuotaClaim {
        assignment: QueueAssignment { was_preempted: true, ..claim.assignment.clone() },
        ..claim.clone()
    });
    Some(victims)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_job_fits_exactly_if_no_limit_would_be_exceeded(members in members(false), jobs in jobs()) {
        let mut quotas = quotas_of(&members);
        let mut usage = vec![0; members.len()];
        let mut running = Vec::new();
        for (number, random) in jobs.into_iter().enumerate() {
            let is_within_limits = |mut usage: Vec<i64>| {
                usage[random.queue] += i64::from(random.gpus);
                balance(&members, &usage, 0).is_some()
            };
            let claim = claim_of(&quotas, random);
            prop_assert_eq!(claim.is_some(), is_within_limits(vec![0; members.len()]));
            let Some(claim) = claim else { continue };
            prop_assert_eq!(quotas.fit(&claim).fits(), is_within_limits(usage.clone()));
            if quotas.fit(&claim).fits() {
                quotas.charge(&claim);
                usage[random.queue] += i64::from(random.gpus);
                running.push((random, claim));
            }
            if number % 3 == 2 && !running.is_empty() {
                let (ended, claim) = running.remove(number % running.len());
                quotas.release(&claim);
                usage[ended.queue] -= i64::from(ended.gpus);
            }
        }
for (_, claim) in running.iter() { quotas.release(claim); }
        prop_assert_eq!(format!("{quotas:?}"), format!("{:?}", quotas_of(&members)));
    }

    #[test]
    fn a_remembered_share_follows_the_usage(members in members(true), jobs in jobs()) {
        let mut quotas = quotas_of(&members);
        let claims: Vec<QuotaClaim> = jobs.iter().filter_map(|job| claim_of(&quotas, *job)).collect();
        for change in [Quotas::charge, Quotas::release] {
            for claim in &claims {
                change(&mut quotas, claim);
                for member in quotas.forest.path(claim.assignment.queue.unwrap()) {
                    prop_assert_eq!(quotas.share(member), quotas.forest.share(member, member, &[]));
                }
            }
        }
    }

    #[test]
    fn preemptions_come_to_an_end(members in any::<bool>().prop_flat_map(members), jobs in jobs()) {
        let mut quotas = quotas_of(&members);
        let mut waiting: Vec<QuotaClaim> = jobs.iter().filter_map(|job| claim_of(&quotas, *job)).collect();
        let mut running = Vec::new();
        for round in 0.. {
            prop_assert!(round < 100, "the jobs still preempt each other");
            let mut has_changed = false;
            for claim in std::mem::take(&mut waiting) {
                let victims = admit(&mut quotas, &mut running, &claim);
                has_changed |= victims.is_some();
                waiting.extend(victims.unwrap_or(vec![claim]));
            }
            if !has_changed {
                break;
            }
        }
    }
}
