//! Keeps `mpirun` and `mpiexec` from sending the Launcher's paths and variables to the ranks.
//!
//! They send both through their own connections, which Muster cannot change. So the wrapper takes
//! them out of the command line, and the remote shell gives them to the daemon in each Worker,
//! whose ranks inherit them.

use std::fs;
use std::process::Command;

use muster_commands::output::print_message;
use muster_shim::machine::programs;
use muster_shim::mpi::MPI_LAUNCHERS;

use super::launcher::{FOLLOW_VARIABLE, Launcher, SEND_VARIABLE};

/// The options of Open MPI and Hydra that take one value, without their dashes.
const WITH_ONE_VALUE: &str = "H N am app bind-to binding bootstrap bootstrap-exec c cartofile cf \
    configfile cpu-list cpu-set cpus-per-proc cpus-per-rank default-hostfile demux display envlist \
    errfile-pattern f genvlist grr host hostfile hosts iface launch-agent launcher launcher-exec \
    localhost machine machinefile map-by max-restarts max-vm-size membind n np npernode npersocket \
    outfile-pattern output output-filename path perhost personality ppn ppr prefix preload-files \
    prepend-pattern rank-by rankfile report-pid report-uri rf rmk runtime-options stdin timeout \
    output-directory tmpdir tune wd wdir x xterm";
const WITH_TWO_VALUES: &str = "env genv gmca gomca gpmixmca mca omca pmixmca prtemca";
/// The options with which the job chooses the ranks' directories itself.
const CHOOSING_DIRECTORY: &str =
    "app configfile gwdir preload-binary s set-cwd-to-session-dir wd wdir";
/// The options of Hydra with which the job chooses the ranks' variables itself.
const CHOOSING_VARIABLES: &str = "configfile envall envlist envnone genvlist genvnone";
/// The options and parameters that choose the remote shell.
const CHOOSING_SHELL: &str = "bootstrap bootstrap-exec launcher launcher-exec plm_rsh_agent \
    plm_ssh_agent OMPI_MCA_plm_rsh_agent PRTE_MCA_plm_ssh_agent HYDRA_LAUNCHER_EXEC \
    I_MPI_HYDRA_BOOTSTRAP I_MPI_HYDRA_BOOTSTRAP_EXEC";

/// The options with which the job chooses the ranks' cores itself. Some conflict with any binding.
const CHOOSING_CORES: &str =
    "app bind-to cpu-list cpu-set cpus-per-proc cpus-per-rank rankfile rf tune";
/// The parts of other options, of parameters and of the values of `--map-by` that do the same.
const BINDING_WORDS: [&str; 9] = [
    "_binding_policy",
    "-bind-to",
    ":pe=",
    ",pe=",
    "pe-list",
    "rankfile",
    "rank_file",
    "cpus_per",
    "cpu_list",
];
/// The parameters with the default binding of Open MPI 4 and 5.
const BINDING_VARIABLES: [&str; 2] =
    ["OMPI_MCA_hwloc_base_binding_policy", "PRTE_MCA_hwloc_default_binding_policy"];
/// The options and variables that give Hydra its hosts.
const CHOOSING_HOSTS: &str = "configfile f host hostfile hosts machine machinefile \
    HYDRA_CONFIG_FILE HYDRA_HOST_FILE I_MPI_HYDRA_HOST_FILE";

/// The daemon that Intel MPI starts through its remote shell.
pub(super) const INTEL_DAEMON: &str = "hydra_bstrap_proxy";

/// Makes ranks start in the working directory of the daemon that starts them.
const DAEMONS_DIRECTORY: [&str; 2] = ["--wdir", "/proc/self/cwd"];

fn is_in(list: &str, name: &str) -> bool {
    list.split(' ').any(|listed| listed == name)
}

/// A part of the command line.
#[derive(Debug)]
enum Part<'a> {
    /// An option's name without its dashes, and all of its words.
    Option(&'a str, &'a [String]),
    /// A program and its arguments, with the `:` after them if another program follows.
    Program(&'a [String]),
}

