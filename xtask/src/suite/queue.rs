//! Runs planned tests on several threads, and leaves out those that would miss the deadline.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::Duration;
use std::{slice, thread};

use super::deadline::Deadline;
use super::disk;
use super::plan::{Planned, Stage};
use super::process::{Finished, Launcher, Outcome};

/// How long the output may be silent before it names the tests that are running.
const SILENCE_LIMIT: Duration = Duration::from_secs(60);

enum Event<'a> {
    Started(&'a Planned<'a>),
    Finished(&'a Planned<'a>, Finished),
}

/// What the threads of a run share.
struct Queue<'a> {
    launcher: &'a Launcher,
    waiting: Mutex<slice::Iter<'a, Planned<'a>>>,
    /// A test that runs alone holds this for writing, and any other for reading.
    machine: RwLock<()>,
    deadline: Option<Deadline>,
}

impl<'a> Queue<'a> {
    fn deadline_of(&self, planned: &Planned<'_>) -> Option<Deadline> {
        if planned.stage == Stage::Required { None } else { self.deadline }
    }

    fn fits(&self, planned: &Planned<'_>) -> bool {
        self.deadline_of(planned).is_none_or(|deadline| deadline.has_room_for(planned.usual_time))
    }

    fn work(&self, events: &Sender<Event<'a>>) {
        loop {
            // The lock is held while this thread waits for the machine, so no test overtakes.
            let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(planned) = waiting.find(|planned| self.fits(planned)) else { return };
            let _alone = planned.test.runs_alone.then(|| self.machine.write());
            let _shared = (!planned.test.runs_alone).then(|| self.machine.read());
            drop(waiting);

            // Waiting for the machine may have used up the time.
            if self.fits(planned) {
                // The receiver outlives the threads.
                let _ = events.send(Event::Started(planned));
                let finished = self.launcher.run(planned.test, self.deadline_of(planned));
                let _ = events.send(Event::Finished(planned, finished));
            }
        }
    }

    fn clear(&self) {
        *self.waiting.lock().unwrap_or_else(PoisonError::into_inner) = [].iter();
    }
}

/// Runs the tests in their order, and calls `record` for each that has started. Stops early if a
/// test fails on a full disk.
pub(super) fn run<'a>(
    launcher: &'a Launcher,
    plan: &'a [Planned<'a>],
    deadline: Option<Deadline>,
    record: &mut impl FnMut(&'a Planned<'a>, Finished),
) -> Result<(), String> {
    let waiting = Mutex::new(plan.iter());
    let queue = &Queue { launcher, waiting, machine: RwLock::new(()), deadline };
    let parallelism = parallelism()?;
    let (sender, events) = mpsc::channel();

    thread::scope(|scope| {
        for _ in 0..parallelism {
            let sender = sender.clone();
            scope.spawn(move || queue.work(&sender));
        }
        drop(sender);

        let mut running = BTreeSet::new();
        let mut result = Ok(());
        loop {
            match events.recv_timeout(SILENCE_LIMIT) {
                Ok(Event::Started(planned)) => {
                    running.insert(planned.test.to_string());
                }
                Ok(Event::Finished(planned, finished)) => {
                    running.remove(&planned.test.to_string());
                    if finished.outcome == Outcome::Failed
                        && let Err(error) = disk::check_free_space()
                    {
                        queue.clear();
                        result = Err(error);
                    }
                    record(planned, finished);
                }
                Err(RecvTimeoutError::Timeout) => {
                    for test in &running {
                        println!("still running: {test}");
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return result,
            }
        }
    })
}

/// Returns how many tests run at once: more than there are cores, because most of them spend their
/// time waiting for processes.
fn parallelism() -> Result<usize, String> {
    let Ok(text) = std::env::var("RUST_TEST_THREADS") else {
        return Ok(thread::available_parallelism().map_or(4, |cores| cores.get() * 2));
    };
    match text.parse() {
        Ok(count) if count > 0 => Ok(count),
        _ => Err(format!("RUST_TEST_THREADS is {text:?}; set it to a positive number")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::list::{Test, Tier};
    use super::*;

    #[test]
    fn after_the_deadline_only_required_tests_run() {
        let mut test =
            Test::named("xtask", "suite::deadline::tests::a_time_needs_a_unit", Tier::Quick);
        test.binary.path = std::env::current_exe().unwrap();
        let mut alone = test.clone();
        alone.runs_alone = true;
        let planned = |test, stage, seconds| Planned {
            test,
            stage,
            usual_time: Duration::from_secs(seconds),
        };
        let plan = [
            planned(&test, Stage::Required, 9000),
            planned(&test, Stage::Touched, 8000),
            planned(&alone, Stage::Touched, 2),
            planned(&test, Stage::Rotation, 1),
        ];
        let launcher = Launcher::new(Vec::new()).unwrap();
        let passed_within = |seconds| {
            let deadline = Deadline::after(Duration::from_secs(seconds));
            let mut passed = Vec::new();
            let mut record = |planned: &Planned<'_>, finished: Finished| {
                assert!(finished.outcome == Outcome::Passed, "{}", finished.output);
                passed.push(planned.usual_time.as_secs());
            };
            run(&launcher, &plan, Some(deadline), &mut record).unwrap();
            passed
        };

        assert_eq!(passed_within(0), [9000]);
        assert_eq!(passed_within(600), [9000, 2, 1]);
    }
}
