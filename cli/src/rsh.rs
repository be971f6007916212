//! `muster rsh [--container NAME] [SSH OPTIONS] HOST COMMAND...`: the remote shell with which
//! `mpirun` and `mpiexec` start their daemons.
//!
//! It runs in a rank. HOST is another replica of the gang, as in the host file; the agent of this
//! node forwards the command. It runs as long as the command, also while there is no coordinator,
//! and exits with its exit code.
//!
//! A Launcher's wrappers of `ssh`, `mpirun` and `mpiexec` call `muster rsh --as NAME PROGRAM
//! ARGUMENTS...`, where PROGRAM is the path of the wrapped program, or empty if there is none.

mod arguments;
mod launcher;
mod mpirun;
mod setup;

use std::io::{self, Read as _};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use muster_client::api;
use muster_client::api::exec_end::How;
use muster_commands::exit::Failure;
use muster_commands::output::print_message;
use muster_commands::program::exit_status::exit_code;
use muster_commands::program::{self, Input, Signals, Transport};
use muster_commands::runtime::client;
use muster_shim::mpi::{DaemonFailure, DaemonWatch, RunEnd, WATCH_VARIABLE, run_watched};
use muster_shim::{AGENT_SOCKET, BINARY_VARIABLE};
use uuid::Uuid;

use self::arguments::Call;
use self::launcher::Launcher;
use self::mpirun::INTEL_DAEMON;

/// The variables that hold Open MPI's remote shell: before version 5, and since.
const REMOTE_SHELL_VARIABLES: [&str; 2] = ["OMPI_MCA_plm_rsh_agent", "PRTE_MCA_plm_ssh_agent"];
/// The exit code of ssh if it could not run the command.
const SSH_FAILURE_EXIT: u8 = 255;

/// The exit code of a shell for a program that it cannot find.
const NOT_FOUND_EXIT: u8 = 127;

/// Marks the process that does the work of a remote shell whose daemon may be lost unnoticed.
const WATCH_OPTION: &str = "--watch-daemon";

pub(super) fn run(all_words: &[String]) -> Result<ExitCode, Failure> {
    let launcher = Launcher::from_environment()?;
    let (is_watching, words) = match all_words {
        [option, words @ ..] if option == WATCH_OPTION => (true, words),
        words => (false, words),
    };
    let call = match (words, &launcher) {
        ([option, name, program, words @ ..], Some(launcher)) if option == "--as" => {
            if name != "ssh" {
                return run_mpirun(launcher, name, mpirun::command(launcher, program, words));
            }
            match arguments::parse(words) {
                Ok(call) if !call.needs_ssh && launcher.is_job_host(&call.host)? => call,
                _ => return Err(execute(name, Command::new(program).args(words))),
            }
        }
        _ => arguments::parse(words).map_err(|error| Failure::usage(error.to_string()))?,
    };
    let Some(launcher) = launcher else { return client(run_remotely(call, None, None)) };

    if launcher.runs_itself(&call.host)? {
        let shell = login_shell();
        return Err(execute(&shell, Command::new(&shell).args(["-c", &call.command])));
    }
    if !is_watching && call.runs(INTEL_DAEMON) && launcher.would_hide_gpus() {
        print_message(
            "warning: Intel MPI gives all ranks the Launcher's CUDA_VISIBLE_DEVICES, because \
             Muster's wrapper of mpirun has not run; add -genvnone, and -genvlist for the variables \
             that the ranks need",
        );
    }

    let watch = match (launcher.module_dir(), launcher.variable(BINARY_VARIABLE)) {
        (Some(folder), _) if is_watching => {
            DaemonWatch::of_remote_shell(folder.as_ref(), launcher.variable(WATCH_VARIABLE))?
        }
        // Open MPI 5 kills its remote shells when it has lost a daemon. Behind a shell, this
        // command survives to report the loss.
        (Some(_), Some(muster)) if call.runs("prted") || call.runs(INTEL_DAEMON) => {
            let words = ["-c", "\"$@\"; exit $?", "sh", muster, "rsh", WATCH_OPTION];
            return Err(execute("sh", Command::new("/bin/sh").args(words).args(all_words)));
        }
        _ => None,
    };
    client(run_remotely(call, Some(launcher), watch))
}

/// Runs `mpirun` or another launcher, and fails if it has lost a daemon.
fn run_mpirun(launcher: &Launcher, name: &str, mut command: Command) -> Result<ExitCode, Failure> {
    let folder = match launcher.module_dir() {
        Some(folder) if !command.get_program().is_empty() => folder,
        _ => return Err(execute(name, &mut command)),
    };
    command.arg0(name);
    match run_watched(command, folder.as_ref(), launcher.facts.shim_pid) {
        Ok(RunEnd::Code(code)) => Ok(code.into()),
        Ok(RunEnd::LostDaemon) => {
            print_message(format!(
                "error: {name} has lost the daemon of a Worker, so its ranks have not finished"
            ));
            Ok(ExitCode::FAILURE)
        }
        Err(error) => Err(cannot_run(name, &error)),
    }
}

