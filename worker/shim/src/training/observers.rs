//! The signals of the observer in each training process, and what the kernel adds to them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use muster_agent_core::training::sanitize_text;
use muster_disk::ProcessStat;
use muster_health::{Place, ProcessHealth, ProcessState, Signals};
use muster_model::run_record::ParsedSettings;
use muster_model::{Millis, ProcessRank};
use serde::Deserialize;

use crate::machine::activity::{Activity, RunTime};
use crate::python_stack::{self, Reading, StackReader};

const MAX_PROCESSES: usize = 256;
const MAX_GROUPS: usize = 64;
const MAX_SAMPLES: usize = 64;
/// A process that has made a step more recently is not examined, so healthy steps cost nothing.
const EXAMINE_AFTER: Millis = Millis(5000);
/// An observer that has been silent for this long cannot run.
const SILENT_AFTER: Duration = Duration::from_secs(5);
/// The period over which work is measured.
const WORK_WINDOW: Duration = Duration::from_secs(9);

/// A line from an observer.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Message {
    Signals(Box<Signals>),
    Failure(String),
    Logged(Vec<LoggedValue>),
    Settings(ReportedSettings),
}

/// What a process has parsed. It may hold secrets.
#[derive(Debug, Deserialize)]
pub(crate) struct ReportedSettings {
    pub(crate) values: ParsedSettings,
    /// The names of settings, each with a variable of the process that has the same value.
    pub(crate) variables: Vec<(String, String)>,
    /// Whether the process has made a step of an optimizer.
    pub(crate) trained: bool,
}

/// A number that a framework has logged. It is sent as a list.
#[derive(Debug, Deserialize)]
pub(crate) struct LoggedValue {
    pub(crate) step: Option<u64>,
    pub(crate) name: String,
    pub(crate) value: String,
}

#[derive(Debug, Default)]
pub(crate) struct Observers {
    /// By the number of their connection.
    processes: BTreeMap<u64, Observed>,
    connection_count: u64,
    /// When the processes have continued in a new generation.
    adopted_at: Option<Instant>,
    has_failed: bool,
    has_seen_step: bool,
    /// The first failure, until it is taken.
    pub(crate) failure: Option<String>,
    /// The values for the curves, until they are taken.
    pub(crate) logged: Vec<LoggedValue>,
    /// The settings and the processes that have sent them, until they are taken.
    pub(crate) settings: Vec<(Option<i32>, ReportedSettings)>,
}

#[derive(Debug)]
struct Observed {
    /// `None` if it is in a PID namespace that the shim cannot see.
    pid: Option<i32>,
    /// Whether it belongs to the job's program. `None` until that is decided.
    is_program: Option<bool>,
    has_ended: bool,
    signals: Signals,
    received: Instant,
    /// Set once it has fallen silent.
    reading: Option<Reading>,
    facts: Facts,
}

/// What the kernel has shown since a process's last step.
#[derive(Debug, Default)]
struct Facts {
    /// The main thread's state and run time, and since when they have been the same.
    state: Option<((char, Option<RunTime>), Instant)>,
    window_start: Option<Activity>,
    idle_for: Duration,
}

impl Observers {
    /// Returns the number of a new connection.
    pub(super) fn connect(&mut self) -> u64 {
        self.connection_count += 1;
        self.connection_count
    }

    pub(super) fn receive(&mut self, connection: u64, pid: Option<i32>, line: &[u8]) {
        let signals = match serde_json::from_slice(line) {
            Ok(Message::Signals(signals)) => bounded(*signals),
            Ok(Message::Logged(values)) => return self.logged.extend(values),
            Ok(Message::Settings(settings)) => return self.settings.push((pid, settings)),
            Ok(Message::Failure(text)) => return self.fail(&text),
            Err(error) => return self.fail(&format!("an observer's report is invalid: {error}")),
        };

        self.has_seen_step |= signals.steps > 0;
        let received = Instant::now();
        if let Some(process) = self.processes.get_mut(&connection) {
            process.signals = signals;
            process.received = received;
            process.reading = None;
        } else if self.processes.len() < MAX_PROCESSES {
            let process = Observed {
                pid,
                is_program: None,
                has_ended: false,
                signals,
                received,
                reading: None,
                facts: Facts::default(),
            };
            self.processes.insert(connection, process);
        } else {
            self.fail(&format!("only {MAX_PROCESSES} processes of a replica are observed"));
        }
    }

