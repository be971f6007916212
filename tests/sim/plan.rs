//! The parameters of a run, which the seed determines before it starts.

use crate::rng::Rng;
use crate::time::Span;

/// Fault rates, as chances in 10,000 per 100 ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Rates {
    /// A member's process is killed, or its power is cut.
    pub(crate) member_crash: u64,
    /// A member is paused for a while.
    pub(crate) member_pause: u64,
    /// A member's clock steps.
    pub(crate) clock_step: u64,
    /// A member's disk becomes slow for a while.
    pub(crate) slow_disk: u64,
    /// A member's disk is full for a while.
    pub(crate) full_disk: u64,
    /// Members, agents or clients cannot reach each other.
    pub(crate) partition: u64,
    /// An agent's process is killed.
    pub(crate) agent_crash: u64,
    /// An agent is paused for a while.
    pub(crate) agent_pause: u64,
    /// An agent's machine restarts: its processes are gone.
    pub(crate) reboot: u64,
    /// An agent's machine is permanently destroyed.
    pub(crate) destroy: u64,
    /// A running program is killed from outside.
    pub(crate) kill_program: u64,
    /// The GPU of a running program breaks.
    pub(crate) gpu_fault: u64,
    /// The leadership is handed over on request.
    pub(crate) transfer: u64,
    /// A member is added or removed.
    pub(crate) membership: u64,
    /// A member gets a false report that the leader's process has died.
    pub(crate) false_death: u64,
}

/// The behaviour of links. Rates are chances in 10,000.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Links {
    /// The usual longest delay.
    pub(crate) delay: Span,
    /// The longest delay of a packet that is late.
    pub(crate) late: Span,
    /// The rate of late packets.
    pub(crate) lateness: u64,
    pub(crate) loss: u64,
    pub(crate) duplicate: u64,
}

/// The behaviour of programs. Rates are chances in 10,000.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Programs {
    /// The rate of programs that fail.
    pub(crate) fails: u64,
    /// The rate of programs that ignore a stop request until they are killed.
    pub(crate) hangs: u64,
    /// The rate of programs whose preparation fails.
    pub(crate) unprepared: u64,
    /// The shortest and longest running time.
    pub(crate) shortest: Span,
    pub(crate) longest: Span,
    /// The longest preparation time.
    pub(crate) preparation: Span,
}

/// The parameters of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// Members at the start.
    pub(crate) members: u64,
    pub(crate) agents: usize,
    pub(crate) clients: usize,
    /// The duration of the fault phase.
    pub(crate) fault_phase: Span,
    pub(crate) rates: Rates,
    pub(crate) links: Links,
    pub(crate) programs: Programs,
    /// Whether programs report steps and save checkpoints.
    pub(crate) trains: bool,
    /// Whether jobs compete for GPUs, with queues and priorities.
    pub(crate) competes: bool,
    /// Whether services run beside the jobs.
    pub(crate) serves: bool,
    /// Clients submit nothing but one gang of this size.
    pub(crate) one_gang: Option<u32>,
    /// The length of an agent's lease.
    pub(crate) lease: Span,
    /// The longest that a link is cut.
    pub(crate) longest_cut: Span,
    /// Whether a paused member resumes while it is still partitioned from the others.
    pub(crate) resumes_partitioned: bool,
    /// The agents' self-fencing timeout: they stop their replicas this long after the leader's last
    /// reply.
    pub(crate) cut_off: Option<Span>,
    /// Whether agents watch the replicas of other nodes.
    pub(crate) watches: bool,
    /// The chance in 10,000 that a member crash is a power cut, which leaves its connections open.
    pub(crate) power_cut: u64,
    /// Whether destroyed machines are removed only after the fault phase.
    pub(crate) lazy_operator: bool,
    /// Entries between snapshots, and entries kept before one.
    pub(crate) snapshot_every: u64,
    pub(crate) snapshot_tail: u64,
    /// The longest pause between two requests of a client.
    pub(crate) think: Span,
}

