//! Starts a user's daemon under their systemd manager, which lets it enforce the limits of jobs.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::unistd::{User, geteuid};

use crate::output::print_message;

/// Tries to turn on lingering, and returns whether it is on. Without it, everything under the
/// user's manager ends at their last logout.
pub(crate) fn enable_lingering() -> bool {
    if is_lingering() {
        return true;
    }
    succeeds(Command::new("loginctl").args(["--no-ask-password", "enable-linger"]))
}

fn is_lingering() -> bool {
    let user = User::from_uid(geteuid()).ok().flatten();
    user.is_some_and(|user| Path::new("/var/lib/systemd/linger").join(user.name).exists())
}

/// Returns a command for a program that leaves this login's control group, which only root can
/// subdivide. Any other group, such as that of a Slurm job, is kept.
pub(super) fn delegated_command(program: &Path) -> Option<Command> {
    if geteuid().is_root() || !is_login(&fs::read_to_string("/proc/self/cgroup").ok()?) {
        return None;
    }

    // Versions before 254 lack the option, and do not expand variables in a scope's command.
    let variants: [&[&str]; 2] = [&["--expand-environment=no"], &[]];
    let options = variants.into_iter().find(|options| succeeds(scope(options).arg("true")));
    let was_lingering = is_lingering();
    if options.is_none() || !enable_lingering() {
        print_message(
            "warning: the CPU and memory limits of jobs are not enforced; ask an admin to run \
             `loginctl enable-linger` for your account, and then restart Muster",
        );
        return None;
    }
    if !was_lingering {
        print_message("ran `loginctl enable-linger`, so that jobs continue after you log out");
    }

    let mut command = scope(options?);
    command.arg(program);
    Some(command)
}

fn scope(options: &[&str]) -> Command {
    let mut command = Command::new("systemd-run");
    command.args(["--user", "--quiet", "--scope", "--collect", "--property=Delegate=yes"]);
    command.args(options);
    command
}

/// Whether the content of `/proc/PID/cgroup` shows a login under cgroup v2.
fn is_login(groups: &str) -> bool {
    let Some(path) = groups.trim_end().strip_prefix("0::/user.slice/") else { return false };
    let group = path.split_once('/').map(|(_user, group)| group);
    group.is_some_and(|group| group.starts_with("session-") && group.ends_with(".scope"))
}

fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_group_of_a_login_is_left() {
        assert!(is_login("0::/user.slice/user-1000.slice/session-3.scope\n"));
        assert!(!is_login("0::/user.slice/user-1000.slice/user@1000.service/app.slice/a.scope\n"));
        assert!(!is_login("0::/system.slice/slurmstepd.scope/job_7/step_extern/user\n"));
    }
}
