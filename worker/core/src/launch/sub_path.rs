//! `subPathExpr`: the path of a mount below its volume, made of the container's variables.

use std::cell::RefCell;

use muster_model::{ContainerSpec, VolumeMount};

use super::environment::value_of;
use super::error::Error;
use super::expand::expand;

/// Returns the mounts of a container with each `subPathExpr` expanded.
///
/// # Errors
/// Fails if a path refers to an unknown variable.
pub fn mounts(
    container: &ContainerSpec,
    environment: &[(String, String)],
) -> Result<Vec<VolumeMount>, Error> {
    let resolve = |mount: &VolumeMount| {
        if mount.expands {
            let sub_path = sub_path(container, mount, environment)?;
            Ok(VolumeMount { sub_path, expands: false, ..mount.clone() })
        } else {
            Ok(mount.clone())
        }
    };
    container.mounts.iter().map(resolve).collect()
}

fn sub_path(
    container: &ContainerSpec,
    mount: &VolumeMount,
    environment: &[(String, String)],
) -> Result<String, Error> {
    // Elsewhere an unknown reference stays unchanged. Here that would make all replicas write to
    // the same directory.
    let unknown = RefCell::new(None);
    let path = expand(&mount.sub_path, |name| {
        let value = value_of(environment, name);
        if value.is_none() {
            unknown.borrow_mut().get_or_insert_with(|| name.to_owned());
        }
        value
    });
    match unknown.into_inner() {
        None => Ok(path),
        Some(variable) => Err(Error::NoVariable {
            container: container.name.clone(),
            path: mount.path.clone(),
            variable,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_made_of_variables_that_there_are() {
        let mount = |sub_path: &str, expands| VolumeMount {
            path: "/out".into(),
            sub_path: sub_path.into(),
            expands,
            ..VolumeMount::default()
        };
        let environment = [("POD".to_owned(), "worker-1".to_owned())];
        let resolve = |mount| {
            let container = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
            let mounts = mounts(&container, &environment);
            mounts.map(|mounts| mounts[0].sub_path.clone()).map_err(|error| error.to_string())
        };
        assert_eq!(resolve(mount("runs/$(POD)", true)).as_deref(), Ok("runs/worker-1"));
        assert_eq!(resolve(mount("$$(POD)", true)).as_deref(), Ok("$(POD)"));
        assert_eq!(resolve(mount("$(POD)", false)).as_deref(), Ok("$(POD)"));
        assert!(resolve(mount("$(POD)/$(GONE)", true)).unwrap_err().contains("variable GONE"));
    }
}
