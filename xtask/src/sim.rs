//! Runs the simulator on any number of seeds, optimised but with debug assertions.
//!
//! ```text
//! cargo xtask sim --seed N [--until MS] [--aloud]   replay one seed, up to a simulated time,
//!                                                   logging every event
//! cargo xtask sim --seeds A..B                      run a range of seeds until one fails
//! cargo xtask sim-mutations [NAME]                  check that each seeded bug is caught
//! ```

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::Findings;

/// The cargo arguments that select the simulator.
const SIMULATOR_ARGS: [&str; 4] = ["--profile", "sim", "--package", "muster-sim"];

/// The test that runs seeds.
const SEEDS_TEST: &str =
    "seeds::whole_clusters_keep_every_promise_in_the_storm_and_come_to_an_end_after_it";

/// The scenarios that also run against each seeded bug, because random seeds rarely reach
/// their situations.
const RARE_SCENARIOS: [&str; 6] = [
    "scenarios::gangs_resume_from_whole_checkpoints_while_ranks_agents_and_leaders_die",
    "scenarios::without_trouble_one_leader_leads_and_nobody_waits",
    "scenarios::gangs_of_cut_off_nodes_start_elsewhere_without_an_operator",
    "silent_machines::the_gang_of_a_silent_machine_runs_again_within_20_seconds",
    "scenarios::a_leader_that_stood_still_answers_no_read_from_what_it_knew",
    "scenarios::a_member_that_is_wrong_about_the_leaders_death_deposes_nobody",
];

/// Every seeded bug in the pure crates: its name in `muster_model::seeded_bug`, and a description.
const MUTATIONS: [(&str, &str); 27] = [
    ("answer_before_commit", "the leader replies before the entry is committed"),
    ("persist_without_sync", "a member does not wait for its disk"),
    ("keep_lost_flight", "a leader that lost an entry keeps it in its state"),
    ("read_without_majority", "reads do not confirm leadership with a majority"),
    ("read_in_flight", "reads see what is not committed"),
    (
        "campaign_without_pre_vote",
        "a member that suspects the leader deposes it without a pre-vote",
    ),
    ("forget_requests", "a retried request is applied twice"),
    ("take_stale_reports", "reports count whatever their fence"),
    ("open_early", "a generation opens when its first rank is ready"),
    ("assume_lost_is_dead", "replicas of an unreachable node count as ended"),
    ("adopt_nothing", "a restarted agent does not adopt running replicas"),
    ("give_up_early", "the leader gives a lost node up before its agent has stopped"),
    ("silence_is_an_answer", "an agent treats unresponsive members as reporting no leader"),
    ("ignore_isolation", "a shim that reaches neither its watcher nor a leader keeps running"),
    ("report_stopped_early", "an agent reports an exit when it begins to stop the replica"),
    ("commit_checkpoint_early", "a checkpoint is committed by its first acknowledgement"),
    ("resume_unverified", "a gang resumes when one rank has verified its shard"),
    ("pass_offered_step", "a rank does not wait at the step that it has offered to save"),
    ("assume_paused", "a replica counts as paused before it has said so"),
    (
        "keep_adopting",
        "a survivor that may have entered a failed generation still counts as paused",
    ),
    ("step_before_adoption", "a rank steps before all survivors have adopted its generation"),
    ("blame_jobs_for_faults", "a rank on a broken GPU counts as a failure of its job"),
    ("fail_victims", "a preemption fails its victims"),
    ("forget_nomination", "the room that a preemption frees is not held for the preemptor"),
    ("forget_running_jobs", "the scheduler does not see what running jobs hold"),
    ("half_steps", "a controller's step is committed in parts"),
    ("render_on_raft_thread", "lists are rendered on the thread that drives Raft"),
];

/// The number of seeds within which a seeded bug must be caught.
const SEEDS_PER_MUTATION: u64 = 300;

