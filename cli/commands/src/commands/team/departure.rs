//! Says what ends and what goes on when people leave a team.

use muster_client::{Client, Error, api};
use serde_json::{Value, json};

use super::args::TeamMembers;
use crate::output::print_message;

/// The most objects that a message lists.
const MAX_LISTED: usize = 20;

pub(super) async fn look_up(
    client: &Client,
    members: &TeamMembers,
) -> Result<Vec<api::Membership>, Error> {
    let request = api::GetMembershipsRequest {
        namespace: members.team.clone(),
        users: members.subjects.users.clone(),
        groups: members.subjects.groups.clone(),
    };
    Ok(client.memberships(request).await?.memberships)
}

/// Lists what gives a user access to a team besides a binding of their name, and what ends each.
pub(super) fn other_sources(membership: &api::Membership, team: &str) -> Option<String> {
    let user = &membership.user;
    let mut sources = Vec::new();
    for group in &membership.groups {
        let for_all =
            format!("`muster team remove {team} --group {group}` removes the whole group");
        sources.push(if group.starts_with("system:") {
            format!("the group {group}: {for_all}")
        } else {
            format!(
                "the group {group}: {for_all}. For {user} alone, an admin of the cluster runs \
                 `muster user update {user} --remove-group {group}`; a sign-in restores a group \
                 that the identity provider still names"
            )
        });
    }
    for token in &membership.tokens {
        sources.push(format!(
            "the token {token}: an admin of the cluster runs `muster token remove {token}`"
        ));
    }
    if membership.has_cluster_role {
        sources.push("a role in the whole cluster: `muster role list` shows it".to_owned());
    }
    (!sources.is_empty()).then(|| indented(&sources))
}

pub(super) fn report(membership: &api::Membership, team: &str) {
    let api::Membership { user, role, suspended_recurring_runs, remaining, .. } = membership;
    print_message(match other_sources(membership, team) {
        Some(sources) => {
            let held = role.as_ref().map_or("rights".to_owned(), |role| format!("the role {role}"));
            format!("warning: {user} still has {held} there, through{sources}")
        }
        None => format!(
            "Ended: any shells, logs, forwarded ports and other connections of {user} to the team. \
             The programs of those shells get SIGHUP after {} s. Secrets that they could read stay \
             valid.",
            crate::commands::exec::LINGER_TIMEOUT.as_secs()
        ),
    });
    if !suspended_recurring_runs.is_empty() {
        let command = |name| format!("muster resume -n {team} recurringrun/{name}");
        let commands: Vec<String> = suspended_recurring_runs.iter().map(command).collect();
        print_message(format!(
            "Suspended: their schedules. A teammate takes them over with{}",
            indented(&commands)
        ));
    }
    if !remaining.is_empty() {
        print_message(format!(
            "Still there, until they end or are deleted:{}",
            indented(remaining)
        ));
    }
}

fn indented(items: &[String]) -> String {
    let listed = items[..items.len().min(MAX_LISTED)].join("\n  ");
    match items.len().saturating_sub(MAX_LISTED) {
        0 => format!("\n  {listed}"),
        more => format!("\n  {listed}\n  and {more} more"),
    }
}

pub(super) fn to_json(membership: &api::Membership) -> Value {
    json!({
        "name": membership.user,
        "role": membership.role,
        "groups": membership.groups,
        "tokens": membership.tokens,
        "clusterRole": membership.has_cluster_role,
        "recurringRuns": membership.suspended_recurring_runs,
        "remaining": membership.remaining,
    })
}
