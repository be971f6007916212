//! `muster queue replay`: runs the scheduler on a trace, without a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use muster_kinds::queues::CONFIG_RESOURCES;
use muster_kinds::{AdmitContext, Resource, config_of, parse_documents};
use muster_model::queues::SchedulerConfig;
use muster_model::{ErrorCode, Millis, Namespace};
use muster_scheduler::replay::{
    Report, Setup, TraceJob, Waits, namespace_of_team, perturbed, read_trace, replay,
};
use serde_json::{Value, json};

use super::args::ReplayTrace;
use crate::args::Format;
use crate::exit::{EXIT_REFUSED, Failure};
use crate::files;
use crate::output::{
    SPINNER_DELAY, StatusBar, TextTable, line, print_message, print_rows, print_value,
};

/// Limit for the size of a trace, which is some million jobs.
const MAX_TRACE_BYTES: u64 = 512 << 20;

/// Limit for the errors and the teams that one message lists.
const MAX_LISTED: usize = 20;

pub(super) fn run(args: &ReplayTrace, format: Format) -> Result<ExitCode, Failure> {
    if format == Format::Name {
        return Err(Failure::usage("a replay has no names to print: use -o json or -o yaml"));
    }

    let config = read_config(&args.filename)?;
    let mut trace = read_jobs(&args.trace)?;
    warn_of_similar_teams(&trace);
    select_teams(&mut trace, &args.teams)?;

    let rows = trace.len();
    trace.retain(|job| job.gpu_millis > 0);
    if trace.is_empty() {
        return Err(refusal("no job of the trace has GPUs".into()));
    }

    let without_gpus = rows - trace.len();
    if without_gpus > 0 {
        print_message(format!("warning: jobs without GPUs are left out: {without_gpus}"));
    }
    for job in &mut trace {
        job.submitted.0 = (job.submitted.0 as f64 / args.speed) as u64;
    }

    let gpus = args.gpus;
    let gpus_per_node = args.gpus_per_node;
    let setup = Setup { gpus, gpus_per_node, config, is_preemptible: args.preemptible };
    let runs = replay_with_progress(&trace, &setup, args.runs);
    let report = Report::median(&runs).ok_or_else(|| Failure::usage("--runs: use at least 1"))?;
    print_warnings(&report);

    match format {
        Format::Json | Format::Yaml => print_value(&to_json(&report, &runs, gpus), format)?,
        _ => print_report(&report, &runs),
    }

    Ok(ExitCode::SUCCESS)
}

fn print_warnings(report: &Report) {
    if !report.teams_without_queue.is_empty() {
        let teams = list(report.teams_without_queue.iter(), ", ");
        let namespaces = report.teams_without_queue.iter().map(|team| namespace_of_team(team));
        let namespaces = list(namespaces, ", ");
        print_message(format!(
            "warning: these teams have no queue and ran outside all quotas: {teams}. Add a \
             LocalQueue to each of these namespaces: {namespaces}"
        ));
    }

    for unscheduled in &report.unscheduled {
        let jobs = unscheduled.jobs;
        let cause = &unscheduled.cause;
        print_message(format!("warning: jobs that never started are left out: {jobs}; {cause}"));
    }

    if report.all.killed > 0 {
        print_message(format!(
            "warning: a time limit killed {} of {} jobs. The other jobs wait less because that \
             work is not done",
            report.all.killed, report.all.jobs
        ));
    }
}

fn refusal(message: String) -> Failure {
    Failure::usage(message).with_exit(EXIT_REFUSED)
}

fn list(items: impl ExactSizeIterator<Item = impl ToString>, separator: &str) -> String {
    let more = items.len().saturating_sub(MAX_LISTED);
    let mut listed: Vec<String> = items.take(MAX_LISTED).map(|item| item.to_string()).collect();
    listed.extend((more > 0).then(|| format!("and {more} more")));
    listed.join(separator)
}

