//! The program on the command line: its command, and the job name derived from it.

use std::path::{Path, PathBuf};

/// A program with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Program {
    pub(crate) command: Vec<String>,
    /// The Python file that the command runs, as it was given.
    script: Option<String>,
    /// The Python module that the command runs.
    module: Option<String>,
}

/// The options of Python whose value is the next word.
const PYTHON_OPTIONS_WITH_VALUE: [&str; 3] = ["-W", "-X", "--check-hash-based-pycs"];

/// The maximum length of a job name that is derived from a script.
const MAX_NAME_LENGTH: usize = 40;

impl Program {
    /// Reads the words after `--`, and the module of `-m`.
    pub(crate) fn new(words: &[String], module: Option<&str>) -> Self {
        // Every environment has an interpreter named python3.
        let python = |rest: &[String]| [&["python3".to_owned()], rest].concat();
        let command = match (module, words.first()) {
            (Some(module), _) => python(&[&["-m".to_owned(), module.to_owned()], words].concat()),
            // Like torchrun, run a bare script with Python.
            (None, Some(first)) if first.ends_with(".py") => python(words),
            _ => words.to_vec(),
        };
        let (script, module) = script_or_module(&command);
        Self { command, script, module }
    }

    /// Returns the interpreter, if the command starts with one.
    pub(crate) fn python(&self) -> Option<&str> {
        if !is_python(&self.command) {
            return None;
        }
        self.command.first().map(String::as_str)
    }

    /// Returns the interpreter that the program would use: the one it names, or `python3` for
    /// shells and launchers. Other programs need none.
    pub(crate) fn interpreter(&self) -> Option<&str> {
        let first = Path::new(self.command.first()?);
        let is_shell = ["sh", "bash", "zsh"].iter().any(|shell| {
            first.extension().or(first.file_name()).is_some_and(|name| name == *shell)
        });
        let calls_python = is_shell || muster_kinds::is_launcher(&self.command);
        self.python().or(calls_python.then_some("python3"))
    }

    /// Returns the path of the script, resolved against a directory.
    pub(crate) fn script(&self, directory: &Path) -> Option<PathBuf> {
        self.script.as_ref().map(|script| directory.join(script))
    }

    /// Derives a job name from the module, the script or the program.
    pub(crate) fn name(&self) -> String {
        let module = self.module.as_deref().map(|module| {
            let module = module.strip_suffix(".__main__").unwrap_or(module);
            module.rsplit('.').next().unwrap_or(module)
        });
        // Also find a script that is an argument of a launcher or a shell.
        let is_script = |word: &&String| word.ends_with(".py") || word.ends_with(".sh");
        let file = self.script.as_ref().or_else(|| self.command.iter().find(is_script));
        let file = file.or(self.command.first()).map(String::as_str);
        let stem = file.and_then(|file| Path::new(file).file_stem()?.to_str());
        valid_name(module.or(stem).unwrap_or_default())
    }
}

/// Returns the closest text that can name a job.
pub(crate) fn valid_name(text: &str) -> String {
    let name = text.to_ascii_lowercase();
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let name: String = name.chars().map(sanitize).take(MAX_NAME_LENGTH).collect();
    match name.trim_matches('-') {
        "" => "run".to_owned(),
        name if name.starts_with(|c: char| c.is_ascii_digit()) => format!("run-{name}"),
        name => name.to_owned(),
    }
}

pub(crate) fn is_python(command: &[String]) -> bool {
    let name = command.first().and_then(|program| Path::new(program).file_name()?.to_str());
    name.and_then(|name| name.strip_prefix("python"))
        .is_some_and(|version| version.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.'))
}

/// Returns the script or the module that a Python command runs.
fn script_or_module(command: &[String]) -> (Option<String>, Option<String>) {
    if !is_python(command) {
        return (None, None);
    }
    let mut words = command[1..].iter();
    while let Some(word) = words.next() {
        match &**word {
            "-m" => return (None, words.next().cloned()),
            "-c" | "-" => return (None, None),
            flag if PYTHON_OPTIONS_WITH_VALUE.contains(&flag) => drop(words.next()),
            flag if flag.starts_with('-') => {}
            script => return (Some(script.to_owned()), None),
        }
    }
    (None, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(words: &str) -> Program {
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        Program::new(&words, None)
    }

    #[test]
    fn a_job_is_named_after_its_script() {
        for (words, name) in [
            ("python train.py --lr 0.1", "train"),
            ("python3.11 -X dev -u src/Fine_Tune.v2.py", "fine-tune-v2"),
            ("python -m pkg.train x", "train"),
            ("python -m pkg.__main__", "pkg"),
            ("python -c pass", "python"),
            ("./run.sh train.py", "run"),
            ("torchrun --standalone train.py", "train"),
            ("/opt/__.sh", "run"),
            ("python 01_intro.py", "run-01-intro"),
        ] {
            assert_eq!(program(words).name(), name, "{words}");
        }
    }

    #[test]
    fn scripts_and_modules_are_started_by_python() {
        assert_eq!(program("train.py --lr 1").command, ["python3", "train.py", "--lr", "1"]);
        assert_eq!(program("train.py").script(Path::new("/a")), Some("/a/train.py".into()));
        let module = Program::new(&["--lr".to_owned()], Some("pkg.train"));
        assert_eq!(module.command, ["python3", "-m", "pkg.train", "--lr"]);
        assert!(module.python() == Some("python3") && module.script(Path::new("/a")).is_none());
        assert!(program("pythonic x").python().is_none());
        for (words, interpreter) in [
            ("python3.11 a.py", Some("python3.11")),
            ("./train.sh", Some("python3")),
            ("/bin/bash x", Some("python3")),
            ("torchrun a.py", Some("python3")),
            ("uv run a.py", None),
            ("hostname", None),
        ] {
            assert_eq!(program(words).interpreter(), interpreter, "{words}");
        }
    }
}
