//! Copies of an environment's scripts (torchrun, pip) that run with a layer's Python.
//!
//! An installer writes the environment's Python into each script's shebang, so pip would install
//! into the shared environment. The scripts are therefore copied, once for all layers, into a
//! directory that precedes the environment's `bin` in a layer's `PATH`. A copy finds its layer's
//! Python through `MUSTER_LAYER`, or through `PATH` if the calling program removed that variable.

use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::environment::Environment;
use crate::error::Error;
use crate::process::ProcessId;

/// The variable that names the folder of the layer.
pub(crate) const LAYER_VARIABLE: &str = "MUSTER_LAYER";

/// The directory of the copies, inside the environment.
const COPIES_FOLDER: &str = "layer-bin";

/// The shell header of a copy. Python reads these lines as a string without effect, as in
/// `pip/_vendor/distlib/scripts.py`.
const SCRIPT_HEADER: &str =
    "#!/bin/sh\n'''exec' \"${MUSTER_LAYER:+$MUSTER_LAYER/bin/}python\" \"$0\" \"$@\"\n' '''\n";

/// Installer scripts have about a dozen lines, so larger files are not copied.
const MAX_SCRIPT_BYTES: u64 = 64 * 1024;

/// Returns the directory of an environment's copies, creating it for the first layer.
pub(crate) fn ensure_copies(base: &Environment) -> Result<PathBuf, Error> {
    static NEXT_TEMPORARY_ID: AtomicU64 = AtomicU64::new(0);
    let folder = base.path.join(COPIES_FOLDER);
    if folder.exists() {
        return Ok(folder);
    }
    let number = NEXT_TEMPORARY_ID.fetch_add(1, Ordering::Relaxed);
    let temporary_name = format!(".{COPIES_FOLDER}-{}-{number}", ProcessId::current().file_name());
    let temporary = base.path.join(temporary_name);
    copy_all(base, &temporary)?;
    match fs::rename(&temporary, &folder) {
        Ok(()) => Ok(folder),
        // Another process was faster.
        Err(error)
            if matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists) =>
        {
            fs::remove_dir_all(&temporary).map_err(Error::io("delete", &temporary))?;
            Ok(folder)
        }
        Err(error) => Err(Error::io("rename", &temporary)(error)),
    }
}

fn copy_all(base: &Environment, to: &Path) -> Result<(), Error> {
    fs::create_dir(to).map_err(Error::io("create", to))?;
    let python = base.bin.join("python").display().to_string();
    let entries = fs::read_dir(&base.bin).map_err(Error::io("read the folder", &base.bin))?;
    for entry in entries {
        let entry = entry.map_err(Error::io("read the folder", &base.bin))?;
        let Some(script) = read(&entry.path()) else {
            continue;
        };
        let Some(body) = body_of(&script, &python) else {
            continue;
        };
        let copy = to.join(entry.file_name());
        write(&copy, &format!("{SCRIPT_HEADER}{body}")).map_err(Error::io("write", &copy))?;
    }
    let synced = fs::File::open(to).and_then(|folder| folder.sync_all());
    synced.map_err(Error::io("force to disk", to))
}

/// Writes a script and flushes it. Otherwise a power failure could leave an empty script, which
/// succeeds without doing anything.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o755).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Reads a file if it is small and starts with `#!`.
fn read(path: &Path) -> Option<String> {
    let file = fs::File::open(path).ok()?;
    let metadata = file.metadata().ok()?;
    if !metadata.is_file() || metadata.len() > MAX_SCRIPT_BYTES {
        return None;
    }
    let mut text = String::new();
    file.take(MAX_SCRIPT_BYTES).read_to_string(&mut text).ok()?;
    text.starts_with("#!").then_some(text)
}

/// Returns the text after the header if the script is run by `python`.
fn body_of<'s>(script: &'s str, python: &str) -> Option<&'s str> {
    let (first, rest) = script.split_once('\n')?;
    let command = first.strip_prefix("#!")?.trim();
    if is_interpreter(command, python) {
        return Some(rest);
    }
    // Installers use a shell header if the path is too long for a shebang or contains a space.
    let (second, rest) = rest.split_once('\n')?;
    let (third, rest) = rest.split_once('\n')?;
    let quoted = second.strip_prefix("'''exec' ")?.strip_suffix(" \"$0\" \"$@\"")?;
    let has_shell_header = command == "/bin/sh" && third.starts_with("' '''");
    (has_shell_header && is_interpreter(quoted.trim_matches(['\'', '"']), python)).then_some(rest)
}

/// Whether a command is `…/bin/python`, or that with a version: `…/bin/python3.11`.
fn is_interpreter(command: &str, python: &str) -> bool {
    let suffix = command.strip_prefix(python);
    suffix.is_some_and(|suffix| suffix.chars().all(|c| c.is_ascii_digit() || c == '.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_of_the_environment_are_told_from_others() {
        let python = "/env/bin/python";
        for (head, is_python_script) in [
            ("#!/env/bin/python\n", true),
            ("#!/env/bin/python3.11\n", true),
            ("#! /env/bin/python3 \n", true),
            ("#!/env/bin/python-config\n", false),
            ("#!/env/bin/pythonw\n", false),
            ("#!/usr/bin/env python\n", false),
            ("#!/bin/sh\n'''exec' \"/env/bin/python\" \"$0\" \"$@\"\n' '''\n", true),
            ("#!/bin/sh\n'''exec' /env/bin/python3 \"$0\" \"$@\"\n' '''\n", true),
            ("#!/bin/sh\n'''exec' '/env/bin/python' \"$0\" \"$@\"\n' '''\n", true),
            ("#!/bin/sh\n'''exec' \"/other/python\" \"$0\" \"$@\"\n' '''\n", false),
            ("#!/bin/sh\necho hello\nexit\n", false),
        ] {
            let script = format!("{head}import x\n");
            assert_eq!(
                body_of(&script, python),
                is_python_script.then_some("import x\n"),
                "{script}"
            );
        }
        assert_eq!(body_of("#!/env/bin/python", python), None);
    }

    #[test]
    fn a_copy_names_the_variable_of_the_layer() {
        assert!(SCRIPT_HEADER.contains(&format!("${LAYER_VARIABLE}/bin/")));
    }
}