/// Runs the seeds that the arguments select.
pub(crate) fn sim(root: &Path, arguments: &[String]) -> Findings {
    let mut command = simulate(root, &[SEEDS_TEST]);
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().map(String::as_str).unwrap_or_default();
        match argument.as_str() {
            "--seed" => match value().parse::<u64>() {
                Ok(seed) => command.env("MUSTER_SIM_SEEDS", format!("{seed}..{}", seed + 1)),
                Err(_) => return vec!["--seed requires a number".into()],
            },
            "--seeds" => command.env("MUSTER_SIM_SEEDS", value()),
            "--until" => command.env("MUSTER_SIM_UNTIL", value()),
            "--aloud" => command.env("MUSTER_SIM_ALOUD", "1"),
            other => return vec![format!("{other:?} is not known; see xtask/src/sim.rs")],
        };
    }
    match command.status() {
        Ok(status) if status.success() => Vec::new(),
        Ok(_) => vec!["a seed failed; see above".into()],
        Err(error) => vec![format!("cargo cannot be run: {error}")],
    }
}

/// Checks that the simulator catches every seeded bug, or only the named one.
pub(crate) fn mutations(root: &Path, arguments: &[String]) -> Findings {
    let wanted = arguments.first();
    let is_chosen = |name: &str| wanted.is_none_or(|wanted| wanted == name);
    if !MUTATIONS.iter().any(|(name, _)| is_chosen(name)) {
        return vec!["there is no seeded bug of that name".into()];
    }
    let mut findings = build(root);
    if !findings.is_empty() {
        return findings;
    }
    for (name, description) in MUTATIONS.iter().filter(|(name, _)| is_chosen(name)) {
        let started = Instant::now();
        // The seeds take minutes to miss a bug that a scenario catches at once.
        let outcome = match run_with_bug(root, name, &RARE_SCENARIOS) {
            Ok(None) => run_with_bug(root, name, &[SEEDS_TEST]),
            outcome => outcome,
        };
        match outcome {
            Ok(Some(failure)) => {
                let failure: String = failure.chars().take(160).collect();
                println!(
                    "{name} ({description}): caught in {:.0} s: {failure}",
                    started.elapsed().as_secs_f64()
                );
            }
            Ok(None) => findings.push(format!(
                "{name} ({description}) is not caught by {SEEDS_PER_MUTATION} seeds"
            )),
            Err(error) => findings.push(format!("{name}: {error}")),
        }
    }
    findings
}

/// Builds the simulator first, so that compiler errors are visible.
fn build(root: &Path) -> Findings {
    let mut command = super::command("cargo");
    command.args(["test", "--no-run"]).args(SIMULATOR_ARGS).current_dir(root);
    match command.status() {
        Ok(status) if status.success() => Vec::new(),
        Ok(_) => vec!["the simulator does not build; see above".into()],
        Err(error) => vec![format!("cargo cannot be run: {error}")],
    }
}

/// Runs the simulator with a bug enabled, and returns the line that reports the failure, if there
/// is one.
fn run_with_bug(root: &Path, bug: &str, tests: &[&str]) -> Result<Option<String>, String> {
    let mut child = simulate(root, tests)
        .env("MUSTER_SIM_SEEDS", format!("0..{SEEDS_PER_MUTATION}"))
        .env("MUSTER_SIM_BUG", bug)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("cargo cannot be run: {error}"))?;
    let mut failure = None;
    if let Some(output) = child.stderr.take() {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            let is_failure = line.starts_with("seed ") || line.contains("panicked at");
            if is_failure && (failure.is_none() || line.starts_with("seed ")) {
                failure = Some(line);
            }
        }
    }
    let status = child.wait().map_err(|error| error.to_string())?;
    match (status.success(), failure) {
        (true, _) => Ok(None),
        (false, Some(failure)) => Ok(Some(failure)),
        (false, None) => Err("the simulator cannot be run".into()),
    }
}

fn simulate(root: &Path, tests: &[&str]) -> Command {
    let mut command = super::command("cargo");
    command.args(["test", "--quiet"]).args(SIMULATOR_ARGS);
    command
        .args(["--", "--exact", "--include-ignored", "--nocapture"])
        .args(tests)
        .current_dir(root);
    command
}