fn parse(mut words: &[String]) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    while let Some(word) = words.first() {
        let name = word.trim_start_matches('-');
        let is_option = word.starts_with('-') && !name.is_empty();
        let length = if is_option {
            1 + usize::from(is_in(WITH_ONE_VALUE, name))
                + 2 * usize::from(is_in(WITH_TWO_VALUES, name))
        } else {
            words.iter().position(|word| word == ":").map_or(words.len(), |at| at + 1)
        };
        // Hydra also accepts `-genv NAME=VALUE`.
        let is_pair = name.ends_with("env") && words.get(1).is_some_and(|word| word.contains('='));
        let length = if is_option && is_pair { 2 } else { length };
        let (own, rest) = words.split_at(length.min(words.len()));
        let name = name.split('=').next().unwrap_or(name);
        parts.push(if is_option { Part::Option(name, own) } else { Part::Program(own) });
        words = rest;
    }
    parts
}

/// Returns the command that runs the wrapped launcher `program`.
pub(super) fn command(launcher: &Launcher, program: &str, words: &[String]) -> Command {
    let mut command = Command::new(program);
    // Launchers look for their helpers beside the first program of their name.
    if let Some(path) = launcher.variable("PATH") {
        let wrappers = MPI_LAUNCHERS.map(|name| launcher.facts.wrapper_dir(name));
        let folders = path.split(':').filter(|folder| wrappers.iter().all(|own| own != folder));
        command.env("PATH", folders.collect::<Vec<_>>().join(":"));
    }

    let parts = parse(words);
    let has_option = |list: &str| {
        parts.iter().any(|part| matches!(part, Part::Option(name, _) if is_in(list, name)))
    };
    let has_hosts = has_option(CHOOSING_HOSTS)
        || CHOOSING_HOSTS.split(' ').any(|name| launcher.variable(name).is_some());
    let is_hydra = has_sibling(program, "hydra_pmi_proxy") && !has_sibling(program, "ompi_info");
    if is_hydra && !has_hosts && parts.iter().any(|part| matches!(part, Part::Program(_))) {
        print_message(
            "warning: this mpiexec has no list of hosts, so all ranks run in the Launcher; to use \
             Workers, write an MPIJob of kubeflow.org/v2beta1 with mpiImplementation: MPICH or \
             Intel",
        );
    }

    // Each daemon would bind its first rank to the first core of the machine.
    let parameters = launcher.variables.iter().filter(|(name, _)| name.contains("_MCA_"));
    let parameters = parameters.map(|(name, value)| format!("{name}={}", value.display()));
    let has_policy = parameters
        .chain(words.iter().cloned())
        .any(|text| BINDING_WORDS.iter().any(|word| text.to_lowercase().contains(word)));
    if launcher.facts.hosts_share_machine && !has_policy && !has_option(CHOOSING_CORES) {
        command.envs(BINDING_VARIABLES.map(|name| (name, "none")));
    }

    let uses_muster = uses_muster_shell(launcher, &parts);
    let sends_all = uses_muster && !has_option(CHOOSING_VARIABLES);
    if !sends_all && launcher.is_own("HYDRA_ENV") {
        command.env_remove("HYDRA_ENV");
    }
    if !uses_muster {
        command.args(words);
        return command;
    }

    let follows = launcher.is_in_node_directory()
        && !has_option(CHOOSING_DIRECTORY)
        && parts.iter().all(|part| is_understood(launcher, part));
    if follows {
        command.env(FOLLOW_VARIABLE, "1");
    }

    let mut sent = Vec::new();
    // Intel MPI has no variable that does what `HYDRA_ENV` does for MPICH.
    if sends_all && has_sibling(program, INTEL_DAEMON) {
        command.arg("-genvnone");
        sent.push("*");
    }
    for part in &parts {
        match *part {
            Part::Option("genvall", _) if sends_all => {}
            Part::Option("x", words @ [_, export]) => {
                if let Some(name) = taken_export(launcher, export) {
                    sent.push(name);
                } else {
                    command.args(words);
                }
            }
            Part::Option(_, words) => {
                command.args(words);
            }
            Part::Program(words) => {
                if follows {
                    command.args(DAEMONS_DIRECTORY);
                }
                command.args(words);
            }
        }
    }
    command.env(SEND_VARIABLE, sent.join(" "));
    command
}

