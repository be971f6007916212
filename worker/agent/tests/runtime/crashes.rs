//! Sends SIGKILL to ranks, shims and agents at random moments of a replica's life. Afterwards
//! nothing may be left, and each agent must report the correct exit exactly once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use muster_model::{Exit, ExitStatus, LaunchSpec, Millis, Volume, VolumeMount, VolumeSource};
use rustix::process::Signal;

use crate::lab::{Key, Lab, is_alive, key, kill};
use crate::remote::{AgentMessage, Call, Options, ReplicaState};
use crate::replica::{at_rank, generation_context, replica, script};
use crate::testbed::Testbed;
use crate::traces::{self, TEST_TIMEOUT};

const KILL_ROUNDS: u64 = 60;

/// Returns the random seed. Set `MUSTER_CRASH_SEED` to repeat a run.
fn seed() -> u64 {
    let given = std::env::var("MUSTER_CRASH_SEED").ok().and_then(|text| text.parse().ok());
    given.unwrap_or(0x6d75_7374)
}

/// A SplitMix64 random number generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Rank,
    Shim,
    Agent,
    AgentAndShim,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// The replica exits by itself with this code.
    Code(u8),
    /// The replica is ordered to stop.
    Stopped,
}

struct Round {
    spec: LaunchSpec,
    victim: Victim,
    ending: Ending,
    /// The delay from the first call to the kill.
    after: Duration,
    log: Vec<String>,
}

/// Returns a script that leaves a daemon behind and then ends as `ending` specifies.
fn program(ending: Ending) -> String {
    let rest = match ending {
        Ending::Code(code) => format!("sleep 0.03; exit {code}"),
        Ending::Stopped => "sleep 1000".to_owned(),
    };
    format!("(setsid sh -c 'exec sleep 1000' &); sleep 1000 & {rest}")
}

/// Adds an init container that leaves a daemon behind and, when running as root, a volume.
fn add_init_container(spec: &mut LaunchSpec) {
    let pod = &mut spec.role.pod;
    pod.init_containers.push(script("init", "(setsid sh -c 'exec sleep 1000' &); sleep 0.005"));
    if traces::is_root() {
        let source = VolumeSource::EmptyDir { memory: true, size_limit: None };
        pod.volumes.push(Volume { name: "v".into(), source });
        pod.containers[0].mounts.push(VolumeMount {
            volume: "v".into(),
            path: "/no-such-root/v".into(),
            sub_path: String::new(),
            read_only: false,
            expands: false,
        });
    }
}

/// The states that agents have reported for one replica.
#[derive(Default)]
struct History {
    /// The reports of each successive agent.
    agents: Vec<Vec<ReplicaState>>,
}

impl History {
    fn last(&self) -> Option<&ReplicaState> {
        self.agents.last().and_then(|states| states.last())
    }

    fn exit(&self) -> Option<&Exit> {
        match self.last() {
            Some(ReplicaState::Exited(exit)) => Some(exit),
            _ => None,
        }
    }
}

fn shim_of(options: &Options, spec: &LaunchSpec) -> Option<i32> {
    let name = format!("{}-{}-{}", spec.job_uid, spec.id.rank, spec.fence);
    let path = options.data.join("replicas").join(name).join("shim.json");
    let json: serde_json::Value = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
    i32::try_from(json["pid"].as_i64()?).ok()
}

/// Drives an agent and repeats its orders after each restart, as the coordinator does.
struct Driver<'a> {
    options: &'a Options,
    agent: Testbed,
    history: BTreeMap<Key, History>,
}

impl<'a> Driver<'a> {
    fn start(options: &'a Options) -> Self {
        let mut driver =
            Self { options, agent: Testbed::start(options, None), history: BTreeMap::new() };
        driver.adopt();
        driver
    }

    /// Starts a new agent to replace a killed one.
    fn restart(&mut self) {
        self.agent = Testbed::start(self.options, None);
        self.adopt();
    }

    fn adopt(&mut self) {
        for history in self.history.values_mut() {
            history.agents.push(Vec::new());
        }
        loop {
            match self.agent.next().expect("the agent opens") {
                AgentMessage::Open => return,
                message => self.record(message),
            }
        }
    }

    fn record(&mut self, message: AgentMessage) {
        let (AgentMessage::Adopted(id, fence, state) | AgentMessage::State(id, fence, state)) =
            message
        else {
            return;
        };
        let history = self.history.entry((id, fence)).or_default();
        if history.agents.is_empty() {
            history.agents.push(Vec::new());
        }
        let current = history.agents.last_mut().expect("there is one");
        let ended = current.iter().any(|earlier| matches!(earlier, ReplicaState::Exited(_)));
        assert!(!ended, "{state:?} came after the end: {current:?}");
        current.push(state);
    }

    fn record_until(&mut self, deadline: Instant) {
        for message in self.agent.until(deadline) {
            self.record(message);
        }
    }

    /// Sends the orders for a replica, regardless of its reported state.
    fn order(&mut self, spec: &LaunchSpec, ending: Ending) {
        self.agent.call(&Call::Prepare(Box::new(spec.clone())));
        self.agent.call(&Call::Start(spec.id, spec.fence, generation_context(spec)));
        if ending == Ending::Stopped
            && self.history.get(&key(spec)).and_then(History::last) == Some(&ReplicaState::Running)
        {
            self.agent.call(&Call::Stop(spec.id, spec.fence, Millis(5000)));
        }
    }

