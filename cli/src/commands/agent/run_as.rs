//! Decides as whom an agent runs its jobs: each as its own account, or all as one user.
//!
//! In the second case the whole agent switches to that user, because installing packages for
//! environments runs their code.

use std::ffi::CString;
use std::path::Path;

use muster_agent::agent::isolation;
use muster_commands::exit::Failure;
use muster_model::ErrorCode;
use nix::unistd::{Uid, User, chown, geteuid, initgroups, setgid, setuid};

use super::args::Agent as Args;

/// Whether the agent isolates users. Jobs never run as root unless `--run-as` asks for that.
pub(super) fn isolates_users(args: &Args) -> Result<bool, Failure> {
    let is_root = geteuid().is_root();
    if args.run_as.is_some() || (!is_root && !args.isolate_users) {
        return Ok(false);
    }
    if !is_root {
        return Err(Failure::usage("--isolate-users: only root can run jobs as other accounts"));
    }
    if !isolation::is_possible() {
        return Err(Failure::usage(
            "root cannot isolate users here: it may not mount file systems, or is in a user \
             namespace; start the agent outside a container or in a privileged one, or run all jobs \
             as one user with --run-as USER",
        ));
    }
    Ok(true)
}

/// Returns the user that an agent must switch to, if any.
pub(super) fn target_user(named: Option<&str>) -> Result<Option<User>, Failure> {
    let current_uid = geteuid();
    let Some(name) = named else { return Ok(None) };
    let user = User::from_name(name)
        .map_err(|error| Failure::usage(format!("--run-as {name}: {error}")))?;
    let user = user.ok_or_else(|| {
        Failure::usage(format!("--run-as {name}: there is no such user on this machine"))
    })?;
    if user.uid == current_uid {
        return Ok(None);
    }
    if !current_uid.is_root() {
        return Err(Failure::usage(format!(
            "--run-as {name}: only root can start an agent as another user"
        )));
    }
    Ok(Some(user))
}

/// Switches to that user. The data directory must be new, or belong to that user.
pub(super) fn become_user(user: &User, data: &Path) -> Result<(), Failure> {
    let failed = |what: &str, error: &dyn std::fmt::Display| {
        Failure::unreachable(
            ErrorCode::AGENT_START_FAILED,
            format!("cannot switch to {}: {what}: {error}", user.name),
        )
    };
    if !data.exists() {
        muster_disk::create_private_dir(data)
            .map_err(|error| failed(&data.display().to_string(), &error))?;
        chown(data, Some(user.uid), Some(user.gid)).map_err(|error| failed("chown", &error))?;
    }
    let name = CString::new(user.name.as_str()).map_err(|error| failed("its name", &error))?;
    initgroups(&name, user.gid).map_err(|error| failed("its groups", &error))?;
    setgid(user.gid).map_err(|error| failed("its group", &error))?;
    setuid(user.uid).map_err(|error| failed("its id", &error))?;
    // If this process could become root again, so could every rank.
    if setuid(Uid::from_raw(0)).is_ok() {
        return Err(failed("root privileges were not dropped", &"refusing to continue"));
    }
    Ok(())
}

/// Replaces root's personal variables with those of the user.
pub(super) fn variables_of(user: &User, variables: Vec<(String, String)>) -> Vec<(String, String)> {
    let is_personal = |name: &str| {
        matches!(name, "HOME" | "USER" | "LOGNAME" | "SHELL" | "MAIL" | "TMPDIR")
            || name.starts_with("XDG_")
    };
    let personal = [
        ("HOME", user.dir.to_string_lossy().into_owned()),
        ("USER", user.name.clone()),
        ("LOGNAME", user.name.clone()),
        ("SHELL", user.shell.to_string_lossy().into_owned()),
    ];
    let kept = variables.into_iter().filter(|(name, _)| !is_personal(name));
    kept.chain(personal.map(|(name, value)| (name.to_owned(), value))).collect()
}
