//! `muster ssh`, `muster ssh-config` and `muster ssh-proxy`: SSH over an exec session.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use clap::Args;
use muster_client::api;
use muster_launch::shell::shell_line;
use serde_json::json;
use uuid::Uuid;

use super::exec::LINGER_TIMEOUT;
use crate::args::{Format, Global, Output};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{line, print_value};
use crate::program::exit_status::exit_code;
use crate::program::{self, Input, Signals, Transport};
use crate::resolve::{self, Intent};
use crate::target::Target;

/// The end of the host names that lead to Muster.
const HOST_SUFFIX: &str = ".muster";
/// The server makes a new key for each connection, and Muster's own TLS identifies the cluster.
const OPTIONS: [&str; 4] = [
    "StrictHostKeyChecking no",
    "UserKnownHostsFile /dev/null",
    "CheckHostIP no",
    "LogLevel ERROR",
];
const NO_BINARY: &str = "error: this container does not have Muster, which serves SSH. If Docker \
    or Podman runs it, submit the job with the variable MUSTER_SSH=1";

/// `muster ssh`
#[derive(Debug, Args)]
pub(crate) struct Ssh {
    /// A notebook, a job or a replica, such as train-worker-1. KIND/NAME works too.
    #[arg(value_name = "NAME")]
    name: String,
    /// Options for ssh, and a command, after --.
    #[arg(last = true, value_name = "SSH_ARGUMENTS")]
    arguments: Vec<String>,
}

/// `muster ssh-config`
#[derive(Debug, Args)]
pub(crate) struct SshConfig {
    /// Notebooks or jobs to list by name, for editors that offer the hosts of the configuration.
    #[arg(value_name = "NAME", value_parser = host_name)]
    names: Vec<String>,
    #[command(flatten)]
    output: Output,
}

/// `muster ssh-proxy`
#[derive(Debug, Args)]
pub(crate) struct SshProxy {
    /// NAME.muster, NAME.NAMESPACE.muster, NAME or KIND/NAME.
    #[arg(value_name = "HOST")]
    host: String,
    /// The container. [default: the main one]
    #[arg(long, short, default_value = "", hide_default_value = true)]
    container: String,
}

/// Replaces this process with `ssh`.
pub(super) fn run(global: &Global, args: &Ssh) -> Result<ExitCode, Failure> {
    let proxy = proxy_command(global, &escape_percent(&shell_line(&[&args.name])))?;
    let mut command = Command::new("ssh");
    for option in OPTIONS.into_iter().chain([format!("ProxyCommand {proxy}").as_str()]) {
        command.args(["-o", option]);
    }

    // A shared connection is found by its host, which does not name the cluster.
    command.args(["-o", "ControlPath none"]);
    let host = args.name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    let error = command.arg(format!("{host}{HOST_SUFFIX}")).args(&args.arguments).exec();
    Err(Failure::usage(format!("ssh cannot be started ({error}); install OpenSSH's client")))
}

/// Prints a section for `~/.ssh/config`.
pub(super) fn config(global: &Global, args: &SshConfig) -> Result<ExitCode, Failure> {
    let names = args.names.iter().map(String::as_str).chain(["*"]);
    let hosts: Vec<String> = names.map(|name| format!("{name}{HOST_SUFFIX}")).collect();
    let proxy = proxy_command(global, "'%h'")?;
    let mut section = format!("Host {}\n    ProxyCommand {proxy}", hosts.join(" "));
    for option in OPTIONS {
        section.push_str(&format!("\n    {option}"));
    }

    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            print_value(
                &json!({"hosts": hosts, "proxyCommand": proxy, "config": section}),
                format,
            )?;
        }
        _ => line(section),
    }
    Ok(ExitCode::SUCCESS)
}

