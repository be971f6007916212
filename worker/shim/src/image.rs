//! Derives the command, working directory and user of a container from its image.

use std::path::{Path, PathBuf};

use muster_agent_core::launch::value_of;
use muster_host::paths::names_file_in;
use muster_model::SecurityContext;

use crate::record::{ImagePlan, Launch};

/// Why the user of a container cannot be found in its image.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UserError {
    #[error("the image's user {0} is not in its /etc/passwd")]
    UnknownUser(String),
    #[error("the image's group {0} is not in its /etc/group")]
    UnknownGroup(String),
    #[error("the image's {path} cannot be read: {kind}")]
    Unreadable { path: &'static str, kind: std::io::ErrorKind },
}

/// The user that a program runs as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// The primary and supplementary groups.
    pub(super) groups: Vec<u32>,
    pub(super) home: String,
}

/// Returns the command line, or `None` if it is empty. As on Kubernetes, `command` replaces the
/// image's entry point and arguments, and `args` replaces only the arguments.
pub(super) fn command_line(
    image: &ImagePlan,
    command: Vec<String>,
    args: Vec<String>,
) -> Option<Vec<String>> {
    let words = match (command.is_empty(), args.is_empty()) {
        (false, _) => [command, args].concat(),
        (true, false) => [image.entry_point.clone(), args].concat(),
        (true, true) => [&*image.entry_point, &*image.command].concat(),
    };
    words.first().is_some_and(|program| !program.is_empty()).then_some(words)
}

/// Returns the default working directory: the image's, or the submit directory if only that
/// contains a file that the command refers to.
pub(super) fn directory(image: &ImagePlan, argv: &[String]) -> PathBuf {
    let image_dir = Path::new("/").join(&image.working_dir);
    let has = |folder: &Path| names_file_in(folder, argv);
    let submitted = image.submit_dir.as_ref().filter(|folder| has(folder) && !has(&image_dir));
    submitted.cloned().unwrap_or(image_dir)
}

/// Sets `PATH` and `HOME` if they are unset.
pub(super) fn set_default_variables(environment: &mut Vec<(String, String)>, user: &User) {
    let path = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    for (name, value) in [("PATH", path), ("HOME", &user.home)] {
        if value_of(environment, name).is_none() {
            environment.push((name.to_owned(), value.to_owned()));
        }
    }
}

/// Resolves the user of the manifest, or else of the image, in the `/etc/passwd` and `/etc/group`
/// of this thread's mount namespace.
pub(super) fn user(image: &str, security: &SecurityContext) -> Result<User, UserError> {
    let read = |path| match muster_disk::read_optional(Path::new(path)) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()),
        Err(error) => Err(UserError::Unreadable { path, kind: error.kind() }),
    };
    let mut user =
        look_up_user(&user_spec(image, security), &read("/etc/passwd")?, &read("/etc/group")?)?;
    user.groups.extend(&security.groups);
    Ok(user)
}

/// Returns a notice if a container's `securityContext` has no effect because it runs as a host
/// process.
pub(super) fn security_context_notice(launch: &Launch) -> Option<String> {
    let pod = &launch.spec.role.pod;
    let mut containers = pod.init_containers.iter().chain(&pod.containers).zip(&launch.containers);
    if let Some(isolation) = &launch.isolation {
        let account = &isolation.confinement.account;
        let (container, _) = containers.find(|(container, _)| {
            let security = &container.security;
            let mut groups = security.group.iter().chain(&security.groups);
            security.user.is_some_and(|user| user != account.uid)
                || groups.any(|group| !account.groups.contains(group))
        })?;
        if launch.spec.index_in_role != 0 {
            return None;
        }
        return Some(format!(
            "container {} runs as {} with that account's groups, not as its securityContext says: \
             node {} isolates users (see `muster account allow`)",
            container.name, account.name, launch.node.name
        ));
    }

    let (container, _) = containers.find(|(container, plan)| {
        !container.security.is_empty() && plan.image.is_none() && plan.engine.is_none()
    })?;
    if launch.spec.index_in_role != 0 {
        return None;
    }

    Some(format!(
        "container {} runs as the agent's user: securityContext applies to containers that run \
         from their image (annotation muster.dev/runtime: container)",
        container.name
    ))
}

/// Combines the image's user with the overrides of `security`, as `user` or `user:group`.
fn user_spec(image: &str, security: &SecurityContext) -> String {
    let (name, group) =
        image.split_once(':').map_or((image, None), |(name, group)| (name, Some(group)));
    let (name, group) = match security.user {
        Some(user) => (user.to_string(), None),
        None => (name.to_owned(), group.map(str::to_owned)),
    };
    let group = security.group.map(|group| group.to_string()).or(group);
    [Some(name), group].into_iter().flatten().collect::<Vec<_>>().join(":")
}

