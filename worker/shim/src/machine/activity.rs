//! Whether a process and its descendants work or only wait, by the scheduler's statistics.
//!
//! A waiting process is never completely still: gloo polls every 10 ms, and a `DataLoader` every
//! 5 s. So each kind of thread has its own threshold.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use super::processes;

pub(crate) const OBSERVER_THREAD: &str = "muster-observer";
const COMMUNICATION_THREADS: [&str; 6] =
    ["gloo_", "pt_gloo", "pt_nccl", "pt_tcpstore", "NCCL", "cuda"];
const BACKWARD_THREADS: &str = "pt_autograd";

/// A main thread that runs this often is working, however briefly, as in a slow download.
const TRICKLE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The main thread of the process.
    Main,
    /// The main thread of a descendant.
    Descendant,
    /// Runs the backward pass on a device.
    Backward,
    Communication,
    Other,
}

/// What a thread has run so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RunTime {
    cpu: Duration,
    slices: u64,
}

impl RunTime {
    /// Returns `None` if the thread has ended, or the kernel keeps no statistics.
    pub(crate) fn read(pid: i32, thread: i32) -> Option<Self> {
        let text = fs::read_to_string(format!("/proc/{pid}/task/{thread}/schedstat")).ok()?;
        let mut fields = text.split_ascii_whitespace().map(str::parse);
        let cpu = Duration::from_nanos(fields.next()?.ok()?);
        let slices = fields.nth(1)?.ok()?;
        (slices > 0).then_some(Self { cpu, slices })
    }
}

/// The threads of a process and its descendants at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Activity {
    pub(crate) at: Instant,
    threads: BTreeMap<i32, (Role, RunTime)>,
}

impl Activity {
    /// Returns `None` if the process cannot be read.
    pub(crate) fn read(root: i32) -> Option<Self> {
        let descendants = processes::sample_descendants(root);
        let mut threads = BTreeMap::new();
        for pid in descendants.iter().map(|process| process.pid.as_raw_pid()).chain([root]) {
            for folder in processes::threads(pid) {
                let id = folder.file_name()?.to_str()?.parse().ok()?;
                let name = fs::read_to_string(folder.join("comm")).unwrap_or_default();
                let role = match name.trim_end() {
                    _ if id == root => Role::Main,
                    _ if id == pid => Role::Descendant,
                    OBSERVER_THREAD => continue,
                    name if name.starts_with(BACKWARD_THREADS) => Role::Backward,
                    name if COMMUNICATION_THREADS.iter().any(|it| name.starts_with(it)) => {
                        Role::Communication
                    }
                    _ if polls_like_gloo(&folder) => Role::Communication,
                    _ => Role::Other,
                };
                threads.extend(RunTime::read(pid, id).map(|time| (id, (role, time))));
            }
        }
        threads.contains_key(&root).then(|| Self { at: Instant::now(), threads })
    }

    pub(crate) fn has_worked_since(&self, earlier: &Self) -> bool {
        self.workers_since(earlier).next().is_some()
    }

    /// Like [`Self::has_worked_since`], without the threads that spin while they wait for a GPU.
    pub(crate) fn has_worked_in_background_since(&self, earlier: &Self) -> bool {
        self.workers_since(earlier).any(|role| matches!(role, Role::Descendant | Role::Other))
    }

    /// Returns the role of each thread that has worked. To start or to end is a process's work.
    fn workers_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Role> {
        let window = self.at.duration_since(earlier.at);
        let working = self.threads.iter().filter(move |(id, (role, now))| {
            let before = earlier.threads.get(id).map(|(_, time)| *time);
            // A thread that happens to run cannot be recognized by its wait.
            let was_polling = earlier.threads.get(id).is_some_and(|it| it.0 == Role::Communication);
            let role = if was_polling { Role::Communication } else { *role };
            let is_new = before.is_none();
            let before = before.unwrap_or_default();
            let share = now.cpu.saturating_sub(before.cpu).div_duration_f64(window);
            let slices = now.slices.saturating_sub(before.slices) as f64;
            match role {
                Role::Main | Role::Descendant => {
                    is_new || share >= 0.01 || slices >= window.div_duration_f64(TRICKLE_INTERVAL)
                }
                Role::Backward | Role::Other => share >= 0.001,
                Role::Communication => share >= 0.03,
            }
        });
        let ended = earlier
            .threads
            .iter()
            .filter(|(id, (role, _))| *role == Role::Descendant && !self.threads.contains_key(id));
        working.chain(ended).map(|(_, (role, _))| *role)
    }
}

/// Older versions of torch do not name gloo's thread, which waits in `epoll` for 10 ms at a time.
fn polls_like_gloo(thread: &Path) -> bool {
    let read = |name| fs::read_to_string(thread.join(name)).unwrap_or_default();
    let wait = read("wchan");
    (wait.contains("epoll") || wait == "ep_poll")
        && read("syscall").split(' ').nth(4) == Some("0xa")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the two ends of 10 s in which one thread has run for `millis` in `slices`.
    fn window(role: Role, millis: u64, slices: u64) -> [Activity; 2] {
        let at = Instant::now();
        let time = RunTime { cpu: Duration::from_millis(millis), slices };
        [(at, RunTime::default()), (at + Duration::from_secs(10), time)]
            .map(|(at, time)| Activity { at, threads: [(1, (role, time))].into() })
    }

    #[test]
    fn polling_is_no_work() {
        for (case, role, millis, slices, is_work) in [
            ("computes", Role::Main, 100, 1, true),
            ("downloads slowly", Role::Main, 1, 5, true),
            ("waits for a batch", Role::Main, 1, 2, false),
            ("a worker waits for an index", Role::Descendant, 1, 2, false),
            ("uploads", Role::Other, 10, 1, true),
            ("a timer", Role::Other, 5, 100, false),
            ("gloo polls", Role::Communication, 100, 1000, false),
            ("gloo transfers", Role::Communication, 300, 1000, true),
        ] {
            let [earlier, later] = window(role, millis, slices);
            assert_eq!(later.has_worked_since(&earlier), is_work, "{case}");
        }
    }

    #[test]
    fn an_unnamed_thread_that_polls_like_gloo_is_recognized() {
        let program = "import select, threading\n\
            def poll():\n while True: select.epoll().poll(0.0095)\n\
            threading.Thread(target=poll).start()";
        let mut child =
            std::process::Command::new("python3").args(["-c", program]).spawn().unwrap();
        muster_tests::until("it polls", || {
            let activity = Activity::read(child.id().cast_signed())?;
            activity.threads.values().any(|(role, _)| *role == Role::Communication).then_some(())
        });
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn a_descendant_that_starts_or_ends_is_work() {
        for without in 0..2 {
            let mut ends = window(Role::Descendant, 0, 0);
            ends[without].threads.clear();
            assert!(ends[1].has_worked_since(&ends[0]));
        }
    }

    #[test]
    fn spinning_for_a_device_is_no_background_work() {
        for (role, is_work) in [(Role::Main, false), (Role::Backward, false), (Role::Other, true)] {
            let [earlier, later] = window(role, 10_000, 100);
            assert_eq!(later.has_worked_in_background_since(&earlier), is_work);
        }
    }
}
