//! `muster members`

use std::process::ExitCode;

use clap::{Args, Subcommand};
use muster_client::api;
use serde_json::{Value, json};

use crate::args::{Format, Global, Output};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_rows, print_value};

/// `muster members`
#[derive(Debug, Args)]
pub(crate) struct Members {
    #[command(subcommand)]
    pub(crate) command: Option<MembersCommand>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The subcommands of `muster members`.
#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// List the members. This is the default.
    List(Output),
    /// Remove a member. Stop its process when it is gone from the list.
    Remove {
        /// The member's id, as shown by `muster members`.
        id: u64,
    },
    /// Set cluster time to the leader's clock, after `muster status` has reported a difference.
    ResetTime {
        /// Reset the time even if jobs are running. Their run time and usage shift by the
        /// difference.
        #[arg(long)]
        force: bool,
    },
    /// Transfer leadership to another member.
    Transfer {
        /// The new leader. [default: the most up-to-date member]
        id: Option<u64>,
    },
}

pub(super) async fn run(global: &Global, args: &Members) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    match &args.command {
        Some(MembersCommand::Remove { id }) => {
            client.remove_member(*id).await?;
            line(format!("member/{id} is being removed; `muster members` shows when it is gone"));
        }
        Some(MembersCommand::ResetTime { force }) => {
            let moved = client.reset_time(*force).await?;
            let step = muster_apimachinery::age(moved.unsigned_abs() / 1000);
            match moved {
                0 => line("cluster time already agrees with the leader's clock"),
                1.. => line(format!("cluster time has moved forwards by {step}")),
                _ => line(format!("cluster time has moved back by {step}")),
            }
        }
        Some(MembersCommand::Transfer { id }) => {
            match (client.transfer_leader(id.unwrap_or(0)).await?, id) {
                (true, Some(id)) => line(format!("member/{id} is already the leader")),
                _ => line("leadership is being transferred; `muster members` shows the leader"),
            }
        }
        Some(MembersCommand::List(output)) => show(&client.members().await?, output.output)?,
        None => show(&client.members().await?, args.output.output)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn show(reply: &api::ListMembersReply, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json | Format::Yaml => {
            let items: Vec<Value> = reply.members.iter().map(to_json).collect();
            let value = json!({ "term": reply.term, "commitIndex": reply.commit, "items": items });
            print_value(&value, format)
        }
        Format::Name => {
            reply.members.iter().for_each(|member| line(format!("member/{}", member.member)));
            Ok(())
        }
        Format::Table | Format::Wide => {
            let rows = reply.members.iter().map(|member| {
                let lag = member.matched.map(|matched| reply.commit.saturating_sub(matched));
                let seen = match member.active {
                    Some(true) => "yes",
                    Some(false) => "no",
                    None => "-",
                };

                let disk = match member.disk_full {
                    Some(true) => "full",
                    Some(false) => "ok",
                    None => "-",
                };

                vec![
                    member.member.to_string(),
                    member.role.clone(),
                    member.address.clone(),
                    seen.into(),
                    disk.into(),
                    lag.map_or_else(|| "-".into(), |lag| lag.to_string()),
                    member.version.clone(),
                ]
            });

            let header = vec!["ID", "ROLE", "ADDRESS", "HEARD", "DISK", "BEHIND", "VERSION"];
            print_rows(&TextTable { header, rows: rows.collect() });
            Ok(())
        }
    }
}

fn to_json(member: &api::MemberInfo) -> Value {
    json!({
        "id": member.member,
        "role": member.role,
        "address": member.address,
        "version": member.version,
        "matchedIndex": member.matched,
        "active": member.active,
        "diskFull": member.disk_full,
    })
}
