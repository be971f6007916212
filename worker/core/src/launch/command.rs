//! The arguments of a container, the candidate paths of its program, and its working directory.

use muster_model::ContainerSpec;

use super::environment::value_of;
use super::error::Error;
use super::expand::expand;

/// The argument list: `command` and then `args`, each with its `$(NAME)` replaced from
/// `environment`.
///
/// # Errors
/// When `command` is empty, or an argument holds a NUL byte.
pub fn argv(
    container: &ContainerSpec,
    environment: &[(String, String)],
) -> Result<Vec<String>, Error> {
    if container.command.first().is_none_or(|program| program.is_empty()) {
        return Err(Error::NoCommand {
            container: container.name.clone(),
            image: container.image.clone(),
        });
    }
    command_and_args(container, environment).map(|(command, args)| [command, args].concat())
}

/// Returns `command` and `args` separately, with `$(NAME)` expanded from `environment`. They
/// replace the image's entry point and arguments, unless they are empty.
///
/// # Errors
/// Fails if an argument contains a NUL byte.
pub fn command_and_args(
    container: &ContainerSpec,
    environment: &[(String, String)],
) -> Result<(Vec<String>, Vec<String>), Error> {
    let expanded = |words: &[String]| -> Vec<String> {
        words.iter().map(|word| expand(word, |name| value_of(environment, name))).collect()
    };
    let command = expanded(&container.command);
    let args = expanded(&container.args);
    match command.iter().chain(&args).position(|word| word.contains('\0')) {
        Some(index) => {
            Err(Error::Nul { container: container.name.clone(), what: format!("argument {index}") })
        }
        None => Ok((command, args)),
    }
}

/// Returns the paths to try for `program`, in order. A name with a slash is resolved against
/// `directory`. Any other is looked up in each entry of `path`, where an empty entry means
/// `directory`, as in a shell.
pub fn candidates(program: &str, path: &str, directory: &str) -> Vec<String> {
    let within = |folder: &str| match folder {
        "" => directory.to_owned(),
        folder if folder.starts_with('/') => folder.to_owned(),
        folder => join(directory, folder),
    };
    if program.starts_with('/') {
        return vec![program.to_owned()];
    }
    if program.contains('/') {
        return vec![join(directory, program)];
    }
    path.split(':').map(|folder| join(&within(folder), program)).collect()
}

fn join(folder: &str, rest: &str) -> String {
    format!("{}/{rest}", folder.trim_end_matches('/'))
}

/// The working directory of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartDirectory {
    /// The manifest's `workingDir`, which must exist.
    Named(String),
    /// The directory that the job was submitted from, if this node has it.
    Submitted(String),
    /// The replica's own working directory.
    Own,
}

/// Returns the working directory of a container: its `workingDir`, resolved against the submit
/// directory if relative, or else the submit directory.
pub fn start_directory(container: &ContainerSpec, submit_dir: Option<&str>) -> StartDirectory {
    let named = container.working_dir.as_deref().filter(|dir| !dir.is_empty());
    match (named, submit_dir) {
        (Some(dir), Some(base)) if !dir.starts_with('/') => StartDirectory::Named(join(base, dir)),
        (Some(dir), _) => StartDirectory::Named(dir.to_owned()),
        (None, Some(base)) => StartDirectory::Submitted(base.to_owned()),
        (None, None) => StartDirectory::Own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(command: &[&str], args: &[&str]) -> ContainerSpec {
        let words = |list: &[&str]| list.iter().map(|word| (*word).to_owned()).collect();
        ContainerSpec {
            name: "c".into(),
            image: "python:3.12".into(),
            command: words(command),
            args: words(args),
            ..ContainerSpec::default()
        }
    }

    #[test]
    fn arguments_follow_the_command_and_are_expanded() {
        let environment = vec![("PORT".to_owned(), "80".to_owned())];
        assert_eq!(
            argv(
                &container(&["serve", "$(PORT)"], &["--p=$(PORT)", "$$(PORT)", "$(X)"]),
                &environment
            )
            .unwrap(),
            ["serve", "80", "--p=80", "$(PORT)", "$(X)"]
        );
    }

    #[test]
    fn arguments_alone_are_refused_with_the_image_named() {
        let error = argv(&container(&[], &["train.py"]), &[]).unwrap_err();
        assert!(error.to_string().contains("python:3.12"), "{error}");
        assert!(argv(&container(&[""], &[]), &[]).is_err());
    }

    #[test]
    fn a_nul_byte_names_its_argument() {
        let error = argv(&container(&["a"], &["b\0"]), &[]).unwrap_err();
        assert!(error.to_string().contains("argument 1"), "{error}");
    }

    #[test]
    fn programs_are_looked_for_like_in_a_shell() {
        for (program, path, expected) in [
            ("/bin/ls", "/a", vec!["/bin/ls"]),
            ("./run", "/a", vec!["/work/./run"]),
            ("bin/run", "/a", vec!["/work/bin/run"]),
            ("ls", "/a:/b/", vec!["/a/ls", "/b/ls"]),
            ("ls", "/a::rel", vec!["/a/ls", "/work/ls", "/work/rel/ls"]),
        ] {
            assert_eq!(candidates(program, path, "/work"), expected, "{program} in {path}");
        }
    }

    #[test]
    fn a_relative_start_is_taken_from_the_submission_directory() {
        let at = |dir: Option<&str>, base| {
            let mut spec = container(&["a"], &[]);
            spec.working_dir = dir.map(str::to_owned);
            start_directory(&spec, base)
        };
        assert_eq!(at(Some("sub"), Some("/home/a")), StartDirectory::Named("/home/a/sub".into()));
        assert_eq!(at(Some("/srv"), Some("/home/a")), StartDirectory::Named("/srv".into()));
        assert_eq!(at(None, Some("/home/a")), StartDirectory::Submitted("/home/a".into()));
        assert_eq!(at(Some(""), None), StartDirectory::Own);
        assert_eq!(at(Some("sub"), None), StartDirectory::Named("sub".into()));
    }
}