fn read_jobs(path: &Path) -> Result<Vec<TraceJob>, Failure> {
    let is_stdin = path == Path::new("-");
    let name = if is_stdin { "standard input".into() } else { path.display().to_string() };
    let fail = |error: std::io::Error| refusal(format!("{name}: {error}"));
    let source: Box<dyn Read> = if is_stdin {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(path).map_err(fail)?)
    };
    let mut bytes = Vec::new();
    source.take(MAX_TRACE_BYTES + 1).read_to_end(&mut bytes).map_err(fail)?;
    if bytes.len() as u64 > MAX_TRACE_BYTES {
        let limit = MAX_TRACE_BYTES >> 20;
        return Err(refusal(format!("{name} is larger than {limit} MiB: replay a shorter period")));
    }
    read_trace(&bytes).map_err(|errors| {
        refusal(format!("{name} cannot be replayed:\n  {}", list(errors.iter(), "\n  ")))
    })
}

/// Names that differ only in case or punctuation may be typing errors.
fn warn_of_similar_teams(trace: &[TraceJob]) {
    let teams: BTreeSet<&str> = trace.iter().map(|job| job.team.as_str()).collect();
    let mut by_letters: BTreeMap<String, &str> = BTreeMap::new();
    for team in teams {
        let letters = team.to_lowercase().chars().filter(|c| c.is_alphanumeric()).collect();
        if let Some(other) = by_letters.insert(letters, team) {
            return print_message(format!(
                "warning: {other:?} and {team:?} count as different teams"
            ));
        }
    }
}

fn select_teams(trace: &mut Vec<TraceJob>, teams: &[String]) -> Result<(), Failure> {
    if teams.is_empty() {
        return Ok(());
    }
    let selected: BTreeSet<&str> = teams.iter().map(|team| team.trim()).collect();
    let known: BTreeSet<&str> = trace.iter().map(|job| job.team.as_str()).collect();
    let unknown: Vec<&str> = selected.difference(&known).copied().collect();
    if !unknown.is_empty() {
        let unknown = list(unknown.iter(), ", ");
        let known = list(known.iter(), ", ");
        return Err(Failure::usage(format!(
            "--teams: the trace has no team {unknown}; it has {known}"
        )));
    }
    trace.retain(|job| selected.contains(job.team.as_str()));
    Ok(())
}

/// Validates manifests as a coordinator would, and returns the policy that they define.
fn read_config(paths: &[PathBuf]) -> Result<SchedulerConfig, Failure> {
    let context = AdmitContext {
        namespace: Namespace::default_namespace(),
        name_suffix: "00000".into(),
        runtimes: muster_kinds::Runtimes::shipped(),
        serving_runtimes: Default::default(),
        pod_groups: Default::default(),
        pod_defaults: Vec::new(),
        services: BTreeSet::new(),
    };

    let mut manifests = Vec::new();
    let mut errors = Vec::new();
    for file in files::read_all(paths)? {
        let name = &file.name;
        let documents = parse_documents(&file.bytes).map_err(|error| {
            Failure::refused(ErrorCode::UNREADABLE_MANIFEST, format!("{name}: {error}"))
        })?;
        for document in documents {
            let place = format!("{name}: {}", document.describe());
            let admission = match Resource::of_manifest(&document.value) {
                Ok(resource)
                    if !CONFIG_RESOURCES.contains(&resource.info().qualified().as_str()) =>
                {
                    print_message(format!("warning: {place}: it has no effect on a replay"));
                    continue;
                }
                Ok(resource) => resource.admit(&document.value, &context),
                Err(unknown) => Err(unknown.into()),
            };

            match admission {
                Ok(admission) => {
                    for warning in admission.warnings() {
                        print_message(format!("warning: {place}: {warning}"));
                    }
                    manifests.push(admission.manifest().clone());
                }
                Err(rejection) => errors.push(format!("{place}: {rejection}")),
            }
        }
    }

    if errors.is_empty() {
        Ok(config_of(&manifests))
    } else {
        Err(Failure::refused(ErrorCode::INVALID_MANIFEST, errors.join("\n")))
    }
}

