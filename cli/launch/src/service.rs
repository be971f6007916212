//! The environment and the variables of `muster serve`, which follow the rules of `muster run`.

use std::path::Path;

use crate::environment::Shell;
use crate::error::Error;
use crate::local_packages::LocalPackages;
use crate::training::prepare_environment;
use crate::{environment, hints, options, shell_variables, variables};

/// What the nodes build for a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceEnvironment {
    pub image: String,
    /// For the user. The caller shows it, because a canary may keep another environment.
    pub description: String,
    /// Annotations of the pod, by name.
    pub annotations: Vec<(&'static str, String)>,
    pub local_packages: LocalPackages,
}

/// Returns the environment that `muster run -- python FILE` would give to nodes that do not share
/// this machine's files. Even nodes that do get it, so that a revision does not change with the
/// user's virtual environment.
pub fn environment(
    flags: &options::Program,
    directory: &Path,
    notify: &dyn Fn(&str),
) -> Result<ServiceEnvironment, Error> {
    let mut problems = Vec::new();
    let shell = Shell { python: Some("python"), ..Shell::default() };
    let found = environment::find(flags, shell, directory, false, &mut problems);
    if !problems.is_empty() {
        return Err(Error::InvalidOptions(problems));
    }

    let resolved = prepare_environment(found, flags, directory, false, notify)?;
    if resolved.is_host() {
        return Err(Error::InvalidOptions(vec![
            "the system's Python cannot be copied for a service; use a virtual environment, or \
             --python with a version"
                .to_owned(),
        ]));
    }
    Ok(ServiceEnvironment {
        image: resolved.environment.image,
        description: resolved.description,
        annotations: resolved.environment.annotations,
        local_packages: resolved.local_packages,
    })
}

/// Reads `--env` and `--env-file`, and warns of secrets in them and in the server's `arguments`.
pub fn variables(
    flags: &options::Program,
    arguments: &[String],
    notify: &dyn Fn(&str),
) -> Result<Vec<(String, String)>, Error> {
    let mut problems = Vec::new();
    let given = variables::read(&flags.env, &flags.env_file, &mut problems);
    if !problems.is_empty() {
        return Err(Error::InvalidOptions(problems));
    }

    hints::about_secrets("service", arguments, notify);
    for (name, value) in &given {
        if shell_variables::may_be_secret(name, value) {
            notify(&format!(
                "warning: everyone who may read the service sees {name}; if it is secret, export \
                 it and use --secret {name}"
            ));
        }
    }
    Ok(given)
}
