//! `muster user`

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use muster_client::{Client, api};
use serde_json::{Value, json};

use super::login::INVITATION_MARK;
use super::team::subjects;
use super::token::{self, grant, timestamp};
use crate::args::duration::seconds;
use crate::args::{Format, Global, Output};
use crate::connect::{addresses_for_login, connect};
use crate::exit::Failure;
use crate::output::{TextTable, line, print_message, print_rows, print_value};

/// How many characters the groups of one user may take in `muster user list`.
const GROUPS_WIDTH: usize = 60;

/// `muster user`
#[derive(Debug, Args)]
pub(crate) struct User {
    #[command(subcommand)]
    pub(crate) command: UserCommand,
}

/// The subcommands of `muster user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user. They have no role until they or one of their groups get one.
    Add {
        /// The user's name, such as ada or ada@example.org.
        name: String,
        /// A group of the user. Can be repeated.
        #[arg(long = "group", value_name = "GROUP")]
        groups: Vec<String>,
        /// Let the next account that signs in through the provider with this name be this user,
        /// even if it was removed before.
        #[arg(long)]
        link_provider: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Change a user's groups, or link them to another account at the provider.
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Update {
        /// The user's name.
        name: String,
        /// A group to add the user to. Can be repeated.
        #[arg(long = "add-group", value_name = "GROUP", group = "change")]
        add_groups: Vec<String>,
        /// A group to remove the user from. Can be repeated.
        #[arg(long = "remove-group", value_name = "GROUP", group = "change")]
        remove_groups: Vec<String>,
        /// Let the next account that signs in through the provider with this name be this user.
        #[arg(long, group = "change")]
        link_provider: bool,
        #[command(flatten)]
        output: Output,
    },
    /// List the users.
    List {
        /// Also list removed users.
        #[arg(long)]
        removed: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Show a user's groups, roles, tokens and sessions.
    Describe {
        /// The user's name.
        name: String,
        #[command(flatten)]
        output: Output,
    },
    /// Print a single-use invitation for a user. The user is added if necessary.
    Invite {
        /// The user's name.
        name: String,
        /// How long the invitation is valid, up to 30d.
        #[arg(long, value_parser = seconds, value_name = "TIME", default_value = "7d")]
        ttl: Duration,
        #[command(flatten)]
        output: Output,
    },
    /// Remove a user with their tokens, sessions, roles and Unix mapping. Their jobs keep running.
    Remove {
        /// The user's name.
        name: String,
        /// Only show what would be removed, and what would remain.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        output: Output,
    },
}

pub(super) async fn run(global: &Global, args: &User) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    match &args.command {
        UserCommand::Add { name, groups, link_provider, output } => {
            let request = api::ChangePersonRequest {
                name: name.clone(),
                add_groups: groups.clone(),
                await_provider: *link_provider,
                ..api::ChangePersonRequest::default()
            };
            let person = client.add_person(request).await?;
            report(&person, "added", output.output)?;
            explain_namesake(&person);
        }
        UserCommand::Update { name, add_groups, remove_groups, link_provider, output } => {
            let request = api::ChangePersonRequest {
                name: name.clone(),
                add_groups: add_groups.clone(),
                remove_groups: remove_groups.clone(),
                await_provider: *link_provider,
                ..api::ChangePersonRequest::default()
            };
            update(&client, request, output.output).await?;
        }
        UserCommand::List { removed, output } => {
            list(client.people(*removed).await?, output.output)?
        }
        UserCommand::Describe { name, output } => {
            describe(&client.person(name).await?, output.output)?;
        }
        UserCommand::Invite { name, ttl, output } => {
            invite(global, &client, name, *ttl, output.output).await?;
        }
        UserCommand::Remove { name, dry_run, output } => {
            let reply = client.remove_person(name, *dry_run).await?;
            report_removal(name, &reply, *dry_run, output.output)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn update(
    client: &Client,
    request: api::ChangePersonRequest,
    format: Format,
) -> Result<(), Failure> {
    let before = client.person(&request.name).await?;
    let mut problems = Vec::new();
    let mut warnings = Vec::new();
    for group in &request.remove_groups {
        if before.provider_groups.contains(group) {
            warnings.push(format!(
                "warning: the group {group} comes from the provider, and returns at the next \
                 sign-in unless it is removed there too"
            ));
        } else if !before.groups.contains(group) {
            problems.push(format!("{} is not in the group {group}", before.name));
        }
    }
    subjects::refuse(&problems)?;

    report(&client.update_person(request).await?, "updated", format)?;
    for warning in warnings {
        print_message(warning);
    }
    Ok(())
}

fn report(person: &api::PersonInfo, action: &str, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json | Format::Yaml => return print_value(&with_details(person), format),
        Format::Name => line(format!("user/{}", person.name)),
        Format::Table | Format::Wide => line(format!("user/{} {action}", person.name)),
    }
    Ok(())
}

fn explain_namesake(person: &api::PersonInfo) {
    if person.owner != person.name {
        print_message(format!(
            "A removed user had this name, so the jobs and the usage of this one appear as {}.",
            person.owner
        ));
    }
}

fn list(mut people: Vec<api::PersonInfo>, format: Format) -> Result<(), Failure> {
    people.sort_by(|a, b| a.name.cmp(&b.name));
    match format {
        Format::Json | Format::Yaml => {
            print_value(&json!({"items": people.iter().map(to_json).collect::<Value>()}), format)?;
        }
        Format::Name => {
            for person in &people {
                line(format!("user/{}", person.name));
            }
        }
        Format::Table | Format::Wide => {
            let row = |person: &api::PersonInfo| {
                let mut groups = [&person.groups[..], &person.provider_groups[..]].concat();
                groups.sort();
                groups.dedup();
                vec![
                    person.name.clone(),
                    person.id.to_string(),
                    abridged(&groups),
                    provider_link(person).to_owned(),
                    person.credential_count.to_string(),
                    if person.removed.is_some() { "removed" } else { "active" }.to_owned(),
                ]
            };
            let header = vec!["NAME", "ID", "GROUPS", "PROVIDER", "CREDENTIALS", "STATUS"];
            print_rows(&TextTable { header, rows: people.iter().map(row).collect() });
        }
    }
    Ok(())
}

fn describe(person: &api::PersonInfo, format: Format) -> Result<(), Failure> {
    if !matches!(format, Format::Table | Format::Wide) {
        return report(person, "", format);
    }
    let provider = if person.issuer.is_empty() {
        provider_link(person).to_owned()
    } else {
        format!("{:?} at {}", person.subject, person.issuer)
    };
    let fields = [
        ("Name:", person.name.clone()),
        ("Id:", person.id.to_string()),
        ("Owns jobs as:", person.owner.clone()),
        ("Added:", timestamp(person.created)),
        ("Groups:", joined(&person.groups)),
        ("Provider:", provider),
        ("Provider groups:", joined(&person.provider_groups)),
        ("Roles:", joined(&person.grants.iter().map(grant).collect::<Vec<_>>())),
    ];
    for (label, value) in fields {
        line(format!("{label:<17}{value}"));
    }
    if let Some(at) = person.provider_groups_expire {
        line(format!("Groups expire:   {} (the provider's; a sign-in renews them)", timestamp(at)));
    }
    if !person.credentials.is_empty() {
        line("");
        token::show(&person.credentials, format)?;
    }
    Ok(())
}

async fn invite(
    global: &Global,
    client: &Client,
    name: &str,
    ttl: Duration,
    format: Format,
) -> Result<(), Failure> {
    let api::InvitePersonReply { invitation, link } =
        client.invite_person(name, ttl.as_secs()).await?;
    let invitation = invitation.unwrap_or_default();
    let expires = invitation.expires.map(timestamp);
    match format {
        Format::Json | Format::Yaml => {
            let link = (!link.is_empty()).then_some(link);
            let value = json!({
                "id": invitation.id,
                "token": invitation.token,
                "link": link,
                "expires": expires,
            });
            print_value(&value, format)?;
        }
        Format::Name => line(format!("token/{}", invitation.id)),
        Format::Table | Format::Wide => {
            line(&invitation.token);
            let url = match link.split_once(INVITATION_MARK) {
                Some((public_url, _)) => public_url.trim_end_matches('/').to_owned(),
                None => addresses_for_login(global, client, &invitation.token),
            };
            print_message(format!(
                "This invitation works once, until {}. {name} should save it in a file with mode \
                 600 and run\n  muster --token-file FILE login {url}",
                expires.unwrap_or_default()
            ));
            if !link.is_empty() {
                print_message(format!("or open\n  {link}"));
            }
        }
    }
    Ok(())
}

fn report_removal(
    name: &str,
    reply: &api::RemovePersonReply,
    is_dry_run: bool,
    format: Format,
) -> Result<(), Failure> {
    if let Format::Json | Format::Yaml = format {
        let value = json!({
            "name": name,
            "owner": reply.owner,
            "dryRun": is_dry_run,
            "credentials": reply.credentials,
            "bindings": reply.bindings,
            "teamsWithoutOwner": reply.teams,
            "unixAccount": reply.had_unix_account,
            "priorityClasses": reply.priority_classes,
            "recurringRuns": reply.recurring_runs,
            "remaining": reply.remaining,
        });
        return print_value(&value, format);
    }
    if format == Format::Name {
        line(format!("user/{name}"));
        return Ok(());
    }

    line(format!("user/{name} removed{}", if is_dry_run { " (dry run)" } else { "" }));
    let mapping = Vec::from_iter(reply.had_unix_account.then(|| format!("unixaccount/{name}")));
    let sections = [
        ("Tokens and sessions ended:", &reply.credentials),
        ("Removed from role bindings:", &reply.bindings),
        ("Removed from priority classes:", &reply.priority_classes),
        ("Unix mapping deleted:", &mapping),
        ("Recurring runs suspended:", &reply.recurring_runs),
        ("Teams that need an owner (`muster team update TEAM --owner USER`):", &reply.teams),
        ("Still there, until they end or are deleted:", &reply.remaining),
    ];
    for (title, items) in sections {
        if !items.is_empty() {
            line(format!("{title}\n  {}", items.join("\n  ")));
        }
    }
    if reply.had_unix_account && !reply.remaining.is_empty() {
        print_message("Jobs that run as the user's Unix account cannot start or restart.");
    }
    Ok(())
}

fn joined(items: &[String]) -> String {
    if items.is_empty() { "-".into() } else { items.join(", ") }
}

/// Joins the groups that fit in a column, and counts the others.
fn abridged(groups: &[String]) -> String {
    let mut shown = 0;
    while shown < groups.len() && groups[..=shown].join(", ").chars().count() <= GROUPS_WIDTH {
        shown += 1;
    }
    match groups.len() - shown {
        0 => joined(groups),
        hidden if shown == 0 => format!("({hidden} not shown)"),
        hidden => format!("{} and {hidden} more", joined(&groups[..shown])),
    }
}

fn provider_link(person: &api::PersonInfo) -> &'static str {
    if person.awaits_provider {
        "awaited"
    } else if person.issuer.is_empty() {
        "-"
    } else {
        "linked"
    }
}

fn to_json(person: &api::PersonInfo) -> Value {
    let provider = (!person.issuer.is_empty())
        .then(|| json!({"issuer": person.issuer, "subject": person.subject}));
    json!({
        "name": person.name,
        "id": person.id,
        "owner": person.owner,
        "groups": person.groups,
        "providerGroups": person.provider_groups,
        "provider": provider,
        "awaitsProvider": person.awaits_provider,
        "credentialCount": person.credential_count,
        "created": timestamp(person.created),
        "removed": person.removed.map(timestamp),
    })
}

fn with_details(person: &api::PersonInfo) -> Value {
    let mut value = to_json(person);
    value["providerGroupsExpire"] = json!(person.provider_groups_expire.map(timestamp));
    value["grants"] = person.grants.iter().map(grant).collect();
    value["credentials"] = person.credentials.iter().map(token::to_json).collect();
    value
}
