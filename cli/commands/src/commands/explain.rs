//! `muster explain`: why a job is waiting, or what an error code means.

mod owners;

use std::process::ExitCode;

use clap::Args;
use muster_apimachinery::{age, rfc3339};
use muster_client::{Client, JobPhases as _, api};
use muster_model::ErrorCode;
use muster_model::finding::FindingKind;
use serde_json::json;

use self::owners::Explanation;
use crate::args::{Format, Global, Output};
use crate::connect::connect;
use crate::exit::Failure;
use crate::inference;
use crate::jobs::{findings, indexes, time_limit};
use crate::output::{TextTable, counted, line, print_rows, print_value};
use crate::resolve::{Family, Intent, replica_of, resolve};
use crate::target::Target;

/// `muster explain`
#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// A job, experiment, pipeline run, notebook or service, or an error code such as M1001.
    #[arg(value_name = "NAME|CODE")]
    pub(crate) what: String,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The pages of `docs/reference/errors`, compiled in.
macro_rules! pages {
    ($($code:literal),* $(,)?) => {
        &[$(($code, include_str!(concat!("../../../../docs/reference/errors/", $code, ".md")))),*]
    };
}

const PAGES: &[(&str, &str)] = pages![
    "M1001", "M1002", "M1003", "M1004", "M1005", "M1006", "M1007", "M1008", "M1009", "M1010",
    "M1011", "M1012", "M1013", "M1014", "M1015", "M1045", "M2001", "M2002", "M2003", "M2004",
    "M2005", "M2006", "M2007", "M2008", "M2009", "M2010", "M2011", "M2012", "M2013", "M2014",
    "M2015", "M2016", "M2017", "M3001", "M3002", "M3003", "M4001", "M4002", "M4003", "M4004",
    "M5001", "M5002", "M5003", "M5004", "M5005", "M5006", "M5007", "M5008", "M5009",
];

/// Returns the documentation page of an error code, or the meaning of a finding.
pub(super) fn page(name: &str) -> Option<String> {
    if let Some(kind) = FindingKind::named(name) {
        return Some(format!(
            "{kind}: {}. `muster explain JOB` shows the evidence and what to try, and \
             docs/guides/findings.md describes all findings.",
            kind.headline()
        ));
    }
    PAGES.iter().find(|(code, _)| code.eq_ignore_ascii_case(name)).map(|(_, page)| (*page).into())
}

pub(super) async fn run(global: &Global, args: &Explain) -> Result<ExitCode, Failure> {
    // Job names are lower case, so this cannot be a job.
    if ErrorCode::parse(&args.what).is_some() {
        return Err(Failure::usage(format!(
            "unknown error code {}; docs/reference/errors has a page for each code",
            args.what
        )));
    }

    let client = connect(global)?;
    let families = [
        Family::Job,
        Family::Service,
        Family::Notebook,
        Family::Replica,
        Family::Experiment,
        Family::Run,
    ];
    let target =
        resolve(&client, global, Target::parse(&args.what), Intent::Show, &families).await?;
    if inference::can_explain(&target.kind) {
        return inference::explain(&client, global, &target, args.output.output).await;
    }
    let format = args.output.output;
    if Family::Experiment.includes(&target) {
        return Explanation::of_experiment(&client, global, &target.name).await?.print(format);
    }
    if Family::Run.includes(&target) {
        return Explanation::of_run(&client, global, &target.name).await?.print(format);
    }

    let job = replica_of(&client, global, target).await?.job;
    explain_job(&client, global, job, format).await
}