    /// Repeats the orders and collects reports until the replica has exited.
    fn finish(&mut self, spec: &LaunchSpec, ending: Ending) -> Exit {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            if let Some(exit) = self.history.get(&key(spec)).and_then(History::exit) {
                return exit.clone();
            }
            assert!(Instant::now() < deadline, "{}: timed out waiting for its end", spec.name);
            self.order(spec, ending);
            self.record_until(Instant::now() + Duration::from_millis(20));
        }
    }
}

fn kill_rank(spec: &LaunchSpec, log: &mut Vec<String>) -> bool {
    // The main process leads the first session; it is the parent of the others.
    let mut pids = traces::processes(&spec.job_uid);
    pids.sort_unstable();
    match pids.first() {
        Some(pid) => {
            log.push(format!("killed process {pid}"));
            kill(*pid, Signal::KILL);
            true
        }
        None => false,
    }
}

fn run_round(driver: &mut Driver<'_>, round: &mut Round) {
    let started = Instant::now();
    let spec = &round.spec;
    driver.order(spec, Ending::Code(0));
    driver.record_until(started + round.after);
    let was_running =
        driver.history.get(&key(spec)).and_then(History::last) == Some(&ReplicaState::Running);
    let shim = shim_of(driver.options, spec);
    let hit = match round.victim {
        Victim::Rank => kill_rank(spec, &mut round.log),
        Victim::Shim => shim.map(|pid| kill(pid, Signal::KILL)).is_some(),
        Victim::Agent => {
            driver.agent.kill();
            driver.restart();
            true
        }
        Victim::AgentAndShim => {
            driver.agent.kill();
            // Look the shim up again, because it may have started in the meantime.
            let shim = shim_of(driver.options, spec);
            if let Some(pid) = shim {
                kill(pid, Signal::KILL);
            }
            driver.restart();
            shim.is_some()
        }
    };
    round.log.push(format!("running {was_running}, shim {shim:?}, hit {hit}"));
    let exit = driver.finish(spec, round.ending);
    round.log.push(format!("{exit:?}"));
    check(round, &exit, hit);

    assert_eq!(traces::processes(&spec.job_uid), Vec::<i32>::new());
    let shim = shim_of(driver.options, spec);
    driver.agent.call(&Call::Remove(spec.id, spec.fence));
    let name = format!("{}-{}-{}", spec.job_uid, spec.id.rank, spec.fence);
    let directory = driver.options.data.join("replicas").join(name);
    traces::wait_for("the directory to go", || !directory.exists());
    assert!(traces::groups(&spec.job_uid).is_empty());
    if let Some(shim) = shim {
        traces::wait_for("the shim to end", || !is_alive(shim));
    }
}

/// Asserts that the reported exit is possible for this round.
fn check(round: &Round, exit: &Exit, hit: bool) {
    let is_undisturbed = match round.ending {
        Ending::Code(code) => exit.status == ExitStatus::Code(code) && !exit.after_stop,
        Ending::Stopped => exit.status == ExitStatus::Signal(15) && exit.after_stop,
    };
    let possible = match round.victim {
        _ if !hit => is_undisturbed,
        // The victim may have been any process of the replica, and the main process survives the
        // others. A process dies shortly after the signal, so the stop order may arrive in between.
        Victim::Rank => {
            let may_be_stopped = round.ending == Ending::Stopped;
            // The victim may also have been the init container.
            let killed = ExitStatus::Signal(9);
            let was_killed =
                [killed.clone(), killed.of_init_container("init")].contains(&exit.status);
            is_undisturbed || (was_killed && (!exit.after_stop || may_be_stopped))
        }
        Victim::Agent => is_undisturbed,
        Victim::Shim | Victim::AgentAndShim => is_undisturbed || exit.status == ExitStatus::Lost,
    };
    assert!(possible, "victim {:?}, ending {:?}: {:#?}", round.victim, round.ending, round.log);
}

#[test]
#[ignore = "verify: injects a series of faults"]
fn whatever_is_killed_whenever_nothing_is_left_and_the_end_is_right() {
    let seed = seed();
    eprintln!("MUSTER_CRASH_SEED={seed}");
    let mut rng = Rng(seed);
    for cgroups in [true, false] {
        let mut lab = Lab::new();
        lab.options.cgroups = cgroups;
        let mut driver = Driver::start(&lab.options);
        let mut ends: BTreeMap<String, usize> = BTreeMap::new();
        for number in 0..KILL_ROUNDS / 2 {
            let ending = match rng.below(3) {
                0 => Ending::Code(0),
                1 => Ending::Code(7),
                _ => Ending::Stopped,
            };

            let victim = match rng.below(6) {
                0 => Victim::Rank,
                1 => Victim::Shim,
                2 | 3 => Victim::Agent,
                _ => Victim::AgentAndShim,
            };

            let rank = u32::try_from(number).expect("rounds are few");
            let mut spec = at_rank(replica(&lab.job, script("main", &program(ending))), rank);
            if rng.below(3) == 0 {
                add_init_container(&mut spec);
            }

            // The kill times span the replica's whole life. Half of them fall into its preparation.
            let span = if rng.below(2) == 0 { 8_000 } else { 60_000 };
            let after = Duration::from_micros(rng.below(span));
            let log =
                vec![format!("round {number}, seed {seed}, cgroups {cgroups}, after {after:?}")];
            let mut round = Round { spec, victim, ending, after, log };
            run_round(&mut driver, &mut round);
            let end = round.log.last().cloned().unwrap_or_default();
            *ends.entry(format!("{victim:?}: {end}")).or_default() += 1;
        }

        eprintln!("cgroups {cgroups}: {ends:#?}");
        driver.agent.kill();
        assert!(traces::shims(&lab.options.data).is_empty());
        assert!(traces::mounts(&lab.options.data).is_empty());
    }
}
