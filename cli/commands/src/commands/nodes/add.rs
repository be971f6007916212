//! `muster nodes add`: installs agents over SSH. [`crate::installer`] is the other end.

mod machine;
mod ssh;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use muster_client::{Client, api};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use self::machine::{Machine, PROBE, Program};
use super::args::Add;
use super::check;
use crate::args::Format;
use crate::cluster::nodes;
use crate::commands::Daemons;
use crate::exit::{EXIT_JOB_FAILED, EXIT_REFUSED, Failure};
use crate::installer::{self, Manager, Outcome, Report, Request};
use crate::output::{Spinner, TextTable, line, print_message, print_rows, print_value, printable};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const MAX_PARALLEL_HOSTS: usize = 8;
/// A token has to last while the program is copied.
const TOKEN_TTL: Duration = Duration::from_secs(3600);
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Reads the request and then the program, which it runs from a temporary file beside `$0` if it
/// has the digest `$1`. It is one line without single quotes, which any login shell accepts.
const RECEIVE: &str = concat!(
    r#"set -e; umask 022; read -r request; mkdir -p "${0%/*}"; new=$(mktemp "$0.new-XXXXXX"); "#,
    r#"clean() { rm -f "$new"; }; trap clean EXIT; trap "exit 1" HUP INT PIPE TERM; cat >"$new"; "#,
    r#"[ "$(sha256sum <"$new")" = "$1  -" ] || { echo the copy is incomplete >&2; exit 1; }; "#,
    r#"chmod 755 "$new"; printf %s "$request" | "$new" "$2""#,
);

/// Why one machine is not added.
#[derive(Debug, thiserror::Error)]
enum HostError {
    #[error("this is not the name of a host")]
    Name,
    #[error("cannot run ssh: {0}; install an OpenSSH client")]
    NoSsh(io::Error),
    #[error("{0}\n  `ssh HOST` has to work without questions: accept the host key, and use a key")]
    Connection(String),
    #[error("{0}")]
    Remote(String),
    #[error("its login does not run commands with sh")]
    NoAnswer,
    #[error(
        "it runs {0:?}, and this program is for Linux on {own}; install Muster's package there, \
         and try again",
        own = std::env::consts::ARCH
    )]
    Platform(String),
    #[error(
        "it has {found}, and this program needs glibc 2.{needed}; use a program that was built on \
         the oldest of your systems"
    )]
    Glibc { found: String, needed: u32 },
    #[error("its package is {0:?}; upgrade that to {VERSION}, which also restarts its agent")]
    Package(String),
    #[error("root has set up an agent there; log in as root, or as a user with sudo")]
    NeedsRoot,
    #[error("its agent runs, but has not connected; `{0}` on that machine says why")]
    NotReady(String),
    #[error(
        "another of these machines is also named {0}, and only one has become a node; `muster \
         nodes` shows its address. On the other, stop the agent, delete its data, and rename it"
    )]
    RepeatedName(String),
    #[error("{0}")]
    Cluster(Failure),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What all machines get.
struct Installation<'a> {
    client: &'a Client,
    args: &'a Add,
    cluster: String,
    servers: String,
    program: Program,
    spinner: Spinner,
}

pub(super) async fn run(
    client: &Client,
    args: &Add,
    daemons: Daemons,
) -> Result<ExitCode, Failure> {
    check_agent_options(&args.agent_options, daemons)?;
    let status = client.status().await?;
    if status.version != VERSION {
        return Err(Failure::usage(format!(
            "the nodes would get this program, of version {VERSION}, but the coordinator has {}; \
             upgrade the coordinator first, or use its version",
            status.version
        )));
    }

    let installation = Installation {
        client,
        args,
        cluster: status.cluster,
        servers: servers(client).await?,
        spinner: Spinner::start("installing the agents"),
        program: Program::own()?,
    };
    let adding = args.hosts.iter().map(|host| installation.add(host));
    let mut results: Vec<_> = stream::iter(adding).buffered(MAX_PARALLEL_HOSTS).collect().await;
    drop(installation);
    reject_repeated_names(&mut results);
    print_results(args, &results)?;

    let are_connected = check_connections(client, &results).await?;
    if results.iter().any(Result::is_err) {
        return Ok(ExitCode::from(EXIT_REFUSED));
    }
    Ok(if are_connected { ExitCode::SUCCESS } else { ExitCode::from(EXIT_JOB_FAILED) })
}

/// Machines that join at the same time do not know of each other.
fn reject_repeated_names(results: &mut [Result<Report, HostError>]) {
    let mut names = BTreeSet::new();
    for result in results {
        if let Ok(Report { node, outcome: Outcome::Joined, .. }) = result
            && !names.insert(node.clone())
        {
            *result = Err(HostError::RepeatedName(node.clone()));
        }
    }
}

fn check_agent_options(options: &[String], daemons: Daemons) -> Result<(), Failure> {
    let is_special = |it: char| it.is_whitespace() || "\"'\\".contains(it);
    if let Some(option) = options.iter().find(|it| it.is_empty() || it.contains(is_special)) {
        return Err(Failure::usage(format!(
            "a unit cannot pass {option:?} to the agent; avoid spaces, quotes and backslashes"
        )));
    }
    let agent = (daemons.add_agent_flags)(clap::Command::new("muster agent").no_binary_name(true));
    let parsed = agent.try_get_matches_from(options);
    parsed.map(drop).map_err(|error| Failure::usage(format!("in the agent's options:\n{error}")))
}

