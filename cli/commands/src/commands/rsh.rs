//! `muster rsh [--container NAME] [SSH OPTIONS] HOST
//! COMMAND...`: the remote shell with which `mpirun` and `mpiexec` start their daemons.
//!
//! It runs in a rank. HOST is another replica of the gang, as in the host file; the agent of this
//! node forwards the command. It runs as long as the command, also while there is no coordinator,
//! and exits with its exit code.

use std::path::PathBuf;
use std::process::ExitCode;

use muster_client::api;
use muster_shim::AGENT_SOCKET;
use uuid::Uuid;

use crate::exit::Failure;
use crate::program::exit_status::exit_code;
use crate::program::{self, Input, Signals, Transport};

/// The options of ssh that take a value.
const SSH_OPTIONS_WITH_VALUE: &str = "BbcDEeFIiJLlmOoPpQRSWw";
/// The variables that hold Open MPI's remote shell: before version 5, and since.
const REMOTE_SHELL_VARIABLES: [&str; 2] = ["OMPI_MCA_plm_rsh_agent", "PRTE_MCA_plm_ssh_agent"];
/// The exit code of ssh if it could not run the command.
const SSH_FAILURE_EXIT: u8 = 255;

/// The command and its target.
#[derive(Debug, PartialEq, Eq)]
struct Call {
    container: String,
    host: String,
    command: String,
}

pub(super) async fn run(words: Vec<String>) -> Result<ExitCode, Failure> {
    let call = parse_arguments(words).map_err(Failure::usage)?;
    let (agent, from) = rank_environment().ok_or_else(|| {
        Failure::usage("muster rsh only works in the ranks of a job; use `muster exec` elsewhere")
    })?;
    let shells = REMOTE_SHELL_VARIABLES.iter().filter_map(|name| std::env::var(name).ok());
    let open = api::ExecOpen {
        id: Uuid::new_v4().to_string(),
        target: Some(api::ExecTarget {
            host: call.host,
            from: Some(from),
            ..api::ExecTarget::default()
        }),
        container: call.container,
        // As with ssh, the command is a shell command line: mpirun quotes its arguments.
        command: vec![login_shell(), "-c".into(), replace_shell_paths(call.command, shells)],
        stdin: true,
        // The program runs as long as its replica, whatever happens to the connection.
        linger_ms: u64::MAX,
        own_tmp: true,
        ..api::ExecOpen::default()
    };
    let input = Input { stdin: program::standard_input(), signals: Signals::take(false)? };
    let ended = program::run(&Transport::Agent(agent), &open, input, None).await;
    ended.and_then(exit_code).map_err(|failure| failure.with_exit(SSH_FAILURE_EXIT))
}

/// Returns the shell to run the command with. Open MPI generates csh syntax if the user's login
/// shell is csh, and sh syntax otherwise.
fn login_shell() -> String {
    let user = nix::unistd::User::from_uid(nix::unistd::getuid()).ok().flatten();
    let shell = user.map(|user| user.shell).unwrap_or_default();
    let is_csh = shell.file_name().is_some_and(|name| name == "csh" || name == "tcsh");
    if is_csh { shell.display().to_string() } else { "/bin/sh".to_owned() }
}

/// Replaces the remote shell's path, which exists only in this replica. `mpirun` passes it to its
/// daemons, which refuse to start if it does not exist, but never use it.
fn replace_shell_paths(command: String, shells: impl Iterator<Item = String>) -> String {
    let paths = shells.filter(|shell| shell.starts_with('/'));
    paths.fold(command, |command, shell| command.replace(&shell, "/bin/sh"))
}

/// Reads the agent's socket and this rank's identity from the environment.
fn rank_environment() -> Option<(PathBuf, api::ExecSource)> {
    let text = |name: &str| std::env::var(name).ok();
    let number = |name: &str| text(name)?.parse().ok();
    let from = api::ExecSource {
        job_uid: text("MUSTER_JOB_UID")?,
        rank: number("MUSTER_RANK")?,
        attempt: number("MUSTER_ATTEMPT")?,
        generation: number("MUSTER_GENERATION")?,
    };
    Some((std::env::var_os(AGENT_SOCKET)?.into(), from))
}

fn parse_arguments(words: Vec<String>) -> Result<Call, String> {
    let mut words = words.into_iter().peekable();
    let mut container = String::new();
    while let Some(option) = words.next_if(|word| word.starts_with('-')) {
        let flags = option.trim_start_matches('-');
        if option == "--container" {
            container = words.next().ok_or("--container needs a name")?;
        } else if flags.len() == 1 && SSH_OPTIONS_WITH_VALUE.contains(flags) {
            words.next();
        }
    }
    let host = words.next().ok_or("usage: muster rsh [--container NAME] HOST COMMAND...")?;
    let host = host.rsplit('@').next().unwrap_or_default().to_owned();
    let command = words.collect::<Vec<_>>().join(" ");
    if command.trim().is_empty() {
        return Err(format!("there is no command to run on {host}"));
    }
    Ok(Call { container, host, command })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(words: &[&str]) -> Result<Call, String> {
        parse_arguments(words.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn the_arguments_of_mpirun_and_mpiexec_for_ssh_are_accepted() {
        let expected = |container: &str, command: &str| Call {
            container: container.into(),
            host: "pi-worker-0".into(),
            command: command.into(),
        };
        // Open MPI quotes for the shell, and begins with a space.
        let words =
            ["-o", "ConnectionAttempts=10", "pi-worker-0", " orted", "-mca", "ess", "\"env\""];
        assert_eq!(call(&words).unwrap(), expected("", " orted -mca ess \"env\""));
        let words = ["-x", "pi-worker-0", "\"/usr/bin/hydra_pmi_proxy\"", "--proxy-id", "0"];
        let proxy = "\"/usr/bin/hydra_pmi_proxy\" --proxy-id 0";
        assert_eq!(call(&words).unwrap(), expected("", proxy));
        let words = ["--container", "mpi", "-q", "root@pi-worker-0", "true"];
        assert_eq!(call(&words).unwrap(), expected("mpi", "true"));
    }

    #[test]
    fn the_path_of_the_remote_shell_is_replaced() {
        let shells = || ["/data/1/etc/mpi/kubexec.sh", "ssh"].map(str::to_owned).into_iter();
        let command = "orted -mca plm_rsh_agent \"/data/1/etc/mpi/kubexec.sh\" -mca plm ssh";
        let expected = "orted -mca plm_rsh_agent \"/bin/sh\" -mca plm ssh";
        assert_eq!(replace_shell_paths(command.into(), shells()), expected);
    }

    #[test]
    fn a_host_without_a_command_is_refused() {
        assert!(call(&["pi-worker-0"]).unwrap_err().contains("no command"));
        assert!(call(&["-o"]).unwrap_err().contains("usage"));
    }
}