/// Starts the SSH server in a replica, and connects it with standard input and output.
pub(super) async fn proxy(global: &Global, args: &SshProxy) -> Result<ExitCode, Failure> {
    let (name, namespace) = split_host(&args.host);
    let namespace = namespace.unwrap_or(&global.namespace).to_owned();
    let global = Global { namespace, ..global.clone() };
    let client = connect(&global)?;
    let replica = resolve::replica(&client, &global, Target::parse(name), Intent::Connect).await?;

    // Podman loses the message of a program that leaves its input, here ssh's greeting, unread.
    let script = format!(
        "[ -x \"$MUSTER_BINARY\" ] && exec \"$MUSTER_BINARY\" {}; \
         read -r greeting; echo '{NO_BINARY}' >&2; exit 127",
        muster_ssh::COMMAND
    );
    let open = api::ExecOpen {
        id: Uuid::new_v4().to_string(),
        target: Some(api::ExecTarget {
            kind: replica.job.kind,
            namespace: global.namespace,
            name: replica.job.name,
            replica: replica.name.unwrap_or_default(),
            ..api::ExecTarget::default()
        }),
        container: args.container.clone(),
        command: vec!["/bin/sh".into(), "-c".into(), script],
        stdin: true,
        linger_ms: u64::try_from(LINGER_TIMEOUT.as_millis()).unwrap_or(u64::MAX),
        ..api::ExecOpen::default()
    };

    let input = Input { stdin: program::standard_input(), signals: Signals::take(false)? };
    let transport = Transport::Coordinator(client);
    exit_code(program::run(&transport, &open, input, Some(LINGER_TIMEOUT)).await?)
}

/// Returns the name in a host, and its namespace if it has one.
fn split_host(host: &str) -> (&str, Option<&str>) {
    let Some(labels) = host.strip_suffix(HOST_SUFFIX) else { return (host, None) };
    match labels.rsplit_once('.') {
        Some((name, namespace)) => (name, Some(namespace)),
        None => (labels, None),
    }
}

fn host_name(text: &str) -> Result<String, &'static str> {
    let is_valid = muster_model::is_dns1123_subdomain(text);
    is_valid.then(|| text.to_owned()).ok_or("write NAME or NAME.NAMESPACE, in lower case")
}

/// Returns the command line that reaches the same cluster as this command. An editor that starts
/// it has neither this shell's variables nor its working directory. `host` is already quoted.
fn proxy_command(global: &Global, host: &str) -> Result<String, Failure> {
    let text = |path: &Path| std::path::absolute(path).map(|path| path.display().to_string());
    let mut words = Vec::new();
    for variable in ["XDG_CONFIG_HOME", "XDG_DATA_HOME"] {
        if let Some(folder) = std::env::var_os(variable).filter(|folder| !folder.is_empty()) {
            words.push(format!("{variable}={}", folder.to_string_lossy()));
        }
    }
    if !words.is_empty() {
        words.insert(0, "env".into());
    }

    words.push(text(&std::env::current_exe()?)?);
    words.push("ssh-proxy".into());
    if let Some(server) = &global.server {
        words.push(format!("--server={server}"));
    }
    if let Some(file) = &global.token_file {
        words.push(format!("--token-file={}", text(file)?));
    }
    if let Some(folder) = &global.data_dir {
        words.push(format!("--data-dir={}", text(folder)?));
    }
    words.push(format!("--namespace={}", global.namespace));

    Ok(format!("{} {host}", escape_percent(&shell_line(&words))))
}

/// ssh expands `%` in its options.
fn escape_percent(text: &str) -> String {
    text.replace('%', "%%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_names_a_namespace_only_before_the_suffix() {
        assert_eq!(split_host("lab.muster"), ("lab", None));
        assert_eq!(split_host("train-v1.2.vision.muster"), ("train-v1.2", Some("vision")));
        assert_eq!(split_host("job/train-v1.2"), ("job/train-v1.2", None));
    }

    #[test]
    fn the_proxy_command_survives_ssh_and_the_shell() {
        let global = Global {
            slurm: None,
            starts_daemon: false,
            server: None,
            token_file: None,
            data_dir: Some("/data/100% full".into()),
            namespace: "vision".into(),
            log: None,
            log_json: false,
            has_checked_credentials: false,
            is_login_cluster: Default::default(),
        };
        let command = proxy_command(&global, "'%h'").unwrap();
        let expected = "ssh-proxy '--data-dir=/data/100%% full' --namespace=vision '%h'";
        assert!(command.ends_with(expected), "{command}");
    }
}