/// Replaces this process, or returns why it cannot.
fn execute(name: &str, command: &mut Command) -> Failure {
    if command.get_program().is_empty() {
        return Failure::usage(format!("{name} is not installed")).with_exit(NOT_FOUND_EXIT);
    }
    cannot_run(name, &command.arg0(name).exec())
}

fn cannot_run(name: &str, error: &io::Error) -> Failure {
    Failure::usage(format!("cannot run {name}: {error}")).with_exit(NOT_FOUND_EXIT)
}

/// `watch` is the connection on which the failure of the command is reported.
async fn run_remotely(
    call: Call,
    launcher: Option<Launcher>,
    watch: Option<DaemonWatch>,
) -> Result<ExitCode, Failure> {
    let (agent, from) = rank_environment().ok_or_else(|| {
        Failure::usage("muster rsh only works in the ranks of a job; use `muster exec` elsewhere")
    })?;
    let shells = REMOTE_SHELL_VARIABLES.iter().filter_map(|name| std::env::var(name).ok());
    let command = replace_shell_paths(call.command, shells);

    // As with ssh, the command is a shell command line: mpirun quotes its arguments.
    let (command, prefix) = match &launcher {
        Some(launcher) => {
            let reader = ["/bin/sh", "-c", setup::READER].map(str::to_owned).to_vec();
            let command = with_control_address(command, launcher)?;
            (reader, setup::line(launcher, &login_shell(), &command))
        }
        None => (vec![login_shell(), "-c".into(), command], Vec::new()),
    };
    let open = api::ExecOpen {
        id: Uuid::new_v4().to_string(),
        target: Some(api::ExecTarget {
            host: call.host,
            from: Some(from),
            ..api::ExecTarget::default()
        }),
        container: call.container,
        command,
        stdin: true,
        // The program runs as long as its replica, whatever happens to the connection.
        linger_ms: u64::MAX,
        own_tmp: true,
        before_start: launcher.is_some_and(|launcher| launcher.facts.is_init_container),
        ..api::ExecOpen::default()
    };
    let prefix = io::Cursor::new(prefix);
    let stdin = if call.reads_input {
        program::input_from(prefix.chain(io::stdin()))
    } else {
        program::input_from(prefix)
    };
    let input = Input { stdin, signals: Signals::take(false)? };
    let ended = program::run(&Transport::Agent(agent), &open, input, None).await;
    if let Some(watch) = watch
        && let Some(failure) = ended.as_ref().map_or(Some(DaemonFailure::Error), daemon_failure)
    {
        watch.report(failure)?;
    }
    ended.and_then(exit_code).map_err(|failure| failure.with_exit(SSH_FAILURE_EXIT))
}

fn daemon_failure(how: &How) -> Option<DaemonFailure> {
    match how {
        // mpirun itself reports a daemon that could not be started.
        How::NotStarted(_) | How::Code(0 | 126 | 127) => None,
        // The shell around a daemon reports a signal as a code.
        How::Gone(_) | How::Signal(_) | How::Code(129..=159) => Some(DaemonFailure::Killed),
        How::Code(_) => Some(DaemonFailure::Error),
    }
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

/// Names `mpiexec` by its node's address in the command of MPICH's daemon. It calls itself by the
/// name of the first replica on its machine, which need not resolve in a Worker.
fn with_control_address(command: String, launcher: &Launcher) -> Result<String, Failure> {
    let Some((before, rest)) = command.split_once(" --control-port ") else { return Ok(command) };
    let is_ipv4 = launcher.facts.node_address.parse::<Ipv4Addr>().is_ok();
    match rest.split_once(':') {
        Some((host, after)) if is_ipv4 && launcher.is_job_host(host)? => {
            Ok(format!("{before} --control-port {}:{after}", launcher.facts.node_address))
        }
        _ => Ok(command),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_the_remote_shell_is_replaced() {
        let shells = || ["/data/1/etc/mpi/kubexec.sh", "ssh"].map(str::to_owned).into_iter();
        let command = "orted -mca plm_rsh_agent \"/data/1/etc/mpi/kubexec.sh\" -mca plm ssh";
        let expected = "orted -mca plm_rsh_agent \"/bin/sh\" -mca plm ssh";
        assert_eq!(replace_shell_paths(command.into(), shells()), expected);
    }
}
