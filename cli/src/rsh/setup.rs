//! Generates the shell code that carries a command from the Launcher into a Worker.
//!
//! Only the Worker knows its own paths, so its shell fills them in. The code arrives as the first
//! line of the input, because it holds variables, which must not appear in a list of processes.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;

use muster_shim::mpi::DEVICE_VARIABLES;

use super::launcher::{FOLLOW_VARIABLE, Launcher, Place, SEND_VARIABLE};

/// Runs the first line of its input. `read` leaves the rest to the command.
pub(super) const READER: &str =
    "muster_newline='\n'; IFS= read -r muster_setup || exit 255; eval \"$muster_setup\"";

/// The variables that a shell keeps for itself.
const SHELL_VARIABLES: [&str; 9] =
    ["_", "IFS", "OLDPWD", "PPID", "PWD", "SHLVL", "BASHOPTS", "SHELLOPTS", "UID"];

/// Returns the line with which [`READER`] runs `command` in `shell`.
pub(super) fn line(launcher: &Launcher, shell: &str, command: &str) -> Vec<u8> {
    let places = launcher.places();
    let word = |text: &[u8]| word(text, &places);
    let mut line = Vec::new();
    for (index, place) in places.iter().enumerate() {
        line.extend(format!("muster_{index}=").bytes().chain(quote(place.path.as_bytes())));
        let unless =
            if place.is_shared { format!("[ -x \"$muster_{index}\" ] || ") } else { String::new() };
        let own = place.counterpart;
        line.extend(format!("; {unless}[ -z \"{own}\" ] || muster_{index}={own}; ").bytes());
    }

    // If the Worker lacks the directory, the command starts in the Worker's own.
    if let Some(directory) = &launcher.directory
        && launcher.variables.contains_key(FOLLOW_VARIABLE)
    {
        line.extend([b"cd ", &*word(directory.as_os_str().as_bytes()), b" 2>/dev/null; "].concat());
    }

    for name in sent_variables(launcher, command) {
        let value = word(launcher.variables[name].as_bytes());
        // The daemon may be only in the Worker's own PATH.
        let end: &[u8] = if name == "PATH" { b":\"$PATH\"; " } else { b"; " };
        line.extend([b"export ", name.as_bytes(), b"=", &value, end].concat());
    }

    let command = word(without_own_devices(launcher, command).as_bytes());
    line.extend([b"exec ", &*quote(shell.as_bytes()), b" -c ", &command, b"\n"].concat());
    line
}

/// Returns the names of the variables that the launcher has left to its remote shell.
fn sent_variables<'a>(launcher: &'a Launcher, command: &str) -> impl Iterator<Item = &'a str> {
    let listed: BTreeSet<&str> =
        launcher.variable(SEND_VARIABLE).unwrap_or_default().split(' ').collect();
    let is_mpich = launcher.is_own("HYDRA_ENV") && command.contains("hydra_pmi_proxy");
    let sends_all = is_mpich || listed.contains("*");
    launcher.variables.keys().map(String::as_str).filter(move |name| {
        let is_identifier = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && name.starts_with(|first: char| !first.is_ascii_digit());
        (sends_all || listed.contains(name))
            && is_identifier
            && !SHELL_VARIABLES.contains(name)
            && !launcher.is_own(name)
    })
}

/// Renames the variables in assignments that would give a Worker the Launcher's devices. deepspeed
/// and Horovod write those into their commands.
fn without_own_devices(launcher: &Launcher, command: &str) -> String {
    let mut command = format!(" {command} ");
    for name in DEVICE_VARIABLES.into_iter().filter(|name| launcher.is_own(name)) {
        let value = launcher.variable(name).unwrap_or_default();
        for quote in ["", "'", "\""] {
            for end in [' ', ';'] {
                let assignment = format!("{name}={quote}{value}{quote}{end}");
                command =
                    command.replace(&format!(" {assignment}"), &format!(" LAUNCHER_{assignment}"));
            }
        }
    }
    command[1..command.len() - 1].to_owned()
}

/// Returns a shell word for `text`, with the Worker's paths in place of the Launcher's.
fn word(text: &[u8], places: &[Place]) -> Vec<u8> {
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
    let place_at = |at: usize| {
        let matching = places.iter().enumerate().filter(|(_, place)| {
            let rest = text[at..].strip_prefix(place.path.as_bytes());
            rest.is_some_and(|rest| !rest.first().is_some_and(is_in_name))
        });
        matching.max_by_key(|(_, place)| place.path.len())
    };

    let mut word = Vec::new();
    let mut start = 0;
    for at in 0..text.len() {
        if at >= start
            && let Some((index, place)) = place_at(at)
        {
            word.extend(quote(&text[start..at]));
            word.extend(format!("\"$muster_{index}\"").bytes());
            start = at + place.path.len();
        }
    }
    word.extend(quote(&text[start..]));
    word
}

