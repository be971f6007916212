//! How fast the gang of a silent machine runs again with the default timeouts, and which faults
//! must not restart a gang. The invariants are checked throughout.

use crate::network::Address;
use crate::plan::{Plan, Programs, Rates};
use crate::processes::Stage;
use crate::run::{RunOptions, run};
use crate::time::{SimTime, Span};
use crate::world::{Event, World};

const MACHINE_COUNT: usize = 3;
/// Longer than the silence after which a replica is given up, and shorter than `--cut-off-after`.
const OUTAGE: Span = Span::seconds(25);

fn default_timeouts(seed: u64) -> Plan {
    let lease = Span::seconds(10);
    let cut_off = Some(Span::seconds(60));
    Plan { lease, cut_off, watches: true, ..Plan::quiet(seed) }
}

fn advance(world: &mut World, span: Span) {
    if let Err(violation) = world.run_until(world.now + span) {
        panic!("{violation}\n{}", world.trace.tail());
    }
}

/// Returns the generation of each running program.
fn generations(world: &World) -> Vec<u32> {
    let shims = world.agents.iter().flat_map(|agent| agent.processes.shims.values());
    let running = shims.filter(|shim| shim.stage == Stage::Running);
    running.filter_map(|shim| Some(shim.under?.generation.0)).collect()
}

/// Returns a cluster in which a gang runs with one rank on each machine.
fn running_gang(seed: u64) -> World {
    let plan = default_timeouts(seed);
    let shortest = Span::seconds(1000);
    let longest = Span::seconds(1001);
    let programs = Programs { shortest, longest, ..plan.programs };
    let mut world = World::new(Plan { agents: MACHINE_COUNT, programs, ..plan }, false);
    // Clients submit nothing until all machines have joined.
    world.is_calm = true;
    advance(&mut world, Span::seconds(6));
    (world.is_calm, world.plan.one_gang) = (false, Some(MACHINE_COUNT as u32));
    advance(&mut world, Span::seconds(10));
    assert_eq!(generations(&world), [1; MACHINE_COUNT]);
    assert_eq!(world.watches.len(), MACHINE_COUNT, "every rank is watched");
    world
}

fn members(world: &World) -> Vec<Address> {
    world.known_members().into_iter().map(Address::Member).collect()
}

fn partition(world: &mut World, here: Address, there: &[Address], until: SimTime) {
    for other in there {
        world.network.cut(here, *other, until);
        world.network.cut(*other, here, until);
    }
}

fn isolate_first_machine(world: &mut World, until: SimTime) {
    let mut others = members(world);
    others.extend((1..MACHINE_COUNT).map(Address::Agent));
    partition(world, Address::Agent(0), &others, until);
}

fn cut_off_members(world: &mut World, until: SimTime) {
    let members = members(world);
    for machine in 0..MACHINE_COUNT {
        partition(world, Address::Agent(machine), &members, until);
    }
}

fn restart_agent(world: &mut World, machine: usize, at: SimTime) {
    world.agents[machine].crash();
    world.at(at, Event::StartAgent(machine));
}

/// A named fault that lasts until the given time.
type Fault = (&'static str, fn(&mut World, SimTime));

#[test]
fn the_gang_of_a_silent_machine_runs_again_within_20_seconds() {
    let faults: [Fault; 4] = [
        ("a network failure", isolate_first_machine),
        ("a power cut", |world, _| {
            world.agents[0].destroyed = true;
            world.agents[0].crash();
            world.agents[0].processes.shims.clear();
        }),
        ("a network failure while the agent is down", |world, until| {
            restart_agent(world, 0, until);
            isolate_first_machine(world, until);
        }),
        ("a machine that receives but cannot send", |world, until| {
            for other in members(world).into_iter().chain((1..MACHINE_COUNT).map(Address::Agent)) {
                world.network.cut(Address::Agent(0), other, until);
            }
        }),
    ];
    for (seed, (name, inject)) in (0..).zip(faults) {
        let mut world = running_gang(seed);
        let until = world.now + Span::seconds(100);
        inject(&mut world, until);
        advance(&mut world, Span::seconds(20));
        assert_eq!(generations(&world), [2; MACHINE_COUNT], "after {name}");
    }
}

#[test]
#[ignore = "verify: simulates many faults"]
fn a_gang_whose_machines_answer_is_not_restarted() {
    let faults: [Fault; 7] = [
        ("a coordinator that is cut off", cut_off_members),
        ("a paused coordinator", |world, until| {
            world.members.values_mut().for_each(|member| member.busy_until = until);
        }),
        ("a restart of all agents", |world, until| {
            (0..MACHINE_COUNT).for_each(|machine| restart_agent(world, machine, until));
        }),
        ("a stall of all agents", |world, until| {
            world.agents.iter_mut().for_each(|agent| agent.paused_until = until);
        }),
        ("an agent's restart while the coordinator is cut off", |world, until| {
            restart_agent(world, 0, until);
            cut_off_members(world, until);
        }),
        ("a machine that reaches only the coordinator", |world, until| {
            partition(world, Address::Agent(0), &[Address::Agent(1), Address::Agent(2)], until);
        }),
        ("a short network failure", |world, _| {
            let until = world.now + Span::seconds(5);
            isolate_first_machine(world, until);
        }),
    ];

    for (seed, (name, inject)) in (0..).zip(faults) {
        let mut world = running_gang(seed);
        let until = world.now + OUTAGE;
        inject(&mut world, until);
        advance(&mut world, OUTAGE + Span::seconds(20));
        assert_eq!(generations(&world), [1; MACHINE_COUNT], "after {name}");
    }
}

/// Nothing but a watcher's report can give up a gang here, because no cut outlasts the other
/// timeout.
#[test]
#[ignore = "verify: simulates many faults"]
fn watchers_never_cause_two_live_attempts_while_links_agents_and_leaders_fail() {
    let seeds = if std::env::var_os("MUSTER_TEST_LONG").is_some() { 24 } else { 3 };
    let mut given_up = 0;
    for seed in 0..seeds {
        let plan = default_timeouts(seed);
        let plan = Plan {
            rates: Rates {
                partition: 400,
                agent_crash: 20,
                agent_pause: 40,
                member_pause: 10,
                transfer: 10,
                ..plan.rates
            },
            programs: Programs {
                shortest: Span::seconds(40),
                longest: Span::seconds(90),
                ..plan.programs
            },
            agents: 5,
            one_gang: Some(5),
            trains: seed % 2 == 1,
            cut_off: Some(Span::seconds(600)),
            fault_phase: Span::seconds(180),
            longest_cut: Span::seconds(40),
            ..plan
        };

        let report = run(plan, RunOptions::default()).unwrap_or_else(|failure| panic!("{failure}"));
        given_up += report.counts.given_up;
    }

    assert!(given_up > 0, "no watcher's report gave up a gang");
}
