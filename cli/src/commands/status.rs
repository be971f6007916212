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
        }
    }

    Ok(ExitCode::SUCCESS)
}
