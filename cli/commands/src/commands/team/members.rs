//! The members of a team, who are the users and groups in the role bindings of its namespace.

use muster_client::Client;
use muster_kinds::teams::{OWNER_BINDING, member_binding};
use muster_model::{AccessRole, ErrorCode, ObjectMeta};
use serde_json::Value;

use super::args::TeamMembers;
use super::departure;
use super::subjects::{self, Subject, Subjects};
use crate::args::Format;
use crate::cluster::objects::{self, parse_all};
use crate::exit::Failure;
use crate::output::{line, print_message, print_value};

pub(super) const BINDINGS: &str = "rolebindings";

/// Returns the role bindings of a team. Unlike its profile, the team's own admins may read them.
async fn bindings(client: &Client, team: &str) -> Result<Vec<Value>, Failure> {
    let bindings = parse_all(&objects::list(client, BINDINGS, team).await?)?;
    if team.is_empty() || bindings.iter().all(|binding| binding.name() != OWNER_BINDING) {
        let message = format!("there is no team {team:?}; `muster team list` shows the teams");
        return Err(Failure::not_found(message));
    }
    Ok(bindings)
}

pub(super) async fn list(client: &Client, team: &str, format: Format) -> Result<(), Failure> {
    subjects::print(&bindings(client, team).await?, format)
}

/// Gives users and groups exactly this role in a team, or none, in one commit.
pub(super) async fn set_role(
    client: &Client,
    members: &TeamMembers,
    role: Option<AccessRole>,
) -> Result<(), Failure> {
    let TeamMembers { team, subjects: named, output } = members;
    let change = async || {
        let bindings = bindings(client, team).await?;
        check(client, &bindings, members, role.is_some()).await?;
        changed_bindings(bindings, named, role)
    };
    objects::update(client, &format!("team {team}"), change).await?;

    let Some(role) = role else { return report_removal(client, members).await };
    if matches!(output.output, Format::Table | Format::Wide) {
        for subject in named.iter() {
            line(format!("{subject} is {role} in team {team}"));
        }
    } else {
        list(client, team, output.output).await?;
    }
    subjects::explain_missing(client, named).await;
    Ok(())
}

async fn report_removal(client: &Client, members: &TeamMembers) -> Result<(), Failure> {
    let TeamMembers { team, subjects: named, output } = members;
    let memberships = departure::look_up(client, members).await;
    match output.output {
        Format::Table | Format::Wide => {
            for subject in named.iter() {
                line(format!("{subject} removed from team {team}"));
            }
        }
        Format::Name => list(client, team, Format::Name).await?,
        Format::Json | Format::Yaml => {
            let mut value = subjects::to_json(&bindings(client, team).await?);
            if let Ok(memberships) = &memberships {
                value["removed"] = memberships.iter().map(departure::to_json).collect();
            }
            print_value(&value, output.output)?;
        }
    }

    for group in &named.groups {
        print_message(format!(
            "People in {group} keep only the roles that they have in other ways."
        ));
    }
    match memberships {
        Ok(memberships) => {
            for membership in &memberships {
                departure::report(membership, team);
            }
        }
        // The caller may have just removed themselves.
        Err(error) => {
            print_message(format!("warning: cannot list what has ended and what goes on: {error}"));
            subjects::warn_of_remaining_roles(client, named, team).await;
        }
    }
    Ok(())
}

/// Says why a subject that no binding of the team names cannot be removed.
async fn describe_outsider(client: &Client, members: &TeamMembers, subject: Subject<'_>) -> String {
    let team = &members.team;
    let (Subject::User(name) | Subject::Group(name)) = subject;
    if let Ok(memberships) = departure::look_up(client, members).await
        && let Some(found) = memberships.iter().find(|found| subject == Subject::User(&found.user))
        && let Some(sources) = departure::other_sources(found, team)
    {
        return format!("{name} is not a member by name, but has access through{sources}");
    }
    format!("{name} is not a member; `muster team members {team}` lists them")
}

/// Reports every user and group that cannot be added or removed.
async fn check(
    client: &Client,
    bindings: &[Value],
    members: &TeamMembers,
    is_adding: bool,
) -> Result<(), Failure> {
    let roles = subjects::roles(bindings);
    let team = &members.team;
    let mut problems = Vec::new();
    for subject in members.subjects.iter() {
        let (Subject::User(name) | Subject::Group(name)) = subject;
        let held = subject.roles_in(&roles);
        if held.contains("owner") {
            problems.push(format!(
                "{name} owns team {team}; an admin of the cluster changes that with `muster team \
                 update {team} --owner USER`"
            ));
        } else if held.is_empty() && is_adding {
            problems.extend(subject.name_problem());
        } else if held.is_empty() {
            problems.push(describe_outsider(client, members, subject).await);
        }
    }
    subjects::refuse(&problems)
}

fn changed_bindings(
    bindings: Vec<Value>,
    named: &Subjects,
    role: Option<AccessRole>,
) -> Result<Vec<Value>, Failure> {
    let target = role.map(member_binding);
    let target = target.as_ref().and_then(|binding| binding.given_name());
    if let Some(target) = target
        && bindings.iter().all(|binding| binding.name() != target)
    {
        let message = "the team's role bindings are being restored; try again";
        return Err(Failure::refused(ErrorCode::CONFLICT, message));
    }
    Ok(subjects::rebind(bindings, named, target))
}