fn look_up_user(text: &str, passwd: &str, group: &str) -> Result<User, UserError> {
    let (name, explicit_group) = match text.split_once(':') {
        Some((name, group)) => (name, Some(group)),
        None => (text, None),
    };
    let name = if name.is_empty() { "0" } else { name };
    let number = |text: &str| text.parse::<u32>().ok();
    let mut users = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let known = users.find(|fields| match number(name) {
        Some(uid) => fields.get(2).copied().and_then(number) == Some(uid),
        None => fields[0] == name,
    });
    let field = |at: usize| known.as_ref().and_then(|fields| fields.get(at)).copied();
    let uid = field(2).and_then(number).or(number(name));
    let uid = uid.ok_or_else(|| UserError::UnknownUser(name.to_owned()))?;

    let groups = || group.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let gid = match explicit_group {
        None => field(3).and_then(number).unwrap_or(0),
        Some(wanted) => {
            let named = groups().find(|fields| fields[0] == wanted);
            let named = named.and_then(|fields| fields.get(2).copied().and_then(number));
            named.or(number(wanted)).ok_or_else(|| UserError::UnknownGroup(wanted.to_owned()))?
        }
    };

    let mut gids = vec![gid];
    // An explicit group suppresses the supplementary groups.
    if let (None, Some(name)) = (explicit_group, field(0)) {
        let is_member = |fields: &Vec<&str>| {
            fields.get(3).is_some_and(|members| members.split(',').any(|member| member == name))
        };
        gids.extend(groups().filter(is_member).filter_map(|fields| number(fields[2])));
    }

    gids.dedup();
    Ok(User { uid, gid, groups: gids, home: field(5).unwrap_or("/").to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_by_name_and_number() {
        let passwd = "root:x:0:0:root:/root:/bin/sh\nann:x:1000:100::/home/ann:\nbroken\n";
        let group = "root:x:0:\nusers:x:100:\nvideo:x:44:bob,ann\n";
        let found = |text| look_up_user(text, passwd, group);
        let user = |uid, gid, groups: &[u32], home: &str| {
            Ok(User { uid, gid, groups: groups.to_vec(), home: home.into() })
        };
        assert_eq!(found(""), user(0, 0, &[0], "/root"));
        assert_eq!(found("ann"), user(1000, 100, &[100, 44], "/home/ann"));
        assert_eq!(found("1000"), user(1000, 100, &[100, 44], "/home/ann"));
        assert_eq!(found("ann:video"), user(1000, 44, &[44], "/home/ann"));
        assert_eq!(found("7:8"), user(7, 8, &[8], "/"));
        assert_eq!(found("bob"), Err(UserError::UnknownUser("bob".into())));
        assert_eq!(found("ann:nobody"), Err(UserError::UnknownGroup("nobody".into())));
    }

    #[test]
    fn a_manifest_may_name_another_user() {
        let security = |user, group| SecurityContext { user, group, ..SecurityContext::default() };
        for (image, user, group, expected) in [
            ("", None, None, ""),
            ("ann:video", None, None, "ann:video"),
            ("ann:video", Some(5), None, "5"),
            ("ann:video", None, Some(6), "ann:6"),
            ("", None, Some(6), ":6"),
            ("ann", Some(5), Some(6), "5:6"),
        ] {
            assert_eq!(user_spec(image, &security(user, group)), expected);
        }
    }

    #[test]
    fn a_command_replaces_all_that_the_image_runs_and_args_the_rest() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let image = ImagePlan {
            layers: Vec::new(),
            lock: "/l".into(),
            entry_point: words("entry -x"),
            command: words("serve"),
            working_dir: String::new(),
            user: String::new(),
            stop_signal: None,
            volumes: Vec::new(),
            submit_dir: None,
            variables: Vec::new(),
        };
        for (command, args, expected) in [
            ("", "", "entry -x serve"),
            ("", "train", "entry -x train"),
            ("sh", "", "sh"),
            ("sh", "-c id", "sh -c id"),
        ] {
            let line = command_line(&image, words(command), words(args));
            assert_eq!(line, Some(words(expected)));
        }
        let none = ImagePlan { entry_point: Vec::new(), command: Vec::new(), ..image };
        assert_eq!(command_line(&none, Vec::new(), Vec::new()), None);
    }
}
