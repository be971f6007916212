//! `muster debug bundle`: logs and state for a bug report, without secrets.
//!
//! Values of variables, commands and annotations may be secret and are left out of manifests.
//! Tokens and keys are never read. If something is not available, its file says why.

use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use muster_client::{Client, Error, api};
use muster_model::ErrorCode;
use serde_json::{Value, json};

use crate::args::{Format, Global, Output};
use crate::cluster::objects::parse_all;
use crate::connect::{connect_if_running, data_dir};
use crate::exit::Failure;
use crate::output::{Spinner, line, print_value};

/// How much of a log is included, from its end.
const MAX_LOG_BYTES: u64 = 4 << 20;
/// The placeholder for values that may be secret.
const REDACTED: &str = "(left out)";

/// `muster debug`
#[derive(Debug, Args)]
pub(crate) struct Debug {
    #[command(subcommand)]
    pub(crate) command: DebugCommand,
}

/// The subcommands of `muster debug`.
#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Collect logs and state in a directory. Values of variables, commands and annotations are
    /// left out.
    Bundle {
        /// The directory, which must not exist yet.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        #[command(flatten)]
        output: Output,
    },
}

pub(super) async fn run(global: &Global, args: &Debug) -> Result<ExitCode, Failure> {
    let DebugCommand::Bundle { directory, output } = &args.command;
    // A new directory, so that no existing files are overwritten or mixed with the bundle.
    fs::DirBuilder::new().mode(0o700).create(directory).map_err(|error| {
        Failure::refused(
            ErrorCode::BUNDLE_FAILED,
            format!(
                "{}: {error}; specify a directory that does not exist yet",
                directory.display()
            ),
        )
    })?;

    let mut bundle = Bundle { directory: directory.clone(), files: Vec::new() };
    let spinner = Spinner::start("collecting");
    bundle.add_json("version.json", Ok(version()))?;
    match connect_if_running(global) {
        Ok(client) => bundle.add_cluster_state(&client, &spinner).await?,
        Err(error) => bundle.add_json("coordinator.json", Err(error.to_string()))?,
    }

    let data = data_dir(global)?;
    bundle.add_json("files.json", Ok(files(&data)))?;
    for log in ["daemon.log", "daemon.log.1"] {
        bundle.add_log(&data.join(log), log)?;
    }

    spinner.finish(&format!("{} files in {}", bundle.files.len(), directory.display()));
    match output.output {
        format @ (Format::Json | Format::Yaml) => {
            let files = json!({ "directory": directory, "files": bundle.files });
            print_value(&files, format)?;
        }
        _ => bundle.files.iter().for_each(line),
    }

    Ok(ExitCode::SUCCESS)
}

struct Bundle {
    directory: PathBuf,
    files: Vec<String>,
}

impl Bundle {
    fn add_json(&mut self, name: &str, content: Result<Value, String>) -> Result<(), Failure> {
        let content = content.unwrap_or_else(|reason| json!({ "notAvailable": reason }));
        let text = serde_json::to_vec_pretty(&content)
            .map_err(|error| Failure::usage(error.to_string()))?;
        self.write(name, &text)
    }

    fn write(&mut self, name: &str, bytes: &[u8]) -> Result<(), Failure> {
        fs::write(self.directory.join(name), bytes)?;
        self.files.push(name.to_owned());
        Ok(())
    }