    pub(crate) fn fail(&mut self, text: &str) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.failure = Some(sanitize_text(text));
        }
    }

    pub(super) fn disconnect(&mut self, connection: u64) {
        if let Some(process) = self.processes.get_mut(&connection) {
            process.has_ended = true;
        }
    }

    /// Forgets the signals of the previous generation.
    pub(super) fn adopted(&mut self) {
        self.processes.clear();
        self.adopted_at = Some(Instant::now());
    }

    /// Decides which of the new processes belong to the program. Each of those replaces the ended
    /// ones of its rank.
    pub(crate) fn admit(&mut self, is_program: impl Fn(i32) -> bool) {
        while let Some((&number, new)) =
            self.processes.iter_mut().find(|(_, process)| process.is_program.is_none())
        {
            let is_admitted = new.pid.is_none_or(&is_program);
            new.is_program = Some(is_admitted);
            let rank = new.signals.rank;
            self.processes.retain(|other, process| {
                let is_replaced = is_admitted && *other < number && process.signals.rank == rank;
                !process.has_ended || !(is_replaced || process.is_program == Some(false))
            });
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.processes.is_empty()
    }

    pub(crate) fn has_seen_step(&self) -> bool {
        self.has_seen_step
    }

    fn living(&self) -> impl Iterator<Item = &Observed> {
        self.processes.values().filter(|it| !it.has_ended && it.is_program == Some(true))
    }

    /// Returns the pid and the rank of each living process of the program.
    pub(crate) fn pids(&self) -> impl Iterator<Item = (i32, ProcessRank)> {
        self.living().filter_map(|process| Some((process.pid?, process.signals.rank)))
    }

    /// Returns the signals of a process, unless it has fallen silent.
    pub(crate) fn current_signals(&self, pid: i32) -> Option<&Signals> {
        let process = self.living().find(|process| process.pid == Some(pid))?;
        (process.received.elapsed() <= SILENT_AFTER).then_some(&process.signals)
    }

    pub(crate) fn report(&mut self, now: Instant, reader: StackReader) -> Vec<ProcessHealth> {
        // The wait for a new generation is no stall.
        let limit = self.adopted_at.map_or(Duration::MAX, |at| now.duration_since(at));
        let processes = self.processes.values_mut().filter(|it| it.is_program == Some(true));
        processes.map(|process| process.health(now, limit, reader)).collect()
    }
}

impl Observed {
    fn health(
        &mut self,
        now: Instant,
        max_since_step: Duration,
        reader: StackReader,
    ) -> ProcessHealth {
        let age = now.duration_since(self.received);
        let since_step = Duration::from_millis(self.signals.since_step.0).saturating_add(age);
        let since_step = Millis::from(since_step.min(max_since_step));

        let mut state = if self.has_ended { ProcessState::Ended } else { ProcessState::Running };
        match self.pid {
            Some(pid) if !self.has_ended && since_step > EXAMINE_AFTER => {
                state = self.facts.examine(pid, now);
                self.has_ended = state == ProcessState::Ended;
                if age > SILENT_AFTER
                    && let Some(frames) =
                        self.reading.get_or_insert_with(|| Reading::start(reader, pid)).take()
                {
                    self.signals.place = python_stack::place(&frames);
                }
            }
            _ => self.facts = Facts::default(),
        }

        // Steps of more than `EXAMINE_AFTER` may follow each other unnoticed.
        let idle_for = Millis::from(self.facts.idle_for).min(since_step);
        ProcessHealth { signals: Signals { since_step, ..self.signals.clone() }, state, idle_for }
    }
}

impl Facts {
    fn examine(&mut self, pid: i32, now: Instant) -> ProcessState {
        if self.window_start.as_ref().is_none_or(|start| now >= start.at + WORK_WINDOW) {
            let end = Activity::read(pid);
            self.idle_for = match (&self.window_start, &end) {
                (Some(start), Some(end)) if !end.has_worked_since(start) => {
                    self.idle_for + end.at.duration_since(start.at)
                }
                _ => Duration::ZERO,
            };
            self.window_start = end;
        }

        let Some(stat) = ProcessStat::read(pid) else { return ProcessState::Running };
        let run_time = RunTime::read(pid, pid);
        let state = (stat.state, run_time);
        self.state.take_if(|(earlier, _)| *earlier != state);
        let (_, since) = self.state.get_or_insert((state, now));
        let lasted = now.duration_since(*since).into();
        match stat.state {
            'T' => ProcessState::Stopped(lasted),
            't' => ProcessState::Traced,
            'D' if run_time.is_some() => ProcessState::Uninterruptible(lasted),
            // Its forked children may keep its connection open.
            'Z' => ProcessState::Ended,
            _ => ProcessState::Running,
        }
    }
}

