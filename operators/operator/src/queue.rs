//! The jobs that are due for a reconciliation. A job is in the queue at most once, and never runs
//! twice at a time.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};

use muster_model::Uid;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Queue {
    ready: VecDeque<Uid>,
    /// The jobs in `ready`, and the running ones that have changed meanwhile.
    changed: HashSet<Uid>,
    running: HashSet<Uid>,
    timers: BTreeSet<(Instant, Uid)>,
    timer_of: HashMap<Uid, Instant>,
}

impl Queue {
    pub(crate) fn push(&mut self, job: &Uid) {
        if !self.changed.contains(job) {
            self.changed.insert(job.clone());
            if !self.running.contains(job) {
                self.ready.push_back(job.clone());
            }
        }
    }

    /// Takes the next job. The caller must [`Self::finish`] it.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<Uid> {
        while let Some((_, job)) = self.timers.first().filter(|(at, _)| *at <= now).cloned() {
            self.set_timer(&job, None);
            self.push(&job);
        }
        let job = self.ready.pop_front()?;
        self.changed.remove(&job);
        self.running.insert(job.clone());
        Some(job)
    }

    pub(crate) fn finish(&mut self, job: &Uid, wake: Option<Instant>) {
        self.running.remove(job);
        self.set_timer(job, wake);
        if self.changed.contains(job) {
            self.ready.push_back(job.clone());
        }
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    fn set_timer(&mut self, job: &Uid, at: Option<Instant>) {
        if let Some(old) = self.timer_of.remove(job) {
            self.timers.remove(&(old, job.clone()));
        }
        if let Some(at) = at {
            self.timer_of.insert(job.clone(), at);
            self.timers.insert((at, job.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_job_that_changes_while_it_runs_is_run_once_more_afterwards() {
        let mut queue = Queue::default();
        let job = Uid("a".into());
        let now = Instant::now();
        queue.push(&job);
        assert_eq!(queue.pop(now), Some(job.clone()));
        queue.push(&job);
        queue.push(&job);
        assert_eq!(queue.pop(now), None);
        queue.finish(&job, None);
        assert_eq!(queue.pop(now), Some(job.clone()));
        let later = now + Duration::from_secs(1);
        queue.finish(&job, Some(later));
        assert_eq!((queue.pop(now), queue.next_timer()), (None, Some(later)));
        assert_eq!((queue.pop(later), queue.next_timer()), (Some(job), None));
    }
}