impl Plan {
    /// The plan of a seed.
    pub(crate) fn of(seed: u64) -> Self {
        let mut rng = Rng::new(seed, "plan");
        // Disable each kind of fault in some runs, because faults can mask each other.
        let mut rate = |highest: u64| if rng.hits(2500) { 0 } else { rng.between(0, highest) };
        let rates = Rates {
            member_crash: rate(300),
            member_pause: rate(300),
            clock_step: rate(300),
            slow_disk: rate(150),
            full_disk: rate(80),
            partition: rate(400),
            agent_crash: rate(300),
            agent_pause: rate(200),
            reboot: rate(60),
            destroy: rate(25),
            kill_program: rate(150),
            // Half of the runs with GPUs.
            gpu_fault: if seed % 6 == 4 { 300 } else { 0 },
            transfer: rate(150),
            membership: rate(150),
            // After a false report, members ignore true ones for a while.
            false_death: if seed.is_multiple_of(4) { 200 } else { 0 },
        };

        let links = Links {
            delay: rng.span(Span::micros(300), Span::millis(30)),
            late: rng.span(Span::millis(50), Span::seconds(2)),
            lateness: rng.between(0, 300),
            loss: rng.between(0, 500),
            duplicate: rng.between(0, 300),
        };

        let programs = Programs {
            fails: rng.between(0, 3000),
            hangs: rng.between(0, 3000),
            unprepared: rng.between(0, 500),
            shortest: Span::millis(20),
            longest: rng.span(Span::seconds(2), Span::seconds(25)),
            preparation: rng.span(Span::millis(20), Span::seconds(4)),
        };

        Self {
            seed,
            members: [1, 3, 3, 3, 5][rng.between(0, 4) as usize],
            agents: rng.between(1, 6) as usize,
            clients: rng.between(1, 3) as usize,
            fault_phase: rng.span(Span::seconds(25), Span::seconds(70)),
            rates,
            links,
            programs,
            trains: seed % 8 == 7,
            competes: seed % 3 == 1,
            serves: seed % 4 == 2,
            one_gang: None,
            lease: rng.span(Span::millis(1500), Span::seconds(8)),
            longest_cut: if Rng::new(seed, "cuts").hits(3000) {
                Span::seconds(60)
            } else {
                Span::seconds(15)
            },
            resumes_partitioned: Rng::new(seed, "going on").hits(4000),
            cut_off: {
                let mut promise_rng = Rng::new(seed, "promises");
                let after = promise_rng.span(Span::seconds(4), Span::seconds(25));
                (!promise_rng.hits(2000)).then_some(after)
            },
            watches: Rng::new(seed, "watchers").hits(7000),
            power_cut: Rng::new(seed, "power cuts").between(0, 10_000),
            lazy_operator: Rng::new(seed, "operator").hits(5000),
            snapshot_every: rng.between(10, 150),
            snapshot_tail: rng.between(0, 40),
            think: rng.span(Span::millis(200), Span::seconds(4)),
        }
    }

    /// Returns a fault-free cluster of three, to which scenarios add their own faults.
    pub(crate) fn quiet(seed: u64) -> Self {
        let links = Links {
            delay: Span::millis(5),
            late: Span::millis(5),
            lateness: 0,
            loss: 0,
            duplicate: 0,
        };

        let programs = Programs {
            fails: 0,
            hangs: 0,
            unprepared: 0,
            shortest: Span::millis(20),
            longest: Span::seconds(5),
            preparation: Span::millis(200),
        };

        Self {
            seed,
            members: 3,
            agents: 3,
            clients: 2,
            fault_phase: Span::seconds(30),
            rates: Rates::default(),
            links,
            programs,
            trains: false,
            competes: false,
            serves: false,
            one_gang: None,
            lease: Span::seconds(2),
            longest_cut: Span::seconds(15),
            resumes_partitioned: false,
            cut_off: Some(Span::seconds(10)),
            watches: false,
            power_cut: 0,
            lazy_operator: true,
            snapshot_every: 50,
            snapshot_tail: 10,
            think: Span::millis(500),
        }
    }
}