/// Limits the size of signals, and makes their texts safe to show.
fn bounded(mut signals: Signals) -> Signals {
    if signals.groups.len() > MAX_GROUPS {
        signals.groups.sort_by_key(|group| group.unfinished.is_none());
        signals.groups.truncate(MAX_GROUPS);
    }
    signals.samples.truncate(MAX_SAMPLES);

    let mut texts: Vec<&mut String> = signals.unshared_folder.iter_mut().collect();
    texts.extend(signals.resume_difference.as_mut().map(|difference| &mut difference.subject));
    let mut places: Vec<&mut Place> = signals.place.iter_mut().collect();
    places.extend(signals.transfer.as_mut().and_then(|transfer| transfer.place.as_mut()));
    for group in &mut signals.groups {
        texts.push(&mut group.name);
        if let Some(collective) = &mut group.unfinished {
            texts.push(&mut collective.operation);
            places.extend(&mut collective.place);
        }
    }
    for place in places {
        texts.push(&mut place.line);
        texts.extend(&mut place.call);
    }
    for text in texts {
        *text = sanitize_text(text);
    }
    signals
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use muster_tests::until;
    use serde_json::{Value, json};

    use super::*;
    use crate::Frame;

    /// The real one is tested in its own crate.
    const READER: StackReader = |_| Ok(vec![Frame::new("train", "/project/train.py", 3)]);

    fn send(observers: &mut Observers, pid: Option<i32>, message: &Value) -> u64 {
        let connection = observers.connect();
        observers.receive(connection, pid, message.to_string().as_bytes());
        observers.admit(|pid| pid != 1);
        connection
    }

    #[test]
    fn an_ended_process_counts_until_the_program_starts_its_rank_again() {
        let mut observers = Observers::default();
        let signals = |steps: u64| json!({"signals": {"rank": 3, "steps": steps}});
        let reported = |observers: &mut Observers| -> Vec<_> {
            let report = observers.report(Instant::now(), READER);
            report.iter().map(|process| (process.signals.steps, process.state)).collect()
        };

        let first = send(&mut observers, None, &signals(7));
        observers.disconnect(first);
        send(&mut observers, Some(1), &signals(8));
        assert_eq!(reported(&mut observers), [(7, ProcessState::Ended)]);
        send(&mut observers, None, &signals(9));
        assert_eq!(reported(&mut observers), [(9, ProcessState::Running)]);
        observers.adopted();
        assert_eq!(reported(&mut observers), []);
    }

    #[test]
    fn input_is_bounded_and_only_the_first_failure_is_kept() {
        let mut observers = Observers::default();
        send(&mut observers, None, &json!({"failure": "first\u{1b}"}));
        send(&mut observers, None, &json!("nonsense"));
        let groups = vec![json!({"name": "a\nb", "begun": 1}); 2 * MAX_GROUPS];
        for _ in 0..=MAX_PROCESSES {
            let signals = json!({"signals": {"groups": groups, "since_step": u64::MAX}});
            send(&mut observers, None, &signals);
        }

        let report = observers.report(Instant::now(), READER);
        assert_eq!(report.len(), MAX_PROCESSES);
        assert_eq!(report[0].signals.groups.len(), MAX_GROUPS);
        assert_eq!(report[0].signals.groups[0].name, "a b");
        assert_eq!(observers.failure.as_deref(), Some("first "));
    }

    #[test]
    fn a_stopped_process_is_idle_and_its_place_is_read_from_outside() {
        let program = "import os, signal\nprint(flush=True)\nos.kill(os.getpid(), signal.SIGSTOP)";
        let mut python = Command::new("python3");
        let mut child = python.args(["-c", program]).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let pid = child.id().cast_signed();
        until("it has stopped", || ProcessStat::read(pid).filter(|stat| stat.state == 'T'));
        let mut observers = Observers::default();
        send(&mut observers, Some(pid), &json!({"signals": {}}));

        // Times count from the first examination, which may already find the place.
        let mut now = Instant::now() + WORK_WINDOW;
        observers.report(now, READER);
        // Idle time is measured with the real clock, and two reports may be within a millisecond.
        let health = until("it is idle and its place is known", || {
            now += WORK_WINDOW;
            let health = observers.report(now, READER).pop()?;
            (health.idle_for > Millis(0) && health.signals.place.is_some()).then_some(health)
        });
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(matches!(health.state, ProcessState::Stopped(Millis(9000..))), "{health:?}");
        assert_eq!(health.signals.place.unwrap().line, "train.py:3");
    }
}