fn replay_with_progress(trace: &[TraceJob], setup: &Setup, runs: u32) -> Vec<Report> {
    let started = Instant::now();
    let jobs = trace.len() * runs as usize;
    let mut status: Option<StatusBar> = None;
    let mut shown_percent: usize = 0;
    let mut reports = Vec::new();
    for seed in 0..runs {
        let earlier = reports.len() * trace.len();
        reports.push(replay(&perturbed(trace, seed), setup.clone(), &mut |finished| {
            let finished = earlier + finished;
            let percent = finished * 100 / jobs;
            if percent > shown_percent && started.elapsed() > SPINNER_DELAY {
                let message = format!("Replayed {finished} of {jobs} jobs");
                let is_important = status.is_none() || percent / 20 > shown_percent / 20;
                status.get_or_insert_with(StatusBar::new).show(&message, is_important);
                shown_percent = percent;
            }
        }));
    }
    reports
}

/// The lowest and the highest mean wait of the runs, in hours.
fn range_of_means(runs: &[Report]) -> [f64; 2] {
    let means = || runs.iter().map(|run| run.all.mean);
    [means().min(), means().max()].map(|mean| hours(mean.unwrap_or_default()))
}

fn hours(span: Millis) -> f64 {
    (span.0 as f64 / 360.0).round() / 10_000.0
}

fn waits_to_json(waits: &Waits) -> Value {
    json!({
        "jobs": waits.jobs,
        "killed": waits.killed,
        "meanWaitHours": hours(waits.mean),
        "p99WaitHours": hours(waits.p99),
        "longestWaitHours": hours(waits.longest),
    })
}

fn to_json(report: &Report, runs: &[Report], gpus: u32) -> Value {
    let mut value = waits_to_json(&report.all);
    value["gangs"] = report.gangs.jobs.into();
    value["meanGangWaitHours"] = hours(report.gangs.mean).into();
    value["runs"] = runs.len().into();
    value["meanWaitHoursRange"] = json!(range_of_means(runs));
    value["gpus"] = gpus.into();
    value["utilizationPercent"] =
        report.utilization.map(|share| (share * 1e4).round() / 100.0).into();
    value["preemptions"] = report.preemptions.into();
    value["neverStarted"] = report.unscheduled.iter().map(|group| group.jobs).sum::<usize>().into();
    let teams = report.by_team.iter().map(|(team, waits)| (team.clone(), waits_to_json(waits)));
    value["teams"] = Value::Object(teams.collect());
    value
}

fn print_report(report: &Report, runs: &[Report]) {
    let has_killed = report.all.killed > 0;
    let teams = report.by_team.iter().map(|(team, waits)| (team.as_str(), waits));
    let groups = teams.chain([("(gangs)", &report.gangs), ("(all)", &report.all)]);
    let rows = groups.map(|(name, waits)| {
        let spans =
            [waits.mean, waits.p99, waits.longest].map(|span| format!("{:.2} h", hours(span)));
        let killed = has_killed.then(|| waits.killed.to_string());
        [name.to_owned(), waits.jobs.to_string()].into_iter().chain(spans).chain(killed).collect()
    });
    let mut header = vec!["TEAM", "JOBS", "MEAN WAIT", "P99 WAIT", "LONGEST WAIT"];
    header.extend(has_killed.then_some("KILLED"));
    print_rows(&TextTable { header, rows: rows.collect() });
    line("");
    if let Some(utilization) = report.utilization {
        line(format!("Utilization: {:.1} %", utilization * 100.0));
    }
    line(format!("Preemptions: {}", report.preemptions));

    if runs.len() > 1 {
        let [lowest, highest] = range_of_means(runs);
        let runs = runs.len();
        line(format!("Medians of {runs} runs, with mean waits of {lowest:.2} to {highest:.2} h"));
    } else if report.all.mean > Millis(0) {
        print_message("The waits of one run depend on chance: compare policies with --runs 9.");
    }
}
