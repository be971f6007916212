//! Finds out why a gang makes no progress: a stopped rank, a deadlock, or a stall.

use muster_health::ProcessState;
use muster_model::Millis;
use muster_model::finding::{Finding, FindingKind};

use crate::evidence::{self, Fact, duration, name_ranks};
use crate::ranks::{Process, Ranks};
use crate::{Gang, deadlock};

/// Profilers stop a process for moments.
const MIN_STOP: Millis = Millis(10_000);
const MIN_DEADLOCK: Millis = Millis(20_000);
const MIN_STALL: Millis = Millis(60_000);
/// The time without work after which a start is reported. Compilers and downloads do work.
const MIN_IDLE_START: Millis = Millis(120_000);
/// The limit for a stall that may be a slow stage. It is half of NCCL's default timeout.
const MIN_PIPELINE_STALL: Millis = Millis(300_000);
/// A stall lasts this many times as long as the longest earlier gap between two steps.
const STALL_RATIO: u64 = 10;
/// A shim notices that a process is idle up to this much later.
const IDLE_DELAY: Millis = Millis(15_000);

/// A finding about a gang that makes no progress.
#[derive(Debug)]
pub(crate) struct Stuck {
    pub(crate) finding: Finding,
    /// For how long its cause is known to have lasted. `None` if the program may be healthy,
    /// so that no time justifies a restart.
    pub(crate) duration: Option<Millis>,
}

pub(crate) fn find(gang: &Gang<'_>, ranks: &Ranks<'_>) -> Option<Stuck> {
    if ranks.all.iter().any(|process| process.health.state == ProcessState::Traced) {
        return None;
    }
    // A user with a terminal may have paused a rank, or be debugging it.
    if gang.has_terminal {
        return deadlocked(gang, ranks);
    }
    stopped(gang, ranks).or_else(|| deadlocked(gang, ranks)).or_else(|| stalled(gang, ranks))
}

/// Lowers a limit to the time after which the user wants a stuck gang to be restarted.
fn limit(gang: &Gang<'_>, default: Millis) -> Millis {
    gang.hang_after.map_or(default, |hang_after| hang_after.min(default))
}

fn stall_limit(gang: &Gang<'_>, ranks: &Ranks<'_>) -> Millis {
    let longest = ranks.running().map(|process| process.signals.longest_gap.0).max();
    limit(gang, MIN_STALL.max(Millis(longest.unwrap_or(0).saturating_mul(STALL_RATIO))))
}

fn stopped(gang: &Gang<'_>, ranks: &Ranks<'_>) -> Option<Stuck> {
    let stop_limit = limit(gang, MIN_STOP);
    // Flushing a large file also sleeps uninterruptibly.
    let sleep_limit = stall_limit(gang, ranks);
    let (process, time) = ranks.all.iter().find_map(|process| match process.health.state {
        ProcessState::Stopped(time) if time >= stop_limit => Some((process, time)),
        ProcessState::Uninterruptible(time) if time >= sleep_limit => Some((process, time)),
        _ => None,
    })?;

    let (state, advice) = if matches!(process.health.state, ProcessState::Stopped(_)) {
        ("stopped by a signal", "`kill -CONT` on its node continues the process.")
    } else {
        ("blocked in the kernel", "Check the file systems and devices of its node, and `dmesg`.")
    };
    let is_affected = |other: &&Process<'_>| {
        other.is_waiting() || (!other.has_ended() && other.health.state != ProcessState::Running)
    };
    let facts = ranks.all.iter().filter(is_affected).map(|it| (*it, Fact::of_stuck(it)));
    let finding = Finding {
        kind: FindingKind::RankStopped,
        summary: format!("{} has been {state} for {}", name_ranks(&[*process]), duration(time)),
        evidence: evidence::rows(evidence::group(facts)),
        advice: with_stacks(gang, advice),
        replica: Some(process.replica),
    };
    Some(Stuck { finding, duration: Some(time) })
}

fn deadlocked(gang: &Gang<'_>, ranks: &Ranks<'_>) -> Option<Stuck> {
    if !ranks.is_one_training {
        return None;
    }
    let limit = limit(gang, MIN_DEADLOCK);
    let has_waited = |it: &&Process<'_>| it.is_waiting() && it.signals.still_for >= limit;
    let waiting: Vec<Process<'_>> = ranks.all.iter().filter(has_waited).copied().collect();
    // Reports arrive at different times, and the finding should name all ranks at once.
    let is_about_to_join = |process: &Process<'_>| {
        let still_for = process.signals.still_for;
        process.is_waiting() && still_for < limit && still_for.0 * 2 >= limit.0
    };
    if ranks.all.iter().any(is_about_to_join) {
        return None;
    }
    let deadlock = deadlock::find(&waiting)?;

    let time = deadlock.facts.iter().map(|(process, _)| process.signals.still_for).min()?;
    let groups = evidence::group(deadlock.facts);
    let finding = Finding {
        kind: FindingKind::Deadlock,
        summary: format!("the ranks have been deadlocked for {}", duration(time)),
        replica: groups.first().map(|(_, processes)| processes[0].replica),
        evidence: evidence::rows(groups),
        advice: with_stacks(gang, deadlock.advice),
    };
    Some(Stuck { finding, duration: Some(time) })
}

