//! `muster encryption`

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use muster_client::Client;
use muster_client::api::{EncryptionStatus, KeyUsage, MemberEncryption};
use muster_kinds::rfc3339;
use muster_model::{ErrorCode, Timestamp};
use serde_json::{Value, json};

use crate::args::duration::seconds;
use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::{EXIT_TIMED_OUT, Failure};
use crate::output::{Spinner, TextTable, line, print_message, print_rows, print_value};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many unreadable Secrets the table lists.
const MAX_NAMES_SHOWN: usize = 20;

/// `muster encryption`
#[derive(Debug, Args)]
pub(crate) struct Encryption {
    #[command(subcommand)]
    command: Option<EncryptionCommand>,
    /// The output format.
    #[arg(long, short, value_enum, default_value_t, global = true)]
    output: Format,
}

/// The subcommands of `muster encryption`.
#[derive(Debug, Subcommand)]
enum EncryptionCommand {
    /// Show which Secrets are encrypted with which key. This is the default.
    Status,
    /// Encrypt the Secrets that are stored in plain text, and remove their plain copies from the
    /// files of all members.
    Enable(Wait),
    /// Encrypt all Secrets with a new key, and delete the old one on all members.
    Rotate(Wait),
}

#[derive(Debug, Args)]
struct Wait {
    /// How long to wait for the members: seconds, or with units, such as 5m. The work continues
    /// afterwards.
    #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "60")]
    timeout: Duration,
}

pub(super) async fn run(global: &Global, args: &Encryption) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let before = client.encryption_status().await?;
    let wait = match &args.command {
        None | Some(EncryptionCommand::Status) => {
            show(&before, args.output)?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(EncryptionCommand::Enable(wait)) => {
            client.rotate_key(None).await?;
            wait
        }
        Some(EncryptionCommand::Rotate(wait)) => {
            client.rotate_key(before.key).await?;
            wait
        }
    };

    let status = wait_for_members(&client, wait.timeout).await?;
    show(&status, args.output)?;
    if !is_complete(&status) {
        return Err(incomplete(&status));
    }
    print_message("backups and copies of data directories that were made earlier are unchanged");
    Ok(ExitCode::SUCCESS)
}

fn is_complete(status: &EncryptionStatus) -> bool {
    status.key.is_some() && status.members.iter().all(|member| member.is_up_to_date)
}

async fn wait_for_members(client: &Client, timeout: Duration) -> Result<EncryptionStatus, Failure> {
    let started = Instant::now();
    let _spinner = Spinner::start("rewriting the Secrets and the files of the members");
    loop {
        let status = client.encryption_status().await?;
        if is_complete(&status) || started.elapsed() >= timeout {
            return Ok(status);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn incomplete(status: &EncryptionStatus) -> Failure {
    let behind = status.members.iter().filter(|member| !member.is_up_to_date);
    let behind: Vec<String> = behind.map(|member| format!("member {}", member.member)).collect();
    let message = format!(
        "the new key is in use, but the files of {} are not up to date yet. Each member finishes \
         by itself when it runs; `muster encryption` shows the progress",
        behind.join(" and ")
    );
    Failure::refused(ErrorCode::ENCRYPTION_KEY_MISSING, message).with_exit(EXIT_TIMED_OUT)
}

fn show(status: &EncryptionStatus, format: Format) -> Result<(), Failure> {
    if matches!(format, Format::Json | Format::Yaml) {
        return print_value(&to_json(status), format);
    }

    let Some(key) = &status.key else {
        line(format!("Secrets are not encrypted; there are {}", status.plain_secrets));
        print_message("encrypt them with `muster encryption enable`");
        return Ok(());
    };
    line(format!("Secrets are encrypted with key {key} since {}", since(status)));

    let mut rows: Vec<Vec<String>> = status.keys.iter().map(|usage| key_row(usage, key)).collect();
    if status.plain_secrets > 0 {
        rows.push(vec!["<none>".into(), status.plain_secrets.to_string(), "plain".into()]);
    }
    if !rows.is_empty() {
        line("");
        print_rows(&TextTable { header: vec!["KEY", "SECRETS", "STATE"], rows });
    }

    line("");
    let rows = status.members.iter().map(member_row).collect();
    print_rows(&TextTable { header: vec!["MEMBER", "FILES", "KEYS", "KEY DIRECTORY"], rows });
    print_warnings(status);
    Ok(())
}

fn since(status: &EncryptionStatus) -> String {
    rfc3339(Timestamp(status.since_ms))
}

fn key_row(usage: &KeyUsage, current: &str) -> Vec<String> {
    let state = if usage.unreadable > 0 {
        "missing"
    } else if usage.key == current {
        "current"
    } else {
        "being replaced"
    };
    vec![usage.key.clone(), usage.secrets.to_string(), state.into()]
}

fn member_row(member: &MemberEncryption) -> Vec<String> {
    let id = member.member.to_string();
    let Some(report) = &member.report else {
        return vec![id, "no answer".into(), "-".into(), "-".into()];
    };
    let files = if member.is_up_to_date { "up to date" } else { "pending" };
    let keys = report.stored_keys.join(",");
    let keys = if keys.is_empty() { "<none>".into() } else { keys };
    vec![id, files.into(), keys, report.directory.clone()]
}

fn print_warnings(status: &EncryptionStatus) {
    for MemberEncryption { member, report, .. } in &status.members {
        let Some(report) = report else { continue };
        for problem in &report.problems {
            print_message(format!("member {member}: {problem}"));
        }
        if let Some(path) = &report.replaced_files {
            print_message(format!(
                "member {member}: {path} has the Secrets as they were stored before `muster \
                 recover`; delete it when you no longer need it"
            ));
        }
    }

    let count: u64 = status.keys.iter().map(|usage| usage.unreadable).sum();
    if count == 0 {
        return;
    }
    line(format!("\nSecrets that cannot be read, because their key is missing ({count}):"));
    for name in status.unreadable_secrets.iter().take(MAX_NAMES_SHOWN) {
        line(format!("  {name}"));
    }
    print_message(
        "put the file KEY.key back into the key directory of any member, or create these Secrets \
         again; `muster get secrets -A` shows all of them",
    );
}

fn to_json(status: &EncryptionStatus) -> Value {
    let key_json = |usage: &KeyUsage| {
        let KeyUsage { key, secrets, unreadable } = usage;
        json!({"id": key, "secrets": secrets, "unreadableSecrets": unreadable})
    };
    let member_json = |member: &MemberEncryption| {
        let report = member.report.as_ref();
        json!({
            "id": member.member,
            "answers": report.is_some(),
            "upToDate": member.is_up_to_date,
            "keys": report.map(|report| &report.stored_keys),
            "keyDirectory": report.map(|report| &report.directory),
            "problems": report.map(|report| &report.problems),
            "replacedFiles": report.and_then(|report| report.replaced_files.as_ref()),
        })
    };
    json!({
        "enabled": status.key.is_some(),
        "complete": is_complete(status),
        "key": status.key,
        "since": status.key.is_some().then(|| since(status)),
        "plainSecrets": status.plain_secrets,
        "keys": status.keys.iter().map(key_json).collect::<Vec<_>>(),
        "unreadableSecrets": status.unreadable_secrets,
        "members": status.members.iter().map(member_json).collect::<Vec<_>>(),
    })
}
