//! `muster status`

use std::process::ExitCode;

use serde_json::json;

use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{line, print_value};

const UNOPTIMIZED_NOTE: &str = "build        unoptimized and slower; for real work, run `cargo \
                                install --locked --path cli` and restart Muster";

pub(super) async fn run(global: &Global, format: Format) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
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
            if status.unreadable_secrets > 0 {
                line(format!(
                    "secrets      {} cannot be read, because their encryption key is missing; see \
                     `muster encryption`",
                    status.unreadable_secrets
                ));
            }
            if let Some(offset) = status.clock_offset_ms {
                line(clock_warning(offset));
            }
        }
    }

    Ok(ExitCode::SUCCESS)
}

fn clock_warning(offset_ms: i64) -> String {
    let size = muster_apimachinery::age(offset_ms.unsigned_abs() / 1000);
    let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
    format!(
        "clock        {size} {direction} cluster time, and ignored; correct it, or run `muster \
         members reset-time` if it is right"
    )
}