fn stalled(gang: &Gang<'_>, ranks: &Ranks<'_>) -> Option<Stuck> {
    // Before two steps, nothing tells how long a rank may wait, for example for a compiler.
    let has_trained = ranks.running().any(|it| it.signals.steps >= 2 || is_loading(it));
    // While any rank waits in a recorded operation, the ranks are known to have connected.
    let may_connect = !has_trained && !ranks.all.iter().any(Process::is_waiting);
    let is_connecting = |it: &Process<'_>| may_connect && it.signals.is_in_distributed_call;
    let waits = |process: &Process<'_>| process.is_waiting() || is_connecting(process);
    let is_any_waiting = ranks.running().any(waits);
    // A rank that outlasts the others and waits for none of them has finished its training.
    let is_finishing = ranks.all.iter().any(Process::has_ended) && !is_any_waiting;
    let waits_at_start = is_any_waiting && !ranks.all.iter().all(waits);
    if !ranks.is_one_training || !(has_trained || waits_at_start) || is_finishing {
        return None;
    }

    let since_step = ranks.running().map(|process| process.signals.since_step).min()?;
    let resting = |delay| ranks.running().map(|process| rest_time(process, delay)).min();
    let is_long_enough = if has_trained {
        since_step >= stall_limit(gang, ranks) && resting(IDLE_DELAY)? >= limit(gang, MIN_STALL)
    } else {
        idle_time_of_start(ranks, is_connecting)? >= MIN_IDLE_START
    };
    // The `send` of a pipeline's stage is also unfinished while its GPU still computes.
    let may_be_slow_stage = ranks.all.iter().all(|process| process.signals.waits_on_device())
        && ranks.all.iter().any(|process| process.signals.transfer.is_some());
    if !is_long_enough || (may_be_slow_stage && since_step < MIN_PIPELINE_STALL) {
        return None;
    }

    // With a short `hang_after`, a deadlock reaches the limit a moment later.
    let waiting: Vec<Process<'_>> = ranks.all.iter().copied().filter(Process::is_waiting).collect();
    if deadlock::find(&waiting).is_some() {
        return None;
    }

    let groups = evidence::group(ranks.all.iter().map(|process| {
        let fact = Fact::of_stuck(process);
        if is_any_waiting && !fact.is_suspect && !waits(process) {
            (*process, Fact { place: fact.place, ..Fact::suspect("uses no CPU time") })
        } else {
            (*process, fact)
        }
    }));
    let suspect = groups.first().filter(|(fact, _)| fact.is_suspect).map(|(_, all)| all[0]);
    let advice = advice_on_stall(ranks, suspect.as_ref(), is_any_waiting);
    let summary = if has_trained {
        format!("no rank has made a step for {}, and none works", duration(since_step))
    } else {
        format!("the training has not begun after {}, and no rank works", duration(since_step))
    };
    let finding = Finding {
        kind: FindingKind::Stalled,
        summary,
        evidence: evidence::rows(groups),
        advice: with_stacks(gang, advice),
        replica: suspect.map(|process| process.replica),
    };
    // A restart needs proof, and a rank may have worked until it was first seen to be idle.
    let duration = since_step.min(resting(Millis(0))?);
    Some(Stuck { finding, duration: (has_trained && !may_be_slow_stage).then_some(duration) })
}

fn is_loading(process: &Process<'_>) -> bool {
    process.signals.place.as_ref().is_some_and(|place| place.is_loading)
}

/// Returns for how long no rank has worked, before the training has begun.
fn idle_time_of_start(
    ranks: &Ranks<'_>,
    is_connecting: impl Fn(&Process<'_>) -> bool,
) -> Option<Millis> {
    // NCCL may keep a core busy while it connects.
    let rest = |it: &Process<'_>| {
        if is_connecting(it) { it.signals.still_for } else { rest_time(it, IDLE_DELAY) }
    };
    ranks.running().map(rest).min()
}

fn advice_on_stall(
    ranks: &Ranks<'_>,
    suspect: Option<&Process<'_>>,
    is_any_waiting: bool,
) -> &'static str {
    match suspect {
        Some(process) if process.has_ended() => "Every rank must make the same number of steps.",
        Some(process) if is_loading(process) => {
            "Its DataLoader returns no batch: check the storage, or try `num_workers=0`."
        }
        Some(process) if process.is_waiting() => {
            "An earlier kernel does not end. CUDA_LAUNCH_BLOCKING=1 shows its line."
        }
        None if ranks.running().any(|process| process.signals.waits_on_device()) => {
            "All ranks wait for their GPUs: check the network, and the order of the calls. For a \
             kernel that does not end, CUDA_LAUNCH_BLOCKING=1 shows the rank and the line."
        }
        None if is_any_waiting => {
            "All ranks wait in collectives: check the network, and the order of the calls."
        }
        _ => "Check what that line waits for, such as another rank, a lock, a file or a server.",
    }
}

/// Returns for how long a process has done no work, if its shim has noticed that `delay` later.
fn rest_time(process: &Process<'_>, delay: Millis) -> Millis {
    if process.signals.waits_on_device() {
        return process.signals.still_for;
    }
    match process.health.idle_for {
        Millis(0) => Millis(0),
        Millis(idle) => Millis(idle.saturating_add(delay.0)),
    }
}

fn with_stacks(gang: &Gang<'_>, advice: &str) -> String {
    format!("{advice} `muster stacks {}` has the full stacks.", gang.name)
}
