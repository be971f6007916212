//! Adapts the command that the SDK compiles for a Python function. It begins with a shell script
//! that installs packages, which an environment already has, and goes on with one that starts the
//! SDK's executor.

use muster_model::annotations::{NO_DEPS, PROCESS_PACKAGES};
use muster_pipelines::Program;
use serde_json::{Value, json};

/// Replaces the second script. It starts faster, and joins arguments that were split.
const RUNNER_SCRIPT: &str = include_str!("../../../../python/scripts/run_function.py");
/// Comes before that for a step that has the project's code.
const PROJECT_SCRIPT: &str = include_str!("../../../../python/scripts/import_project.py");
/// The second script, with single blanks.
const EXECUTOR_SCRIPT: &str = "program_path=$(mktemp -d) printf \"%s\" \"$0\" > \
    \"$program_path/ephemeral_component.py\" _KFP_RUNTIME=true python3 -m kfp.dsl.executor_main \
    --component_module_path \"$program_path/ephemeral_component.py\" \"$@\"";
/// The lines that `use_venv=True` adds to the first script.
const VENV_LINES: &str =
    "python3 -m venv \"$tmp/venv\" --system-site-packages\n. \"$tmp/venv/bin/activate\"\n";
/// The size of the pieces of a long argument. Linux accepts 128 KiB for one.
const PIECE_BYTES: usize = 100 << 10;
/// Longer arguments are not split, because the job would not fit into a manifest.
const MAX_SPLIT_BYTES: usize = 1 << 20;

/// Adapts the program of a Python function, and returns the annotations of its pod. Any other
/// program stays as it is.
pub(super) fn adapt(program: &mut Program) -> Value {
    let mut annotations = json!({});
    let mut rest_starts_at = 0;
    if let [shell, flag, script, _, ..] = &mut program.command[..]
        && *shell == "sh"
        && *flag == "-c"
        && script.contains("-m pip install")
        && let Some(install) = script.trim().strip_suffix("&& \"$0\" \"$@\"").map(str::to_owned)
    {
        rest_starts_at = 3;
        if let Some(Packages { all, without_dependencies }) = packages(&install) {
            annotations[PROCESS_PACKAGES] = all.join(", ").into();
            if !without_dependencies.is_empty() {
                annotations[NO_DEPS] = without_dependencies.join(", ").into();
            }
            *script = format!(
                "[ -n \"$MUSTER_ENVIRONMENT\" ] || {{ {install} || exit; }}; exec \"$0\" \"$@\""
            );
        } else {
            // A replica's layer is a virtual environment already, and another one would not see it.
            let guarded = format!("if [ -z \"$MUSTER_ENVIRONMENT\" ]; then\n{VENV_LINES}fi\n");
            *script = script.replace(VENV_LINES, &guarded);
        }
    }

    let rest: Vec<&str> = program.command[rest_starts_at..].iter().map(String::as_str).collect();
    let source = match rest[..] {
        ["sh", "-ec", script, source] if is_executor_script(script) => source.to_owned(),
        // The function of a containerized component is in its image.
        ["python3", "-m", "kfp.dsl.executor_main"] => String::new(),
        _ => return annotations,
    };

    if !source.is_empty() {
        program.env.push(("_KFP_RUNTIME".into(), "true".into()));
    }

    program.command.truncate(rest_starts_at);
    program.command.extend(["python3".into(), "-c".into(), RUNNER_SCRIPT.into(), source]);
    program.args = program.args.iter().flat_map(|argument| split(argument)).collect();
    annotations
}

/// Lets an [adapted](adapt) Python function import from the folder that was sent for it.
pub(super) fn import_project(program: &mut Program) {
    if let Some(script) = program.command.iter_mut().find(|word| *word == RUNNER_SCRIPT) {
        script.insert_str(0, PROJECT_SCRIPT);
    }
}

fn is_executor_script(script: &str) -> bool {
    script.split_whitespace().eq(EXECUTOR_SCRIPT.split_whitespace())
}

/// Splits a long argument into pieces that the runner joins.
fn split(mut argument: &str) -> Vec<String> {
    let mut pieces = Vec::new();
    while (PIECE_BYTES + 1..=MAX_SPLIT_BYTES).contains(&argument.len()) {
        // An escaped dollar sign, `$$`, must stay in one piece.
        let is_safe =
            |end: &usize| argument.is_char_boundary(*end) && !argument[..*end].ends_with('$');
        let Some(end) = (1..=PIECE_BYTES).rev().find(is_safe) else { break };
        pieces.extend([argument[..end].to_owned(), "--continued".to_owned()]);
        argument = &argument[end..];
    }
    pieces.push(argument.to_owned());
    pieces
}

