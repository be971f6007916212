//! Regression scenarios for bugs that the simulator found, and the expected outcomes of specific
//! faults.

use crate::plan::{Links, Plan, Programs, Rates};
use crate::run::{Report, RunOptions, run};
use crate::time::Span;

/// Returns the number of seeds per scenario.
fn seeds() -> u64 {
    if std::env::var_os("MUSTER_TEST_LONG").is_some() { 8 } else { 2 }
}

fn run_seeds(plan: impl Fn(Plan) -> Plan) -> Vec<Report> {
    let run_seed = |seed| run(plan(Plan::quiet(seed)), RunOptions::default());
    (0..seeds())
        .map(run_seed)
        .collect::<Result<_, _>>()
        .unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
#[ignore = "long: simulates a long time"]
fn without_trouble_one_leader_leads_and_nobody_waits() {
    for report in run_seeds(|plan| plan) {
        assert!(report.counts.accepted > 20, "{report:?}");
        assert_eq!(report.counts.unknown, 0, "a request was given up without need: {report:?}");
        // A joining member does not take over leadership.
        assert_eq!(report.terms, 1, "{report:?}");
    }
}

/// Regression: a leader with a full disk and a due timer kept restarting its leadership transfer
/// without sending the messages for it.
#[test]
#[ignore = "long: simulates many faults"]
fn a_full_disk_with_a_timer_that_is_due_does_not_make_the_leader_spin() {
    let rates = Rates { full_disk: 500, ..Rates::default() };
    let programs = |programs| Programs { fails: 5000, ..programs };
    let reports = run_seeds(|plan| Plan { rates, programs: programs(plan.programs), ..plan });
    assert!(reports.iter().any(|report| report.terms > 1), "no leader made way for another");
}

/// Regression: the first message of an abandoned session arrived after the agent's next session had
/// opened. The old session took over the node and went silent, so the node counted as lost without
/// the agent noticing.
#[test]
fn a_session_that_comes_late_does_not_cut_its_agent_off() {
    let late = |links| Links { lateness: 3000, late: Span::seconds(5), ..links };
    let rates = Rates { agent_pause: 200, transfer: 200, ..Rates::default() };
    run_seeds(|plan| Plan { links: late(plan.links), rates, ..plan });
}

/// Members that were down for long get a snapshot, because the log is compacted early.
#[test]
#[ignore = "long: simulates many faults"]
fn members_far_behind_get_a_snapshot_and_go_on_from_it() {
    let rates = Rates { member_crash: 300, ..Rates::default() };
    let reports = run_seeds(|plan| Plan { rates, snapshot_every: 5, snapshot_tail: 0, ..plan });
    assert!(reports.iter().map(|report| report.installs).sum::<u64>() > 2 * seeds());
}

#[test]
#[ignore = "long: simulates many faults"]
fn members_come_and_go_while_everything_else_goes_on() {
    let rates = Rates { membership: 400, member_crash: 50, ..Rates::default() };
    let reports = run_seeds(|plan| Plan { rates, ..plan });
    let left: u64 = reports.iter().map(|report| report.counts.members_left).sum();
    assert!(left > seeds(), "only {left} members have left");
}

/// A paused leader resumes before it learns of its successor, and clients query it at once.
#[test]
#[ignore = "long: simulates many faults"]
fn a_leader_that_stood_still_answers_no_read_from_what_it_knew() {
    let rates = Rates { member_pause: 600, ..Rates::default() };
    let think = Span::seconds(1);
    let fault_phase = Span::seconds(90);
    let reports = run_seeds(|plan| Plan {
        rates,
        resumes_partitioned: true,
        clients: 4,
        think,
        fault_phase,
        ..plan
    });
    let sum = |of: fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
    let terms = sum(|r| r.terms);
    let reads = sum(|r| r.counts.reads);
    assert!(terms > 5 * seeds() && reads > 50 * seeds(), "{terms} terms, {reads} reads");
}

/// With long partitions and no operator, partitioned agents stop their replicas before the gangs
/// start elsewhere.
#[test]
#[ignore = "long: simulates many faults"]
fn gangs_of_cut_off_nodes_start_elsewhere_without_an_operator() {
    let cut = |plan: Plan, cut_off| Plan {
        rates: Rates { partition: 600, ..Rates::default() },
        // Many programs run long enough to outlast the rescheduling of their gang unless they are
        // stopped.
        programs: Programs { longest: Span::seconds(60), ..plan.programs },
        agents: 5,
        fault_phase: Span::seconds(180),
        longest_cut: Span::seconds(60),
        cut_off,
        ..plan
    };
    let sum = |reports: &[Report], of: fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
    let reports = run_seeds(|plan| cut(plan, Some(Span::seconds(6))));
    let overdue = sum(&reports, |r| r.counts.overdue);
    let given_up = sum(&reports, |r| r.counts.given_up);
    assert!(overdue > 0 && given_up > 0, "{overdue} replicas stopped, {given_up} gangs given up");

    let reports = run_seeds(|plan| cut(plan, None));
    assert_eq!(sum(&reports, |r| r.counts.overdue + r.counts.given_up), 0, "nothing was promised");
}

/// The others notice because the dead leader's machine closes its connections.
#[test]
#[ignore = "long: simulates many faults"]
fn a_leader_whose_process_dies_is_replaced_before_its_silence_tells() {
    let rates = Rates { member_crash: 200, ..Rates::default() };
    let mut deaths = 0;
    let mut quick = 0;
    let mut seed = 0;
    // Not every seed hits a leader.
    while seed < seeds() || deaths < seeds() && seed < 100 {
        let report = run(Plan { rates, ..Plan::quiet(seed) }, RunOptions::default());
        let counts = report.unwrap_or_else(|failure| panic!("{failure}")).counts;
        deaths += counts.leader_deaths;
        quick += counts.quick_failovers;
        seed += 1;
    }
    assert!(deaths >= seeds() && quick + 1 >= deaths, "{quick} of {deaths} failovers were quick");
}

/// A member that wrongly believes the leader dead asks for pre-votes, which does not disturb the
/// leader.
#[test]
#[ignore = "long: simulates many faults"]
fn a_member_that_is_wrong_about_the_leaders_death_deposes_nobody() {
    let rates = Rates { false_death: 1000, ..Rates::default() };
    for report in run_seeds(|plan| Plan { rates, ..plan }) {
        assert_eq!(report.terms, 1, "{report:?}");
    }
}

#[test]
#[ignore = "long: simulates many faults"]
fn gangs_resume_from_whole_checkpoints_while_ranks_agents_and_leaders_die() {
    let rates = Rates {
        member_crash: 60,
        agent_crash: 60,
        partition: 30,
        kill_program: 500,
        ..Rates::default()
    };
    let programs = |programs| Programs { longest: Span::seconds(30), ..programs };
    let links = |links| Links { delay: Span::millis(30), ..links };
    let think = Span::seconds(4);
    let fault_phase = Span::seconds(90);
    let reports = run_seeds(|plan| Plan {
        trains: true,
        rates,
        think,
        fault_phase,
        links: links(plan.links),
        programs: programs(plan.programs),
        ..plan
    });
    let sum = |of: fn(&Report) -> usize| reports.iter().map(of).sum::<usize>();
    assert!(
        sum(|report| report.checkpoints) > 30 && sum(|report| report.fallbacks) > 0,
        "{reports:?}"
    );
    assert!(sum(|report| report.adoptions) > 10, "{reports:?}");
}

#[test]
#[ignore = "long: simulates many faults"]
fn a_large_gang_survives_the_death_of_ranks_agents_and_leaders() {
    let size = if std::env::var_os("MUSTER_TEST_LONG").is_some() { 1000 } else { 24 };
    let plan = Plan::quiet(1);
    let plan = Plan {
        one_gang: Some(size),
        trains: true,
        agents: 8,
        rates: Rates { member_crash: 80, agent_crash: 40, kill_program: 60, ..plan.rates },
        programs: Programs {
            shortest: Span::seconds(64),
            longest: Span::seconds(65),
            ..plan.programs
        },
        fault_phase: Span::seconds(60),
        ..plan
    };
    let report = run(plan, RunOptions::default()).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(report.checkpoints > 2 && report.adoptions > size as usize / 2, "{report:?}");
}