/// Whether the launcher starts its daemons through Muster, by its remote shell or by `ssh`.
fn uses_muster_shell(launcher: &Launcher, parts: &[Part<'_>]) -> bool {
    let given = parts.iter().filter_map(|part| match part {
        Part::Option(name, [_, value]) if is_in(CHOOSING_SHELL, name) => Some(value.as_str()),
        Part::Option(_, [_, name, value]) if is_in(CHOOSING_SHELL, name) => Some(value.as_str()),
        _ => None,
    });
    let inherited = CHOOSING_SHELL.split(' ').filter_map(|name| launcher.variable(name));
    given.chain(inherited).all(|shell| is_in("ssh rsh", shell) || shell.ends_with("/kubexec.sh"))
}

/// Whether a part is not the value of an unknown option, which would be taken for a program.
fn is_understood(launcher: &Launcher, part: &Part<'_>) -> bool {
    let Part::Program([program, ..]) = part else { return true };
    let path = launcher.variable("PATH").unwrap_or_default();
    programs::find(program, &format!("{path}:.")).is_some()
}

/// Whether the installation of `program` has another program.
fn has_sibling(program: &str, name: &str) -> bool {
    fs::canonicalize(program).is_ok_and(|path| path.with_file_name(name).exists())
}

/// Returns the name in Open MPI's `-x NAME[=VALUE]` if the value is not valid in other replicas.
fn taken_export<'a>(launcher: &Launcher, export: &'a str) -> Option<&'a str> {
    let name = export.split('=').next()?;
    let value = launcher.variable(name)?;
    let is_current = export == name || export[name.len() + 1..] == *value;
    let has_place = launcher.places().iter().any(|place| value.contains(&place.path));
    (is_current && (launcher.is_own(name) || has_place)).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::super::setup::tests::launcher;
    use super::*;

    /// Returns the launcher's arguments, and the variables that the remote shell sends.
    fn rewritten(line: &str) -> String {
        let folder = tempfile::tempdir().unwrap();
        let copy = folder.path().canonicalize().unwrap();
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let command = command(&launcher(&copy), "mpirun", &words);
        let arguments: Vec<_> = command.get_args().map(|word| word.to_str().unwrap()).collect();
        let sent = command.get_envs().find(|(name, _)| *name == SEND_VARIABLE);
        let sent = sent.and_then(|(_, value)| value?.to_str()).unwrap_or("-");
        format!("{} [{sent}]", arguments.join(" ").replace("--wdir /proc/self/cwd", "HERE"))
    }

    #[test]
    fn only_what_is_invalid_in_a_worker_is_taken_from_the_launcher() {
        for (given, expected) in [
            (
                "-np 2 --map-by node sh --wd 0.1 -x PATH",
                "-np 2 --map-by node HERE sh --wd 0.1 -x PATH []",
            ),
            (
                "-x PATH -x RATE -x CUDA_VISIBLE_DEVICES= sh",
                "-x RATE HERE sh [PATH CUDA_VISIBLE_DEVICES]",
            ),
            ("-x CUDA_VISIBLE_DEVICES=1 sh", "-x CUDA_VISIBLE_DEVICES=1 HERE sh []"),
            (
                "-genv A=1 -genv B 2 -genvall sh : -n 1 sh",
                "-genv A=1 -genv B 2 HERE sh : -n 1 HERE sh []",
            ),
            ("--wd /data sh", "--wd /data sh []"),
            ("--unknown /tmp sh", "--unknown /tmp sh []"),
            (
                "-mca plm_rsh_agent /bin/ssh -x PATH sh",
                "-mca plm_rsh_agent /bin/ssh -x PATH sh [-]",
            ),
            ("--version", "--version []"),
        ] {
            assert_eq!(rewritten(given), expected);
        }
    }
}
