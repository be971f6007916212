//! Compares the order with one that looks at all jobs for every turn.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed};

use super::*;
use crate::line::{Class, Position};
use crate::quotas::QueueId;

const HOUR: u64 = 3_600_000;
const NOW: Timestamp = Timestamp(8 * HOUR);
const USERS: usize = 4;
const QUEUES: usize = 6;

#[derive(Debug, Clone, Copy)]
enum Outcome {
    Start,
    AwaitRoom,
    SkipRow,
    SkipLonger,
    SkipClass,
}

/// A job that is still in line.
struct Waiting {
    position: Position,
    /// Whether each lane has skipped it.
    is_skipped: [bool; 2],
}

/// Quotas in which a job borrows more the larger it is and the more its queue and its cohort have
/// started.
struct Shares {
    positions: Vec<Position>,
    charges: [u64; QUEUES],
}

impl Shares {
    fn precedence(&self, job: JobId, basis: ShareBasis) -> Precedence {
        let Class { queue, shape, .. } = self.positions[job.0 as usize].class;
        let queue = queue.map_or(0, QueueId::index);
        let size = if basis == ShareBasis::WithoutJob { 0 } else { shape };
        let of_cohort = self.charges[queue] + self.charges[queue ^ 1];
        Precedence::of_share((of_cohort + size).saturating_sub(3))
    }
}

/// The best job of a lane, with its offer.
fn first(jobs: &[Waiting], lane: Lane, scale: &Scale, ranking: Ranking<'_>) -> Option<Offer> {
    let best = |queue: Option<QueueId>, lane: Lane| {
        let in_line = jobs.iter().filter(|job| !job.is_skipped[lane as usize]);
        let positions = in_line.map(|job| job.position).filter(|job| job.class.queue == queue);
        let keys = positions.filter_map(|job| {
            let (group, row) = job.keys();
            let is_ahead = |other: &Waiting| {
                other.position.keys() == (group, row) && other.position.entry < job.entry
            };
            if jobs.iter().any(is_ahead) {
                return None;
            }
            let is_pinned = scale.turns.pinned.contains(&job.entry.job);
            scale.key(&group, row.user, &job.entry, lane, is_pinned)
        });
        keys.min()
    };
    let queues: BTreeSet<_> = jobs.iter().map(|job| job.position.class.queue).collect();
    let offers = |queue| LANES.map(|lane| best(queue, lane).map(|key| offer_for(key, ranking)));
    queues.into_iter().filter_map(|queue| defer_to_pinned(offers(queue))[lane as usize]).min()
}

fn apply(outcome: Outcome, turn: &Turn, order: &mut Order<'_>, jobs: &mut Vec<Waiting>) {
    let own = jobs.iter().find(|job| job.position.entry.job == turn.job).unwrap().position;
    let (group, row) = own.keys();
    let skipped_from = match outcome {
        Outcome::Start | Outcome::AwaitRoom => {
            match outcome {
                Outcome::Start => order.count_start(turn, own.user, 1),
                _ => order.count_charge(),
            }
            order.pass(turn);
            return jobs.retain(|job| job.position.entry.job != turn.job);
        }
        Outcome::SkipRow => {
            order.skip_row(turn);
            Millis(u64::MAX)
        }
        Outcome::SkipLonger => {
            order.skip_longer(turn);
            row.time_limit
        }
        Outcome::SkipClass => {
            order.skip_class(turn);
            Millis(0)
        }
    };

    jobs.retain(|job| job.position.keys() != (group, row));
    for job in jobs {
        let (its_group, its_row) = job.position.keys();
        if its_group == group && its_row.time_limit >= skipped_from {
            job.is_skipped[..=turn.lane as usize].fill(true);
        }
    }
}

prop_compose! {
    /// The first three queues have one user, and the last is a StrictFIFO queue.
    fn position()(
        (queue, user, shape) in (0..QUEUES, 0..USERS, 1..4u64),
        (priority, hours, minute) in (select(vec![0, 0, 0, 1]), 1..3u64, 0..480u64),
        is_preemptible in prop::bool::weighted(0.1),
        earlier_minutes in select(vec![0, 0, 0, 20, 90]),
    ) -> Position {
        let since = Timestamp(minute * 60_000);
        let had_turn = is_preemptible && earlier_minutes > 30;
        let seniority = if had_turn { Seniority::HadTurn } else { Seniority::New };
        let class = Class { priority, shape, seniority, is_preemptible, ..Class::default() };
        Position {
            class: Class { queue: Some(QueueId::of_index(queue)), ..class },
            is_strict_fifo: queue == QUEUES - 1,
            user: UserId(if queue < 3 { 0 } else { user }),
            time_limit: Millis(hours * HOUR),
            entry: Entry {
                priority: Reverse(priority),
                place: since,
                job: JobId(0),
                waiting_since: since.plus(Millis(earlier_minutes * 60_000)),
            },
        }
    }
}

fn read_fronts(line: &Line) {
    for group in line.groups.values() {
        let time_limits = group.rows.iter().map(|row| row.key.time_limit);
        assert_eq!(Some(group.front().shortest_time_limit), time_limits.min());
    }
}

fn outcome() -> impl Strategy<Value = Outcome> {
    let others = [Outcome::AwaitRoom, Outcome::SkipRow, Outcome::SkipLonger, Outcome::SkipClass];
    prop_oneof![Just(Outcome::Start), select(others.to_vec())]
}

proptest! {
    #![proptest_config(Config {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Config::default()
    })]

    #[test]
    fn each_turn_goes_to_the_job_that_a_search_of_all_jobs_finds(
        mut positions in prop::collection::vec(position(), 1..40),
        mut departed in prop::collection::vec(position(), 0..20),
        outcomes in prop::collection::vec(outcome(), 40),
        usage in prop::collection::vec(0..10_000u64, USERS),
        pinned in prop::collection::btree_set((0..40u64).prop_map(JobId), 0..6),
    ) {
        // The fronts are read between all changes, as they are by earlier rounds.
        let mut line = Line::default();
        for (id, position) in (0..).map(JobId).zip(positions.iter_mut().chain(&mut departed)) {
            position.entry.job = id;
            line.insert(position);
            read_fronts(&line);
        }
        for position in &departed {
            line.remove(position);
            read_fronts(&line);
        }

        let waiting = |position: &Position| Waiting { position: *position, is_skipped: [false; 2] };
        let mut jobs: Vec<Waiting> = positions.iter().map(waiting).collect();
        let mut shares = Shares { positions, charges: [0; QUEUES] };
        let group_of = |job: JobId| Some(shares.positions.get(job.0 as usize)?.keys().0);
        let mut order = Order::new(&line, NOW, usage, Turns { owed: 0, pinned }, group_of);

        for outcome in outcomes {
            let ranking: Ranking<'_> = &|job, basis| shares.precedence(job, basis);
            let turn = order.next(ranking);
            for lane in LANES {
                let found = order.first(lane, ranking);
                let found = found.map(|turn| (turn.job, turn.turn_priority.precedence));
                let expected = first(&jobs, lane, &order.scale, ranking);
                prop_assert_eq!(found, expected.map(|offer| (offer.key.job, offer.precedence)));
            }

            let Some(turn) = turn else { break };
            apply(outcome, &turn, &mut order, &mut jobs);
            if matches!(outcome, Outcome::Start | Outcome::AwaitRoom) {
                let queue = shares.positions[turn.job.0 as usize].class.queue;
                shares.charges[queue.map_or(0, QueueId::index)] += 1;
            }
        }
    }
}
