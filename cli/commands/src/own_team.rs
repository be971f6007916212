//! The default namespace of a user: the one chosen at login, or their only team.

use std::collections::BTreeSet;

use muster_client::api;

use crate::args::Global;
use crate::connect::{active_login, ask_briefly, connect};
use crate::login::Login;

/// Selects the namespace of `muster login -n`, or else the only one in which the user has roles.
///
/// Errors are left to the command itself, which may not even need the coordinator. Such a user has
/// no role in `default`, so a command that falls back to it is refused and changes nothing.
pub(crate) fn select(global: &mut Global) {
    if !has_user_credentials(global) {
        return;
    }

    if global.token_file.is_none()
        && let Ok(Some(Login { namespace: Some(namespace), .. })) = active_login(global)
    {
        global.namespace = namespace;
        return;
    }

    let Some(grants) = fetch_grants(global) else { return };
    global.has_checked_credentials = true;
    if let Some(team) = only_namespace(&grants) {
        global.namespace = team;
    }
}

fn fetch_grants(global: &Global) -> Option<Vec<api::Grant>> {
    let runtime = muster_service::current_thread_runtime().ok()?;
    let reply = runtime.block_on(async {
        ask_briefly(connect(global).ok()?, async |client| client.who_am_i().await).await?.ok()
    });
    runtime.shutdown_background();
    Some(reply?.grants)
}

/// The owner of a data directory has every role, and so saves the request.
fn has_user_credentials(global: &Global) -> bool {
    match &global.token_file {
        // Standard input and pipes can be read only once.
        Some(path) => path.is_file(),
        None if global.server.is_none() && global.data_dir.is_some() => false,
        None => Login::load().is_ok_and(|login| login.is_some()),
    }
}

fn only_namespace(grants: &[api::Grant]) -> Option<String> {
    let namespaces: BTreeSet<&str> = grants.iter().map(|grant| grant.namespace.as_str()).collect();
    // An empty namespace stands for all.
    match Vec::from_iter(namespaces)[..] {
        [only] if !only.is_empty() => Some(only.to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_user_with_roles_in_one_namespace_has_a_team_of_their_own() {
        let team = |namespaces: &[&str]| {
            let grant =
                |name: &&str| api::Grant { role: "viewer".into(), namespace: (*name).into() };
            only_namespace(&namespaces.iter().map(grant).collect::<Vec<_>>())
        };

        assert_eq!(team(&["vision", "vision"]).as_deref(), Some("vision"));
        for namespaces in [&[][..], &[""], &["vision", ""], &["vision", "default"]] {
            assert_eq!(team(namespaces), None, "{namespaces:?}");
        }
    }
}
