//! The members of a team, who are the users in the role bindings of its namespace.

use std::collections::{BTreeMap, BTreeSet};

use muster_client::Client;
use muster_controllers::{OWNER_BINDING, member_binding};
use muster_model::{AccessRole, ErrorCode};
use serde_json::{Value, json};

use super::args::TeamMembers;
use crate::args::{Format, user};
use crate::cluster::objects::{self, parse_all};
use crate::exit::Failure;
use crate::output::{TextTable, line, print_message, print_rows, print_value};

pub(super) const BINDINGS: &str = "rolebindings";

fn users(binding: &Value) -> impl Iterator<Item = &str> {
    let subjects = binding["subjects"].as_array().into_iter().flatten();
    subjects
        .filter(|subject| subject["kind"] == "User")
        .filter_map(|subject| subject["name"].as_str())
}

/// Returns the roles that the bindings give to each user.
pub(super) fn roles<'b>(
    bindings: impl IntoIterator<Item = &'b Value>,
) -> BTreeMap<&'b str, BTreeSet<&'b str>> {
    let mut roles: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for binding in bindings {
        let role = match binding["roleRef"]["name"].as_str().unwrap_or_default() {
            _ if binding["metadata"]["name"] == OWNER_BINDING => "owner",
            "edit" | "kubeflow-edit" => "editor",
            "view" | "kubeflow-view" => "viewer",
            other => other.trim_start_matches("kubeflow-"),
        };
        for user in users(binding) {
            roles.entry(user).or_default().insert(role);
        }
    }
    roles
}

/// Returns the role bindings of a team. Unlike its profile, the team's own admins may read them.
async fn bindings(client: &Client, team: &str) -> Result<Vec<Value>, Failure> {
    let bindings = parse_all(&objects::list(client, BINDINGS, team).await?)?;
    if team.is_empty()
        || bindings.iter().all(|binding| binding["metadata"]["name"] != OWNER_BINDING)
    {
        let message = format!("there is no team {team:?}; `muster team list` shows the teams");
        return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
    }
    Ok(bindings)
}

pub(super) async fn list(client: &Client, team: &str, format: Format) -> Result<(), Failure> {
    let bindings = bindings(client, team).await?;
    let members = roles(&bindings).into_iter();
    match format {
        Format::Json | Format::Yaml => {
            let items = members.map(|(name, roles)| json!({"name": name, "roles": roles}));
            print_value(&json!({"items": items.collect::<Value>()}), format)?;
        }
        Format::Name => members.for_each(|(name, _)| line(format!("user/{name}"))),
        Format::Table | Format::Wide => {
            let rows =
                members.map(|(name, roles)| vec![name.to_owned(), Vec::from_iter(roles).join(",")]);
            print_rows(&TextTable { header: vec!["USER", "ROLE"], rows: rows.collect() });
        }
    }
    Ok(())
}

/// Gives users exactly this role in a team, or none, in one commit.
pub(super) async fn set_role(
    client: &Client,
    members: &TeamMembers,
    role: Option<AccessRole>,
) -> Result<(), Failure> {
    let TeamMembers { team, users, output } = members;
    let change = async || {
        let bindings = bindings(client, team).await?;
        check(&bindings, members, role.is_some())?;
        changed_bindings(bindings, users, role)
    };
    objects::update(client, &format!("team {team}"), change).await?;
    match (output.output, role) {
        (Format::Table | Format::Wide, Some(role)) => {
            for name in users.iter() {
                line(format!("user/{name} is {role} in team {team}"));
            }
        }
        (Format::Table | Format::Wide, None) => {
            for name in users.iter() {
                line(format!("user/{name} removed from team {team}"));
            }
        }
        (format, _) => list(client, team, format).await?,
    }
    match role {
        Some(_) => explain_tokens(client, users).await,
        None => warn_of_grants(client, members).await,
    }
    Ok(())
}

/// Reports every user who cannot be added or removed.
fn check(bindings: &[Value], members: &TeamMembers, is_adding: bool) -> Result<(), Failure> {
    let roles = roles(bindings);
    let team = &members.team;
    let problem = |name: &String| match roles.get(name.as_str()) {
        Some(roles) if roles.contains("owner") => Some(format!(
            "{name} owns team {team}; an admin of the cluster changes that with `muster team \
             update {team} --owner USER`"
        )),
        Some(_) => None,
        None if is_adding => user(name).err().map(|rule| format!("{name:?}: {rule}")),
        None => Some(format!("{name} is not a member; `muster team members {team}` lists them")),
    };
    let problems: Vec<String> = members.users.iter().filter_map(problem).collect();
    if problems.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!("{}\nnothing was changed", problems.join("\n"))))
}

fn changed_bindings(
    mut bindings: Vec<Value>,
    names: &[String],
    role: Option<AccessRole>,
) -> Result<Vec<Value>, Failure> {
    let target = role.map(|role| member_binding(role)["metadata"]["name"].clone());
    let is_target = |binding: &Value| target.as_ref() == Some(&binding["metadata"]["name"]);
    if target.is_some() && !bindings.iter().any(is_target) {
        let message = "the team's role bindings are being restored; try again";
        return Err(Failure::refused(ErrorCode::CONFLICT, message));
    }
    let is_named = |name: &str| names.iter().any(|named| named == name);
    bindings.retain(|binding| is_target(binding) || users(binding).any(is_named));
    for binding in &mut bindings {
        let mut subjects = binding["subjects"].as_array().cloned().unwrap_or_default();
        subjects.retain(|subject| {
            subject["kind"] != "User" || !subject["name"].as_str().is_some_and(is_named)
        });
        if is_target(binding) {
            let added = BTreeSet::from_iter(names).into_iter();
            subjects.extend(added.map(|name| json!({"kind": "User", "name": name})));
        }
        binding["subjects"] = subjects.into();
    }
    Ok(bindings)
}

/// Says which users cannot log in yet, if the caller may list tokens.
pub(super) async fn explain_tokens(client: &Client, names: &[String]) {
    let Some(tokens) = tokens(client).await else { return };
    for name in names {
        if tokens.iter().all(|token| token.id != format!("user-{name}")) {
            print_message(format!(
                "{name} has no token yet: `muster token create --user {name}` makes one."
            ));
        }
    }
}

/// Warns of roles that a removed user keeps through their token, if the caller may list tokens.
async fn warn_of_grants(client: &Client, members: &TeamMembers) {
    for token in tokens(client).await.unwrap_or_default() {
        let is_removed = members.users.iter().any(|name| token.id == format!("user-{name}"));
        if !is_removed {
            continue;
        }

        let mut grants = token.grants.iter();
        if let Some(grant) =
            grants.find(|grant| grant.namespace.is_empty() || grant.namespace == members.team)
        {
            print_message(format!(
                "warning: the token {} still grants the role {} there; replace it with one that \
                 does not",
                token.id, grant.role
            ));
        }
    }
}

/// Lists the tokens for an admin of the cluster. Others do not try, which would be logged as a
/// denial.
async fn tokens(client: &Client) -> Option<Vec<muster_client::api::TokenInfo>> {
    let grants = client.who_am_i().await.ok()?.grants;
    grants.iter().find(|grant| grant.namespace.is_empty() && grant.role == "admin")?;
    client.list_tokens().await.ok()
}