/// Quotes a text for the shell, on one line.
fn quote(text: &[u8]) -> Vec<u8> {
    let mut quoted = vec![b'\''];
    for byte in text {
        match byte {
            b'\'' => quoted.extend(br"'\''"),
            b'\n' => quoted.extend(br#"'"$muster_newline"'"#),
            _ => quoted.push(*byte),
        }
    }
    quoted.push(b'\'');
    quoted
}

#[cfg(test)]
pub(super) mod tests {
    use std::ffi::OsString;
    use std::io::Write as _;
    use std::os::unix::ffi::OsStringExt as _;
    use std::path::Path;
    use std::process::{Command, Stdio};

    use muster_shim::mpi::{ENVIRONMENT_DIR_VARIABLE, LauncherFacts};

    use super::*;

    /// A Launcher without GPUs that works in its node's copy of the job's folder.
    pub(crate) fn launcher(copy: &Path) -> Launcher {
        let own = [
            ("CUDA_VISIBLE_DEVICES", ""),
            ("HYDRA_ENV", "none"),
            ("MUSTER_FOLDER_COPY", copy.to_str().unwrap()),
            (ENVIRONMENT_DIR_VARIABLE, "/first/env"),
        ];
        let chosen = [("PATH", "/first/env/bin:/first/env-2:/usr/bin:/bin"), ("RATE", "0.1")];
        let own_variables = own.map(|(name, value)| (name.into(), value.into())).into();
        let variables = own.into_iter().chain(chosen);
        Launcher {
            facts: LauncherFacts { own_variables, ..LauncherFacts::default() },
            variables: variables.map(|(name, value)| (name.into(), value.into())).collect(),
            directory: Some(copy.to_owned()),
        }
    }

    /// Runs a command as a Worker with one GPU would, and returns its output.
    fn run_in_worker(launcher: &Launcher, copy: &Path, command: &str) -> Vec<u8> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", READER]).env_clear().env("PATH", "/own").env("CUDA_VISIBLE_DEVICES", "3");
        shell.env("MUSTER_FOLDER_COPY", copy).env(ENVIRONMENT_DIR_VARIABLE, "/second/env");
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let input = [line(launcher, "/bin/sh", command), b"input".to_vec()].concat();
        shell.stdin.take().unwrap().write_all(&input).unwrap();
        shell.wait_with_output().unwrap().stdout
    }

    #[test]
    fn a_daemon_gets_the_jobs_variables_and_keeps_its_own_paths_and_devices() {
        let folder = tempfile::tempdir().unwrap();
        let copy = folder.path().canonicalize().unwrap();
        std::fs::create_dir(copy.join("src")).unwrap();
        let mut launcher = launcher(Path::new("/first/copy"));
        launcher.directory = Some("/first/copy/src".into());
        launcher.variables.insert(FOLLOW_VARIABLE.into(), "1".into());

        let command = ": hydra_pmi_proxy; export CUDA_VISIBLE_DEVICES=''; \
                       echo $CUDA_VISIBLE_DEVICES $RATE $PATH $PWD /first/env; cat";
        let output = String::from_utf8(run_in_worker(&launcher, &copy, command)).unwrap();
        let path = "/second/env/bin:/first/env-2:/usr/bin:/bin:/own";
        assert_eq!(output, format!("3 0.1 {path} {}/src /second/env\ninput", copy.display()));
        assert_eq!(run_in_worker(&launcher, &copy, "echo $RATE"), b"\n");
    }

    #[test]
    fn any_value_arrives_unchanged() {
        let mut launcher = launcher(Path::new("/first/copy"));
        launcher.variables.insert(SEND_VARIABLE.into(), "VALUE".into());
        let all: Vec<u8> = (1..=u8::MAX).collect();
        for value in [&all[..], b"", b"'\n\"$(exit)\\\n", b"/first/copy2"] {
            launcher.variables.insert("VALUE".into(), OsString::from_vec(value.to_vec()));
            assert_eq!(run_in_worker(&launcher, Path::new("/"), "printf %s \"$VALUE\""), value);
        }
    }
}