/// Returns the URLs at which other machines reach the members.
async fn servers(client: &Client) -> Result<String, Failure> {
    let mut urls = Vec::new();
    for member in client.members().await?.members {
        if member.address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback()) {
            return Err(Failure::usage(format!(
                "other machines cannot reach the coordinator at {}; run `muster down`, and then \
                 `muster up -d --listen ADDRESS:7450` with an address of its machine",
                member.address
            )));
        }
        urls.push(format!("https://{}", member.address));
    }
    urls.sort();
    Ok(urls.join(","))
}

impl Installation<'_> {
    async fn add(&self, host: &str) -> Result<Report, HostError> {
        let is_odd = |part: &str| part.is_empty() || part.starts_with('-');
        if host.split('@').any(is_odd) || host.contains(char::is_whitespace) {
            return Err(HostError::Name);
        }
        let probe = ["sh", "-s", if self.args.no_sudo { "user" } else { "sudo" }];
        let facts = ssh::run(host, &probe, PROBE.as_bytes()).await?;
        let machine = Machine::check(&facts, &self.program)?;

        let join = api::JoinPurpose { role: "agent".to_owned(), uses: 1 };
        let purpose = Some(api::create_token_request::Purpose::Join(join));
        let request =
            api::CreateTokenRequest { ttl_s: TOKEN_TTL.as_secs(), purpose, seed: Vec::new() };
        let created = self.client.create_token(request).await;
        let created = created.map_err(|error| HostError::Cluster(error.into()))?;

        let installed = self.install(host, &machine, created.token).await;
        // A token that cannot be removed has been used, or expires by itself.
        let _ = self.client.remove_token(&created.id).await;
        self.wait_until_ready(installed?).await
    }

    async fn install(
        &self,
        host: &str,
        machine: &Machine,
        token: String,
    ) -> Result<Report, HostError> {
        let request = json!(Request {
            cluster: self.cluster.clone(),
            servers: self.servers.clone(),
            token,
            program: machine.program.clone().into(),
            options: self.args.agent_options.clone(),
            taken_names: nodes::names(self.client).await.map_err(HostError::Cluster)?,
        });
        let request = format!("{request}\n");

        let mut command = if machine.needs_sudo { vec!["sudo", "-n"] } else { Vec::new() };
        let output = if machine.has_program {
            command.extend([machine.program.as_str(), installer::COMMAND]);
            ssh::run(host, &command, request.as_bytes()).await?
        } else {
            self.spinner.println(&format!("{host}: copying the program to {}", machine.program));
            let Program { path, digest, .. } = &self.program;
            command.extend(["sh", "-c", RECEIVE, &machine.program, digest, installer::COMMAND]);
            let program = tokio::fs::File::open(path).await?;
            let program = tokio::io::BufReader::with_capacity(1 << 20, program);
            ssh::run(host, &command, request.as_bytes().chain(program)).await?
        };

        let mut reports = output.lines().filter_map(|line| serde_json::from_str(line).ok());
        reports.next_back().ok_or(HostError::NoAnswer)
    }

    async fn wait_until_ready(&self, report: Report) -> Result<Report, HostError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let ready = nodes::versions(self.client).await.map_err(HostError::Cluster)?;
            if ready.iter().any(|(name, version)| *name == report.node && version == VERSION) {
                return Ok(report);
            }
            if Instant::now() > deadline {
                return Err(HostError::NotReady(report.log_command));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Runs an all-reduce over the new nodes and one of the others. Returns whether it has passed.
async fn check_connections(
    client: &Client,
    results: &[Result<Report, HostError>],
) -> Result<bool, Failure> {
    let joined = results.iter().flatten().filter(|report| report.outcome == Outcome::Joined);
    let mut names: Vec<String> = joined.map(|report| report.node.clone()).collect();
    let mut ready = nodes::versions(client).await?.into_iter().map(|(name, _)| name);
    let other = ready.find(|name| !names.contains(name));
    names.extend(other);
    if names.len() < 2 {
        return Ok(true);
    }

    let request = api::CheckNodesRequest { names, ..api::CheckNodesRequest::default() };
    let reply = check::all_reduce(client, request).await?;
    reply.findings.iter().for_each(print_message);
    if reply.bandwidth.is_none() {
        print_message("allow all traffic between the nodes, and then run `muster nodes check`");
    }
    Ok(reply.bandwidth.is_some())
}

fn print_results(args: &Add, results: &[Result<Report, HostError>]) -> Result<(), Failure> {
    let mut items = Vec::new();
    for (host, result) in args.hosts.iter().zip(results) {
        match result {
            Ok(Report { node, outcome, manager, warnings, .. }) => {
                for warning in warnings {
                    print_message(format!("warning: {host}: {}", printable(warning)));
                }
                if *manager == Manager::None {
                    print_message(format!(
                        "warning: {host}: after a reboot, repeat this command to start the agent. \
                         A unit needs systemd, and sudo or `loginctl enable-linger`"
                    ));
                }
                items.push(
                    json!({"host": host, "node": node, "result": outcome, "service": manager}),
                );
            }
            Err(error) => {
                print_message(format!("error: {}: {error}", host.escape_debug()));
                items.push(json!({"host": host, "result": "Failed", "error": error.to_string()}));
            }
        }
    }

    match args.output.output {
        format @ (Format::Json | Format::Yaml) => print_value(&items.into(), format)?,
        Format::Name => {
            for report in results.iter().flatten() {
                line(format!("node/{}", report.node));
            }
        }
        Format::Table | Format::Wide => {
            let row = |item: &Value| {
                let cell = |field| item[field].as_str().unwrap_or("-").to_owned();
                ["host", "node", "result"].map(cell).to_vec()
            };
            let rows = items.iter().map(row).collect();
            print_rows(&TextTable { header: vec!["HOST", "NODE", "RESULT"], rows });
        }
    }
    Ok(())
}