    /// Adds the end of a log file, if the file exists.
    fn add_log(&mut self, path: &Path, name: &str) -> Result<(), Failure> {
        let Ok(mut file) = fs::File::open(path) else { return Ok(()) };
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(MAX_LOG_BYTES)))?;
        let mut end = Vec::new();
        file.take(MAX_LOG_BYTES).read_to_end(&mut end)?;
        self.write(name, &end)
    }

    async fn add_cluster_state(
        &mut self,
        client: &Client,
        spinner: &Spinner,
    ) -> Result<(), Failure> {
        let to_text = |error: Error| error.to_string();
        let status = client.status().await.map_err(to_text);
        self.add_json("status.json", status.map(|status| status_to_json(&status)))?;
        let members = client.members().await.map_err(to_text);
        self.add_json("members.json", members.map(|members| members_to_json(&members)))?;
        for kind in ["nodes", "jobs", "pods", "events"] {
            spinner.set_message(&format!("collecting {kind}"));
            let request = api::ListRequest { kind: kind.into(), ..api::ListRequest::default() };
            let list = client.list(request).await.map_err(to_text);
            self.add_json(&format!("{kind}.json"), list.and_then(|list| list_to_json(&list)))?;
        }
        Ok(())
    }
}

fn version() -> Value {
    let system = rustix::system::uname();
    json!({
        "muster": env!("CARGO_PKG_VERSION"),
        "kernel": system.release().to_string_lossy(),
        "machine": system.machine().to_string_lossy(),
        "cpus": std::thread::available_parallelism().map_or(0, std::num::NonZero::get),
    })
}

fn status_to_json(status: &api::StatusReply) -> Value {
    json!({
        "version": status.version,
        "cluster": status.cluster,
        "member": status.member,
        "leader": status.leader,
        "term": status.term,
        "appliedIndex": status.applied,
        "digest": status.digest,
        "nodes": status.nodes,
        "sessions": status.sessions, "jobs": status.jobs, "pid": status.pid,
    })
}

fn members_to_json(reply: &api::ListMembersReply) -> Value {
    let items: Vec<Value> = reply
        .members
        .iter()
        .map(|member| {
            json!({
                "id": member.member,
                "role": member.role,
                "address": member.address,
                "version": member.version,
                "matchedIndex": member.matched, "active": member.active,
            })
        })
        .collect();
    json!({
        "term": reply.term,
        "commitIndex": reply.commit,
        "answeredBy": reply.answered_by,
        "items": items,
    })
}

fn list_to_json(list: &api::ListReply) -> Result<Value, String> {
    let mut items = Value::from(parse_all(&list.items).map_err(|error| error.to_string())?);
    redact(&mut items);
    Ok(json!({ "resourceVersion": list.resource_version, "items": items }))
}

/// Replaces all values that may be secret with a placeholder.
fn redact(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(redact),
        Value::Object(fields) => {
            // An environment variable.
            if fields.contains_key("name") && fields.contains_key("value") {
                fields["value"] = REDACTED.into();
            }
            for (name, field) in fields {
                match name.as_str() {
                    "args" | "command" | "annotations" | "data" | "stringData" => {
                        *field = REDACTED.into();
                    }
                    _ => redact(field),
                }
            }
        }
        _ => {}
    }
}

/// Lists the paths and sizes of the files in the data directory, for example to find a growing log
/// or a missing snapshot.
fn files(data: &Path) -> Value {
    let found = muster_disk::walk_inside(data).enter_if(|path| path.iter().count() <= 4);
    let files = found.flatten().filter(|entry| !entry.metadata.is_dir());
    files.map(|entry| json!({ "path": entry.path, "bytes": entry.metadata.len() })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_may_be_secret_are_left_out() {
        let mut job = json!({
            "metadata": {"name": "a", "annotations": {"x": "hush"}},
            "spec": {"template": {"containers": [{
                "name": "pytorch", "image": "i", "command": ["sh", "-c", "curl -H hush"], "args": ["hush"],
                "env": [{"name": "TOKEN", "value": "hush"}, {"name": "POD", "valueFrom": {"fieldRef": {}}}],
            }]}},
        });
        redact(&mut job);
        let text = job.to_string();
        assert!(!text.contains("hush"), "{text}");
        assert!(
            text.contains("TOKEN") && text.contains("pytorch") && text.contains("fieldRef"),
            "{text}"
        );
    }
}
