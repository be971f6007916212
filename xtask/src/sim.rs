//! The simulator by hand: any number of seeds, as fast as the machine is, with debug assertions.
//!
//! ```text
//! cargo xtask sim --seed N [--until MS] [--aloud]      one run again, up to a simulated millisecond, telling every event
//! cargo xtask sim --seeds A..B                         many, until one fails
//! cargo xtask sim-mutations [NAME]                     seeded bugs, each of which must be caught
//! ```

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::Findings;

/// The simulator, as cargo knows it.
const SIMULATOR: [&str; 4] = ["--profile", "sim", "--package", "muster-sim"];

/// The test that runs seeds.
const TEST: &str =
    "seeds::whole_clusters_keep_every_promise_in_the_storm_and_come_to_an_end_after_it";

/// The scenarios that are run beside the seeds when a bug is to be caught: what they are about is rare among seeds.
const RARE: [&str; 5] = [
    "scenarios::gangs_resume_from_whole_checkpoints_while_ranks_agents_and_leaders_die",
    "scenarios::without_trouble_one_leader_leads_and_nobody_waits",
    "scenarios::gangs_of_cut_off_nodes_start_elsewhere_without_an_operator",
    "scenarios::a_leader_that_stood_still_answers_no_read_from_what_it_knew",
    "scenarios::a_member_that_is_wrong_about_the_leaders_death_deposes_nobody",
];

/// Every seeded bug of the pure crates, by what `seeded_bug` of `muster-model` calls it, and what it breaks.
const MUTATIONS: [(&str, &str); 22] = [
    ("answer_before_commit", "the leader answers when it has proposed"),
    ("persist_without_sync", "a member does not wait for its disk"),
    ("keep_lost_flight", "a leader that lost an entry keeps it in its state"),
    ("read_without_majority", "reads ask nobody whether the leader still leads"),
    ("read_in_flight", "reads see what is not committed"),
    ("campaign_without_pre_vote", "who takes a leader for dead deposes it without asking"),
    ("forget_requests", "a request that is tried again is done again"),
    ("take_stale_reports", "reports count whatever their fence"),
    ("open_early", "a generation opens when its first rank is ready"),
    ("assume_lost_is_dead", "replicas of an unreachable node count as ended"),
    ("adopt_nothing", "an agent that starts again does not take over what runs"),
    ("give_up_early", "the leader gives a lost node up before its agent has stopped"),
    ("silence_is_an_answer", "an agent takes members that say nothing for ones that see no leader"),
    ("report_stopped_early", "an agent tells of an end when it begins to stop"),
    ("commit_checkpoint_early", "a checkpoint is committed by its first acknowledgement"),
    ("resume_unverified", "a gang resumes when one rank has verified its shard"),
    ("pass_offered_step", "a rank does not wait at the step that it has offered to save"),
    ("assume_paused", "a replica counts as paused before it has said so"),
    (
        "keep_adopting",
        "a survivor that may have entered a failed generation still counts as paused",
    ),
    ("step_before_adoption", "a rank steps before all survivors have adopted its generation"),
    ("half_steps", "a controller's step is committed in parts"),
    ("render_on_raft_thread", "lists are rendered on the thread that drives Raft"),
];

/// A seeded bug is caught within so many seeds.
const SEEDS_PER_MUTATION: u64 = 300;

/// Runs seeds as the arguments say.
pub(crate) fn sim(root: &Path, arguments: &[String]) -> Findings {
    let mut command = simulate(root);
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().map(String::as_str).unwrap_or_default();
        match argument.as_str() {
            "--seed" => match value().parse::<u64>() {
                Ok(seed) => command.env("MUSTER_SIM_SEEDS", format!("{seed}..{}", seed + 1)),
                Err(_) => return vec!["--seed wants a number".into()],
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

/// Every seeded bug (or the one that is named) must be caught.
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
    for (name, what) in MUTATIONS.iter().filter(|(name, _)| is_chosen(name)) {
        let began = Instant::now();
        match caught(root, name) {
            Ok(Some(why)) => {
                let why: String = why.chars().take(160).collect();
                println!(
                    "{name} ({what}): caught in {:.0} s: {why}",
                    began.elapsed().as_secs_f64()
                );
            }
            Ok(None) => findings
                .push(format!("{name} ({what}) is not caught by {SEEDS_PER_MUTATION} seeds")),
            Err(error) => findings.push(format!("{name}: {error}")),
        }
    }
    findings
}

/// Builds the simulator, so that an error of the compiler is seen.
fn build(root: &Path) -> Findings {
    let mut command = super::command("cargo");
    command.args(["test", "--no-run"]).args(SIMULATOR).current_dir(root);
    match command.status() {
        Ok(status) if status.success() => Vec::new(),
        Ok(_) => vec!["the simulator does not build; see above".into()],
        Err(error) => vec![format!("cargo cannot be run: {error}")],
    }
}

/// The line with which a seed failed while a bug was on, if one did.
fn caught(root: &Path, bug: &str) -> Result<Option<String>, String> {
    let mut child = simulate(root)
        .args(RARE)
        .env("MUSTER_SIM_SEEDS", format!("0..{SEEDS_PER_MUTATION}"))
        .env("MUSTER_SIM_BUG", bug)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("cargo cannot be run: {error}"))?;
    let mut why = None;
    if let Some(output) = child.stderr.take() {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            let is_it = line.starts_with("seed ") || line.contains("panicked at");
            if is_it && (why.is_none() || line.starts_with("seed ")) {
                why = Some(line);
            }
        }
    }
    let status = child.wait().map_err(|error| error.to_string())?;
    match (status.success(), why) {
        (true, _) => Ok(None),
        (false, Some(why)) => Ok(Some(why)),
        (false, None) => Err("the simulator cannot be run".into()),
    }
}

fn simulate(root: &Path) -> Command {
    let mut command = super::command("cargo");
    command.args(["test", "--quiet"]).args(SIMULATOR);
    command.args(["--", "--exact", TEST, "--nocapture"]).current_dir(root);
    command
}
