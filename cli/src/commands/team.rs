//! `muster team`

pub(crate) mod args;
mod members;

use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, api};
use muster_controllers::TEAM_GPUS;
use muster_kinds::{ProfileCondition, ProfileStatus, ResourceStatus};
use muster_model::{AccessRole, ErrorCode};
use serde_json::{Value, json};

use self::args::{Team, TeamCommand};
use crate::args::{Format, Global};
use crate::cluster::deletion::{self, DeleteOptions, wait_until_gone};
use crate::cluster::objects::{self, find, parse, parse_all, report, request};
use crate::cluster::submit::ApplyOptions;
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TableOptions, TextTable, line, print_list, print_message, print_rows};
use crate::target::Target;

const PROFILES: &str = "profiles";
/// How often to look whether the controller has acted on a profile, and for how long.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(global: &Global, args: &Team) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    match &args.command {
        TeamCommand::Create { team, owner, gpus, output } => {
            let mut profile = json!({
                "apiVersion": "kubeflow.org/v1",
                "kind": "Profile",
                "metadata": {"name": team},
            });
            set(&mut profile, Some(owner), *gpus);
            let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
            objects::write(&client, &format!("team {team}"), &[profile], options).await?;
            wait_until_synced(&client, team).await?;
            let summary = format!("team/{team} created");
            report(&client, request(PROFILES, team), &summary, output.output).await?;
            members::explain_tokens(&client, std::slice::from_ref(owner)).await;
        }
        TeamCommand::Update { team, owner, gpus, output } => {
            let change = async || {
                let mut profile = parse(&client.get(request(PROFILES, team)).await?)?;
                set(&mut profile, owner.as_ref(), *gpus);
                Ok::<_, Failure>(vec![profile])
            };
            objects::update(&client, &format!("team {team}"), change).await?;
            wait_until_synced(&client, team).await?;
            let summary = format!("team/{team} updated");
            report(&client, request(PROFILES, team), &summary, output.output).await?;
        }
        TeamCommand::List(output) => list(&client, output.output).await?,
        TeamCommand::Delete { team } => remove(&client, team).await?,
        TeamCommand::Members { team, output } => {
            members::list(&client, team, output.output).await?
        }
        TeamCommand::Add { members, role } => {
            members::set_role(&client, members, AccessRole::named(role)).await?;
        }
        TeamCommand::Remove(members) => members::set_role(&client, members, None).await?,
    }

    Ok(ExitCode::SUCCESS)
}

fn set(profile: &mut Value, owner: Option<&String>, gpus: Option<u32>) {
    if let Some(owner) = owner {
        profile["spec"]["owner"] = json!({"kind": "User", "name": owner});
    }
    if let Some(gpus) = gpus {
        profile["spec"]["resourceQuotaSpec"]["hard"][TEAM_GPUS] = gpus.to_string().into();
    }
}

/// Waits until the team's objects match its profile, so that the next command can rely on them.
async fn wait_until_synced(client: &Client, team: &str) -> Result<(), Failure> {
    let synced = async {
        loop {
            let profile = parse(&client.get(request(PROFILES, team)).await?)?;
            let status = ProfileStatus::of(&profile)?;
            if profile["metadata"]["generation"] == status.observed_generation {
                let mut conditions = status.conditions.into_iter();
                let failed =
                    conditions.find(|condition| condition.kind == ProfileCondition::Failed);
                return Ok::<_, Failure>(failed.map(|failed| failed.message));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let problem = tokio::time::timeout(SYNC_TIMEOUT, synced).await;
    let problem =
        problem.unwrap_or_else(|_| Ok(Some("the coordinator has not acted on it".into())))?;
    let Some(problem) = problem else { return Ok(()) };
    let message = format!("team {team} is stored, but not complete yet: {problem}");
    Err(Failure::refused(ErrorCode::CONFLICT, message))
}

async fn list(client: &Client, format: Format) -> Result<(), Failure> {
    let profiles = objects::list(client, PROFILES, "").await?;
    if profiles.is_empty() || !matches!(format, Format::Table | Format::Wide) {
        return print_list(&profiles, TableOptions::of(format));
    }

    let bindings = parse_all(&objects::list(client, members::BINDINGS, "").await?)?;
    let mut rows = Vec::new();
    for profile in parse_all(&profiles)? {
        let name = &profile["metadata"]["name"];
        let of_team = bindings.iter().filter(|binding| binding["metadata"]["namespace"] == *name);
        let state = match ProfileStatus::of(&profile) {
            Ok(status) => status.conditions.first().map_or("-", |first| first.kind.as_str()),
            Err(error) => {
                print_message(format!("warning: {error}"));
                "<unreadable>"
            }
        };
        rows.push(vec![
            cell(name),
            cell(&profile["spec"]["owner"]["name"]),
            cell(&profile["spec"]["resourceQuotaSpec"]["hard"][TEAM_GPUS]),
            members::roles(of_team).len().to_string(),
            state.to_owned(),
        ]);
    }

    let header = vec!["NAME", "OWNER", "GPUS", "MEMBERS", "STATUS"];
    print_rows(&TextTable { header, rows });
    Ok(())
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".into(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

async fn remove(client: &Client, team: &str) -> Result<(), Failure> {
    let namespace = find(client, "namespaces", team).await?.unwrap_or_default();
    let target = Target { kind: PROFILES.into(), name: team.to_owned() };
    let profile = deletion::delete(client, "", &target, DeleteOptions::default()).await?;
    let metadata = &namespace["metadata"];
    if metadata["ownerReferences"][0]["uid"] == profile.uid.as_str() {
        let kind = "Namespace".into();
        let name = team.to_owned();
        let uid = cell(&metadata["uid"]);
        wait_until_gone(client, &api::Ref { kind, namespace: String::new(), name, uid }).await?;
    } else if !namespace.is_null() {
        print_message(format!(
            "The namespace is older than the team and stays, with its jobs; `muster delete \
             namespace {team}` deletes it."
        ));
    }
    line(format!("team/{team} deleted"));
    Ok(())
}