async fn explain_job(
    client: &Client,
    global: &Global,
    target: Target,
    format: Format,
) -> Result<ExitCode, Failure> {
    let request = api::ExplainRequest {
        kind: target.kind,
        namespace: global.namespace.clone(),
        name: target.name,
    };

    let reply = client.explain(request).await?;
    let summary = reply.summary.unwrap_or_default();
    let reference = reply.r#ref.unwrap_or_default();
    if matches!(format, Format::Json | Format::Yaml) {
        let replicas: Vec<_> = reply.replicas.iter().map(replica_json).collect();

        let ahead = reply.ahead.iter().map(|ahead| {
            let job = ahead.job.as_ref()?;
            Some(json!({
                "kind": job.kind,
                "namespace": job.namespace,
                "name": job.name,
                "user": ahead.user,
            }))
        });
        let value = json!({
            "kind": reference.kind,
            "namespace": reference.namespace,
            "name": reference.name,
            "uid": reference.uid,
            "runNumber": summary.run_number,
            "phase": summary.phase,
            "gangPhase": summary.gang_phase,
            "attempt": summary.attempt,
            "generation": summary.generation,
            "restarts": summary.restarts,
            "detail": summary.detail,
            "waitReason": reply.wait_reason,
            "wait": reply.wait,
            "warnings": reply.warnings,
            "findings": findings::all(&summary),
            "replicas": replicas,
            "array": reply.array.as_ref().map(indexes::summary_json),
            "timeLimit": time_limit::to_json(&summary),
            "user": summary.user,
            "queue": summary.queue,
            "priority": summary.priority,
            "position": summary.position,
            "ahead": ahead.collect::<Vec<_>>(),
            "idleNotebooks": reply.idle_notebooks
                .iter()
                .map(|idle| json!({"name": idle.name, "idleSeconds": idle.idle_ms / 1000}))
                .collect::<Vec<_>>(),
            "estimatedStart": summary.estimated_start_ms.map(|at| rfc3339(at.div_ceil(1000))),
        });
        print_value(&value, format)?;
        return Ok(ExitCode::SUCCESS);
    }

    line(format!(
        "{} {} is {} (gang: {}, generation {}, {})",
        reference.kind,
        reference.name,
        if summary.deleting { "Deleting" } else { &summary.phase },
        summary.gang_phase,
        summary.generation,
        counted(summary.restarts as usize, "restart")
    ));

    if !summary.detail.is_empty() {
        line(format!("  {}", summary.detail));
    }

    for warning in &reply.warnings {
        line(format!("  Warning: {warning}"));
    }

    print_outlook(&summary, &reply.ahead);
    for api::IdleNotebook { name, idle_ms } in &reply.idle_notebooks {
        let name = if name.is_empty() { "of another team" } else { name };
        let idle_for = crate::output::elapsed(std::time::Duration::from_millis(*idle_ms));
        line(format!("  Idle notebook:   {name} holds GPUs, and has not been used for {idle_for}"));
    }

    if let Some(array) = &reply.array {
        indexes::print(array, &reply.replicas, summary.is_finished());
    } else if !reply.replicas.is_empty() {
        let rows = reply
            .replicas
            .iter()
            .map(|r| vec![r.name.clone(), r.phase.clone(), r.node.clone(), r.detail.clone()]);
        let header = vec!["REPLICA", "PHASE", "NODE", "DETAIL"];
        print_rows(&TextTable { header, rows: rows.collect() });
    }

    findings::print(&summary);
    Ok(ExitCode::SUCCESS)
}

fn replica_json(replica: &api::ReplicaSummary) -> serde_json::Value {
    let api::ReplicaSummary { name, node, phase, detail, .. } = replica;
    let mut value = json!({"name": name, "node": node, "phase": phase, "detail": detail});
    if let Some(index) = replica.index {
        value["index"] = index.into();
    }
    value
}

/// Prints where a waiting job stands.
fn print_outlook(summary: &api::JobSummary, ahead: &[api::JobAhead]) {
    let Some(position) = summary.position else { return };
    let field = |name: &str, value: &str| line(format!("  {name:<17}{value}"));
    let mut place = format!("{position}, with priority {}", summary.priority.unwrap_or(0));
    if !summary.queue.is_empty() {
        place.push_str(&format!(" in queue {}", summary.queue));
    }

    field("Position:", &place);
    let mut names: Vec<String> = ahead
        .iter()
        .map(|api::JobAhead { job, user }| match job {
            None => "a job of another team".to_owned(),
            Some(job) if user.is_empty() => format!("{} {}/{}", job.kind, job.namespace, job.name),
            Some(job) => format!("{} {}/{} of {user}", job.kind, job.namespace, job.name),
        })
        .collect();
    if let unnamed @ 1.. = (position as usize).saturating_sub(names.len() + 1) {
        names.push(format!("{unnamed} more"));
    }

    for (index, name) in names.iter().enumerate() {
        field(if index == 0 { "Ahead:" } else { "" }, name);
    }

    let start = summary.estimated_start_ms.map(|at| at.div_ceil(1000)).map(|at| {
        let left = at.saturating_sub(jiff::Timestamp::now().as_second().unsigned_abs());
        format!(
            "by {} (in {}), if the jobs before it run to their time limits",
            rfc3339(at),
            age(left)
        )
    });

    let unknown =
        "unknown; an estimate needs nodes that fit, and time limits (--time) on the jobs before it";
    field("Estimated start:", start.as_deref().unwrap_or(unknown));
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;
    use crate::generated_pages;

    /// The page that lists the codes.
    const INDEX: &str = "README.md";

    #[test]
    fn the_page_is_up_to_date() {
        let mut index = generated_pages::header("Error codes");
        index.push_str(
            "Each code has a page that says what is wrong and what to do. \
             `muster explain CODE` prints the same page in a terminal.\n\n\
             | code | meaning |\n|---|---|\n",
        );
        for (code, page) in PAGES {
            let (_, title) = page.lines().next().unwrap().split_once(": ").unwrap();
            let _ = writeln!(index, "| [{code}]({code}.md) | {title} |");
        }
        generated_pages::assert_up_to_date(&format!("docs/reference/errors/{INDEX}"), &index);
    }

    #[test]
    fn every_code_has_a_page_and_every_page_a_code() {
        let codes: Vec<String> = ErrorCode::ALL.iter().map(ToString::to_string).collect();
        for code in &codes {
            assert!(
                page(code).is_some_and(|page| page.starts_with(&format!("# {code}: "))),
                "{code}"
            );
        }
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/errors");
        for file in std::fs::read_dir(folder).unwrap() {
            let name = file.unwrap().file_name().into_string().unwrap();
            let has_code = codes.iter().any(|code| name == format!("{code}.md"));
            assert!(has_code || name == INDEX, "{name} has no code");
        }
        assert!(page("m1001").is_some() && page("Deadlock").is_some());
        assert!(page("M9999").is_none());
    }
}