/// What a script installs.
#[derive(Default)]
struct Packages {
    /// The requirements.
    all: Vec<String>,
    /// The names of those that are installed with `--no-deps`.
    without_dependencies: Vec<String>,
}

/// Returns what a script installs, or `None` if it takes pip itself: for other options, for
/// packages that are not in an index, and for a script too complex to parse.
fn packages(script: &str) -> Option<Packages> {
    let mut packages = Packages::default();
    for install in script.split("-m pip install").skip(1) {
        let words = words(install.split("&&").next().unwrap_or_default())?;
        let skips_dependencies = words.iter().any(|word| word == "--no-deps");
        for word in words {
            match &*word {
                "--quiet" | "--no-warn-script-location" | "--no-deps" => continue,
                package if package.starts_with("typing-extensions") && package.contains(';') => {
                    continue;
                }
                other if other.starts_with(['-', '.']) || is_location(other) => return None,
                _ => {}
            }
            if skips_dependencies {
                let is_in_name = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
                packages.without_dependencies.push(word.chars().take_while(is_in_name).collect());
            }
            packages.all.push(word);
        }
    }
    Some(packages)
}

/// Returns whether an argument of pip is a URL, a repository or a file.
fn is_location(word: &str) -> bool {
    word.contains(['/', '@']) || [".whl", ".zip", ".tar.gz"].iter().any(|end| word.ends_with(end))
}

/// Splits a line into words, some of them single-quoted. Returns `None` if it has other shell
/// syntax.
fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim();
    while !rest.is_empty() {
        let end;
        if let Some(quoted) = rest.strip_prefix('\'') {
            end = quoted.find('\'')?;
            words.push(quoted[..end].to_owned());
            rest = quoted[end + 1..].trim_start();
        } else {
            end = rest.find(char::is_whitespace).unwrap_or(rest.len());
            let word = &rest[..end];
            if word.contains(['$', '`', '|', ';', '>', '"']) {
                return None;
            }
            words.push(word.to_owned());
            rest = rest[end..].trim_start();
        }
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(script: &str) -> Program {
        let command = ["sh", "-c", script, "sh", "-ec", EXECUTOR_SCRIPT, "def f(): pass"];
        Program { command: command.map(str::to_owned).into(), ..Program::default() }
    }

    #[test]
    fn what_pip_would_install_is_found() {
        let mut program = program(
            "\nif ! [ -x \"$(command -v pip)\" ]; then\n    python3 -m ensurepip || apt-get \
            install python3-pip\nfi\n\n\
            PIP_DISABLE_PIP_VERSION_CHECK=1 python3 -m pip install --quiet \
            --no-warn-script-location 'kfp==2.14.3' '--no-deps' 'typing-extensions>=3.7.4,<5; \
            python_version<\"3.9\"'  &&  python3 -m pip install --quiet --no-warn-script-location \
            'pandas>=2,<3' 'scikit-learn' && \"$0\" \"$@\"\n",
        );
        let annotations = adapt(&mut program);
        assert_eq!(annotations[PROCESS_PACKAGES], "kfp==2.14.3, pandas>=2,<3, scikit-learn");
        assert_eq!(annotations[NO_DEPS], "kfp");
        let script = &program.command[2];
        assert!(script.starts_with("[ -n \"$MUSTER_ENVIRONMENT\" ] || { if ! [ -x"), "{script}");
        assert!(script.ends_with("'scikit-learn'  || exit; }; exec \"$0\" \"$@\""), "{script}");
        assert_eq!(program.command[3..], ["python3", "-c", RUNNER_SCRIPT, "def f(): pass"]);
    }

    #[test]
    fn pip_runs_in_the_step_for_whatever_an_environment_cannot_have() {
        for packages in [
            "--index-url https://example.org 'a'",
            "$PACKAGES",
            "'git+https://example.org/a'",
            "'a @ file:///a'",
            "'a-1-py3-none-any.whl'",
        ] {
            let script = format!("python3 -m pip install {packages} && \"$0\" \"$@\"");
            let mut program = program(&script);
            assert_eq!((adapt(&mut program), &program.command[2]), (json!({}), &script));
        }
    }

    #[test]
    fn the_pieces_of_a_long_argument_are_whole_texts() {
        for offset in 0..5 {
            let argument = "x".repeat(offset) + &"$$é".repeat(PIECE_BYTES);
            let pieces: Vec<String> = split(&argument).into_iter().step_by(2).collect();
            assert_eq!(pieces.concat(), argument);
            let is_whole = |piece: &String| piece.matches('$').count().is_multiple_of(2);
            assert!(pieces.iter().all(|piece| piece.len() <= PIECE_BYTES && is_whole(piece)));
        }
    }
}
