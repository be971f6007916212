//! EASY backfill, the baseline for traces.
//!
//! Jobs start in the order of submission. The first that does not fit gets a reservation, and later
//! jobs pass it if their time limits show that they do not delay it. Nothing is preempted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use muster_model::{Millis, Timestamp};
use muster_scheduler::replay::{TraceJob, time_limit_for};

pub(crate) const GPUS_PER_NODE: u32 = 8;

/// What the scheduler knows of a job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    nodes: usize,
    /// Of each node.
    gpus: u32,
    time_limit: Millis,
}

struct Running {
    request: Request,
    nodes: Vec<usize>,
}

struct Reservation {
    due: Timestamp,
    /// The GPUs of each node that the reserved job leaves free when it is due.
    spare: Vec<u32>,
}

struct Easy<'t> {
    trace: &'t [TraceJob],
    now: Timestamp,
    free: Vec<u32>,
    /// Indexes into the trace, the oldest first.
    waiting: BTreeMap<Request, VecDeque<usize>>,
    /// By the time at which their limit ends.
    running: BTreeMap<(Timestamp, usize), Running>,
    /// The true ends, with the keys of `running`.
    ends: BTreeSet<(Timestamp, (Timestamp, usize))>,
    waits: Vec<Millis>,
}

/// The wait of each job. The trace is in the order of submission, and each job fits the cluster.
pub(crate) fn waits(trace: &[TraceJob], gpus: u32) -> Vec<Millis> {
    let mut easy = Easy {
        trace,
        now: Timestamp(0),
        free: vec![GPUS_PER_NODE; (gpus / GPUS_PER_NODE) as usize],
        waiting: BTreeMap::new(),
        running: BTreeMap::new(),
        ends: BTreeSet::new(),
        waits: vec![Millis(0); trace.len()],
    };

    let mut arrivals = trace.iter().enumerate().peekable();
    loop {
        let arrival = arrivals.peek().map(|(_, job)| job.submitted);
        let end = easy.ends.first().map(|(end, _)| *end);
        let Some(now) = arrival.into_iter().chain(end).min() else { break };
        easy.now = now;
        easy.release();
        while let Some((index, job)) = arrivals.next_if(|(_, job)| job.submitted <= now) {
            easy.waiting.entry(Request::of(job)).or_default().push_back(index);
        }
        easy.schedule();
    }
    assert!(easy.waiting.values().all(VecDeque::is_empty), "a job is larger than the cluster");
    easy.waits
}

impl Request {
    fn of(job: &TraceJob) -> Self {
        let gpus = job.gpu_millis.div_ceil(1000) as u32;
        let nodes = gpus.div_ceil(GPUS_PER_NODE);
        let time_limit = time_limit_for(job.duration).unwrap_or(Millis(u64::MAX));
        Self { nodes: nodes as usize, gpus: gpus.div_ceil(nodes), time_limit }
    }

    /// The fullest nodes with enough room.
    fn best_fit(self, room: impl Iterator<Item = u32>) -> Option<Vec<usize>> {
        let mut nodes: Vec<_> = room.zip(0..).filter(|(room, _)| *room >= self.gpus).collect();
        nodes.sort_unstable();
        Some(nodes.get(..self.nodes)?.iter().map(|(_, node)| *node).collect())
    }
}

impl Easy<'_> {
    fn release(&mut self) {
        while let Some((_, key)) = self.ends.first().copied().filter(|(end, _)| *end <= self.now) {
            self.ends.pop_first();
            let Running { request, nodes } = self.running.remove(&key).expect("a running job");
            for node in nodes {
                self.free[node] += request.gpus;
            }
        }
    }

    fn schedule(&mut self) {
        let oldest = |(request, jobs): (&Request, &VecDeque<usize>)| {
            Some(Reverse((*jobs.front()?, *request)))
        };
        let mut line: BinaryHeap<_> = self.waiting.iter().filter_map(oldest).collect();
        let mut blocked = None;
        let mut reservation = None;
        while let Some(Reverse((job, request))) = line.pop() {
            let Some(mut nodes) = request.best_fit(self.free.iter().copied()) else {
                blocked.get_or_insert(request);
                continue;
            };

            if let Some(blocked) = blocked {
                let Reservation { due, spare } =
                    reservation.get_or_insert_with(|| self.reserve(blocked));
                if self.now.plus(request.time_limit) > *due {
                    let room = self.free.iter().zip(&*spare).map(|(free, spare)| *free.min(spare));
                    let Some(beside) = request.best_fit(room) else { continue };
                    nodes = beside;
                    for node in &nodes {
                        spare[*node] -= request.gpus;
                    }
                }
            }

            self.start(job, Running { request, nodes });
            let jobs = self.waiting.entry(request).or_default();
            jobs.pop_front();
            line.extend(oldest((&request, jobs)));
        }
    }

    fn reserve(&self, request: Request) -> Reservation {
        let mut spare = self.free.clone();
        let mut usable = spare.iter().filter(|room| **room >= request.gpus).count();
        let mut due = self.now;
        for (&(limit, _), running) in &self.running {
            if usable >= request.nodes && limit > due {
                break;
            }
            due = limit;
            for node in &running.nodes {
                let was_usable = spare[*node] >= request.gpus;
                spare[*node] += running.request.gpus;
                usable += usize::from(!was_usable && spare[*node] >= request.gpus);
            }
        }
        for node in request.best_fit(spare.iter().copied()).expect("a job that fits the cluster") {
            spare[node] -= request.gpus;
        }
        Reservation { due, spare }
    }

    fn start(&mut self, job: usize, running: Running) {
        for node in &running.nodes {
            self.free[*node] -= running.request.gpus;
        }
        let key = (self.now.plus(running.request.time_limit), job);
        self.ends.insert((self.now.plus(self.trace[job].duration), key));
        self.running.insert(key, running);
        self.waits[job] = self.now.since(self.trace[job].submitted);
    }
}
