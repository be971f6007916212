//! Finds a rank for which all others wait in their ordinary steps.

use muster_health::Waiting;
use muster_model::finding::{Finding, FindingKind};

use crate::evidence::{self, Fact, name_ranks};
use crate::ranks::{Process, Ranks};
use crate::{Gang, weights};

const PERIOD_MS: u64 = 60_000;
const MIN_PERCENT: u64 = 20;
/// A progress bar on rank 0 can take a fifth of a shorter step.
const MIN_DELAY_PER_STEP_MS: u64 = 10;
/// Reports are not from the same moment, so ranks count as equally slow up to this difference.
const SLOW_RANKS_PERCENT: u64 = 10;

pub(crate) fn find(gang: &Gang<'_>, ranks: &Ranks<'_>) -> Option<Finding> {
    // The stages of a pipeline rightly have different work.
    let has_equal_work = ranks.all.iter().all(|process| process.signals.is_sharded)
        || weights::are_replicas_of_one_model(ranks);
    // A rank that has gone on alone waits for nobody.
    let last_step = ranks.all.iter().filter(|it| it.has_ended()).map(|it| it.signals.steps).min();
    let is_alone = last_step.is_some_and(|last| ranks.all.iter().any(|it| it.signals.steps > last));
    if !ranks.is_one_training || !has_equal_work || is_alone {
        return None;
    }

    let waits: Vec<(Process<'_>, Waiting)> =
        ranks.all.iter().map(|it| Some((*it, it.signals.waiting?))).collect::<Option<_>>()?;
    let least = waits.iter().map(|(_, waiting)| percent(waiting)).min()?;
    let (slow, others): (Vec<_>, Vec<_>) =
        waits.into_iter().partition(|(_, waiting)| percent(waiting) <= least + SLOW_RANKS_PERCENT);
    let (_, waiting) = others.iter().min_by_key(|(_, waiting)| percent(waiting))?;
    let lost = percent(waiting) - least;
    let delay = lost.saturating_mul(period(waiting)) / 100 / waiting.steps.max(1);
    if lost < MIN_PERCENT || lost < least || delay < MIN_DELAY_PER_STEP_MS {
        return None;
    }
    if slow.len() > others.len() {
        return None;
    }

    let share = |percent: u64| format!("waits in collectives {percent} % of the time");
    let slow: Vec<Process<'_>> = slow.into_iter().map(|(process, _)| process).collect();
    let facts = slow.iter().map(|process| (*process, Fact::suspect(share(least))));
    let facts = facts.chain(others.iter().map(|(it, _)| (*it, Fact::new(share(least + lost)))));
    Some(Finding {
        kind: FindingKind::SlowRank,
        summary: format!(
            "the others spend {lost} % of their time waiting for {}",
            name_ranks(&slow)
        ),
        evidence: evidence::rows(evidence::group(facts)),
        advice: format!(
            "Check its data, and its node with `muster top`. `muster stacks {}` shows what it does.",
            gang.name
        ),
        replica: Some(slow[0].replica),
    })
}

fn period(waiting: &Waiting) -> u64 {
    waiting.period.0.max(PERIOD_MS)
}

fn percent(waiting: &Waiting) -> u64 {
    (waiting.waited.0.saturating_mul(100) / period(waiting)).min(100)
}
