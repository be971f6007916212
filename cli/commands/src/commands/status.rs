//! `muster status`

use std::process::ExitCode;

use muster_client::api::StatusReply;
use serde::Serialize;
use serde_json::json;

use crate::args::{Format, Global};
use crate::connect::connect_if_running;
use crate::exit::Failure;
use crate::output::{counted, line, print_value};

const UNOPTIMIZED_NOTE: &str = "build        unoptimized and slower; for real work, run `cargo \
                                install --locked --path cli` and restart Muster";

const NO_LEADER: &str = "none, so nothing can be read or changed: more than half of the members \
                         must run, reach each other and agree on the time. If the majority is \
                         lost for good, stop this member and run `muster recover` on its data \
                         directory";

pub(super) async fn run(global: &Global, format: Format) -> Result<ExitCode, Failure> {
    let client = connect_if_running(global)?;
    let status = client.status().await?;
    // Agents only connect to the leader.
    let sessions = (status.member == status.leader).then_some(status.sessions);
    match format {
        Format::Json | Format::Yaml => print_value(
            &json!({
                "version": status.version,
                "unoptimized": status.unoptimized,
                "cluster": status.cluster,
                "address": client.address(),
                "pid": status.pid,
                "member": status.member,
                "leader": status.leader,
                "term": status.term,
                "appliedIndex": status.applied,
                "digest": status.digest,
                "nodes": status.nodes,
                "sessions": sessions,
                "jobs": status.jobs,
                "unreadableSecrets": status.unreadable_secrets,
                "clockOffsetSeconds": status.clock_offset_ms.map(|offset| offset / 1000),
                "problems": problems(&status),
            }),
            format,
        )?,
        _ => {
            line(format!(
                "coordinator  {} (muster {}, pid {})",
                client.address(),
                status.version,
                status.pid
            ));
            if status.unoptimized {
                line(UNOPTIMIZED_NOTE);
            }
            line(format!("cluster      {}", status.cluster));
            line(format!(
                "consensus    member {} of term {}, leader {}, index {}",
                status.member, status.term, status.leader, status.applied
            ));
            let connected = sessions.map(|sessions| format!(" ({sessions} connected)"));
            line(format!("nodes        {}{}", status.nodes, connected.unwrap_or_default()));
            line(format!("jobs         {}", status.jobs));
            for Problem { subject, message } in problems(&status) {
                line(format!("{subject:<13}{message}"));
            }
        }
    }

    // Scripts take the exit code to mean that the member answers.
    Ok(ExitCode::SUCCESS)
}

/// Something that is wrong, and what to do about it.
#[derive(Serialize)]
struct Problem {
    subject: &'static str,
    message: String,
}

fn problems(status: &StatusReply) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |subject, message| problems.push(Problem { subject, message });
    if status.leader == 0 {
        add("leader", NO_LEADER.to_owned());
    }

    for member in &status.full_members {
        let effect =
            if *member == status.leader { "changes are refused" } else { "it cannot lead" };
        let advice = "free space in its data directory, which `muster disk` shows there";
        add("disk", format!("full on member {member}, so {effect}; {advice}"));
    }
    if status.full_nodes > 0 {
        let nodes = counted(status.full_nodes as usize, "node");
        let advice = "see `muster nodes` and `muster disk --cluster`";
        add("disk", format!("full or not writable on {nodes}, where no jobs start; {advice}"));
    }

    if status.unreadable_secrets > 0 {
        let cause = "because their encryption key is missing; see `muster encryption`";
        add("secrets", format!("{} cannot be read, {cause}", status.unreadable_secrets));
    }
    if let Some(offset) = status.clock_offset_ms {
        add("clock", clock_warning(offset));
    }
    problems
}

fn clock_warning(offset_ms: i64) -> String {
    let size = muster_apimachinery::age(offset_ms.unsigned_abs() / 1000);
    let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
    format!(
        "{size} {direction} cluster time, and ignored; correct it, or run `muster \
         members reset-time` if it is right"
    )
}
