//! One run of a seed: a fault phase, then a calm phase in which everything must converge.

use crate::plan::Plan;
use crate::time::{SimTime, Span};
use crate::violation::Violation;
use crate::world::{Counts, World};

/// Everything must converge within this time after the faults end.
const CONVERGENCE_TIMEOUT: Span = Span::seconds(20 * 60);
const CONVERGENCE_CHECK_INTERVAL: Span = Span::seconds(1);

/// The statistics of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) trace: u64,
    pub(crate) events: u64,
    pub(crate) entries: u64,
    pub(crate) terms: u64,
    pub(crate) installs: u64,
    /// Jobs that were started as trials of experiments.
    pub(crate) trials: u64,
    /// Committed checkpoints, and ranks that resumed from an older one than the newest.
    pub(crate) checkpoints: usize,
    pub(crate) fallbacks: usize,
    /// How often a survivor continued in a new generation.
    pub(crate) adoptions: usize,
    /// When the run ended.
    pub(crate) ended: SimTime,
    pub(crate) counts: Counts,
}

/// Options for observing a run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RunOptions {
    /// Print every event.
    pub(crate) verbose: bool,
    /// Stop the run at this time.
    pub(crate) until: Option<SimTime>,
}

/// Runs a plan to its end.
///
/// # Errors
/// Returns the violated invariant, the last events, and the command to reproduce it.
pub(crate) fn run(plan: Plan, options: RunOptions) -> Result<Report, String> {
    let seed = plan.seed;
    let mut world = World::new(plan, options.verbose);
    run_faults_then_calm(&mut world, options.until).map_err(|violation| {
        let now = world.now;
        let tail = world.trace.tail();
        let millis = now.as_millis() + 1;
        format!(
            "seed {seed}: {violation}\n  at {now}, under {:#?}\n  the last events:\n{tail}  seed \
             {seed}: {violation}\n  again: cargo xtask sim --seed {seed} --until {millis}",
            world.plan
        )
    })?;
    Ok(Report {
        trace: world.trace.hash(),
        events: world.trace.events(),
        entries: world.history.state.applied().0,
        terms: world.history.leaders.len() as u64,
        installs: world.history.installs,
        trials: world.history.trials(),
        checkpoints: world.trainings.files.committed.len(),
        fallbacks: world.trainings.files.fallbacks,
        adoptions: world.trainings.adopted.len(),
        ended: world.now,
        counts: Counts { jobs_succeeded: world.succeeded(), ..world.counts },
    })
}

fn run_faults_then_calm(world: &mut World, until: Option<SimTime>) -> Result<(), Violation> {
    let fault_phase = SimTime::default() + world.plan.fault_phase;
    world.run_until(until.map_or(fault_phase, |until| until.min(fault_phase)))?;
    if until.is_some_and(|until| until <= fault_phase) {
        return Ok(());
    }
    world.calm();
    let end = fault_phase + CONVERGENCE_TIMEOUT;
    loop {
        let next = world.now + CONVERGENCE_CHECK_INTERVAL;
        world.run_until(next)?;
        match world.unsettled() {
            None => return Ok(()),
            Some(_) if until.is_some_and(|until| until <= next) => return Ok(()),
            Some(reason) if next > end => {
                return Err(Violation::safety("everything converges after the faults end", reason));
            }
            Some(_) => {}
        }
    }
}
