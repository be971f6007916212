//! `muster team`

pub(crate) mod args;
pub(super) mod deletion;
mod departure;
mod members;
pub(super) mod subjects;

use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, api};
use muster_kinds::queues::{CLUSTER_QUEUES, LOCAL_QUEUES, QueueRow, nvidia_gpus};
use muster_kinds::teams::TEAM_GPUS;
use muster_kinds::{ProfileCondition, ProfileStatus, ResourceStatus};
use muster_model::annotations::DEFAULT_GPUS;
use muster_model::queues::DEFAULT_QUEUE;
use muster_model::{AccessRole, ErrorCode, ObjectMeta};
use serde_json::{Value, json};

use self::args::{Team, TeamCommand};
use super::queue::options::QueueOptions;
use super::queue::update::{Draft, update};
use crate::args::{Format, Global};
use crate::cluster::objects::{self, find, parse, parse_all, report, request};
use crate::cluster::submit::ApplyOptions;
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TableOptions, TextTable, cell_text, print_list, print_message, print_rows};

const PROFILES: &str = "profiles";
/// How often to look whether the controller has acted on a profile, and for how long.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(global: &Global, args: &Team) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    match &args.command {
        TeamCommand::Create { team, owner, queue, output } => {
            create(&client, team, owner, queue).await?;
            let summary = format!("team/{team} created");
            report(&client, request(PROFILES, team), &summary, output.output).await?;
            let owner = subjects::Subjects { users: vec![owner.clone()], groups: Vec::new() };
            subjects::explain_missing(&client, &owner).await;
        }
        TeamCommand::Update { team, owner, queue, output } => {
            change(&client, team, owner.as_deref(), queue).await?;
            let summary = format!("team/{team} updated");
            report(&client, request(PROFILES, team), &summary, output.output).await?;
        }
        TeamCommand::List(output) => list(&client, output.output).await?,
        TeamCommand::Delete(args) => return Box::pin(deletion::run(&client, args)).await,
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

async fn create(
    client: &Client,
    team: &str,
    owner: &str,
    queue: &QueueOptions,
) -> Result<(), Failure> {
    let mut profile = json!({
        "apiVersion": "kubeflow.org/v1",
        "kind": "Profile",
        "metadata": {"name": team},
    });
    set(&mut profile, Some(owner), gpus_of_new_queue(client, team, queue).await?);
    let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
    objects::write(client, &format!("team {team}"), &[profile], options).await?;
    wait_until_synced(client, team).await?;
    if !queue.is_empty() {
        configure_new_queue(client, team, queue).await?;
    }
    Ok(())
}

async fn change(
    client: &Client,
    team: &str,
    owner: Option<&str>,
    queue: &QueueOptions,
) -> Result<(), Failure> {
    if owner.is_none() && queue.is_empty() {
        return Err(Failure::usage("name what to change, such as --owner or --gpus"));
    }
    // A queue of this name may exist without a team.
    client.get(request(PROFILES, team)).await?;

    let mut gpus = None;
    if find(client, CLUSTER_QUEUES, team).await?.is_none() {
        gpus = gpus_of_new_queue(client, team, queue).await?;
    } else if !queue.is_empty() {
        update(client, team, queue).await?.report_removed();
    }

    if owner.is_some() || gpus.is_some() {
        let change = async || {
            let mut profile = parse(&client.get(request(PROFILES, team)).await?)?;
            set(&mut profile, owner, gpus);
            Ok::<_, Failure>(vec![profile])
        };
        objects::update(client, &format!("team {team}"), change).await?;
    }
    wait_until_synced(client, team).await?;
    if gpus.is_some() {
        configure_new_queue(client, team, queue).await?;
    }
    Ok(())
}

/// Applies the options to the queue that the controller has just created.
async fn configure_new_queue(
    client: &Client,
    team: &str,
    options: &QueueOptions,
) -> Result<(), Failure> {
    update(client, team, options).await?;

    // A profile counts only NVIDIA's GPUs, and without any its runs get no GPU by default.
    let queue = parse(&client.get(request(CLUSTER_QUEUES, team)).await?)?;
    if nvidia_gpus(&queue) > 0 || all_gpus(&queue) == 0 {
        return Ok(());
    }
    let change = async || {
        let request =
            api::GetRequest { namespace: team.into(), ..request(LOCAL_QUEUES, DEFAULT_QUEUE) };
        let mut local_queue = parse(&client.get(request).await?)?;
        local_queue.set_annotation(DEFAULT_GPUS, "1");
        Ok::<_, Failure>(vec![local_queue])
    };
    objects::update(client, &format!("team {team}"), change).await
}

/// The quota of GPUs of a ClusterQueue with its status, for all vendors together.
fn all_gpus(queue: &Value) -> u64 {
    let rows = QueueRow::of(queue).resources.into_iter().filter(|row| row.resource.is_gpu());
    rows.filter_map(|row| row.nominal).sum::<f64>() as u64
}

/// Validates the options for a team that has no queue yet. Returns the number of GPUs for its
/// profile, from which the controller creates the queue that the options are then applied to.
async fn gpus_of_new_queue(
    client: &Client,
    team: &str,
    options: &QueueOptions,
) -> Result<Option<u64>, Failure> {
    if options.is_empty() {
        return Ok(None);
    }
    if options.gpus.is_none() {
        return Err(Failure::usage(format!(
            "these options are for a queue, and the team {team} has none; add --gpus N, or \
             --gpus 0 for a team without GPUs"
        )));
    }

    let queue = muster_kinds::queues::Team { name: team, namespace: team }.cluster_queue();
    let draft = Draft::new(Some(client), queue, options).await?;
    if find(client, CLUSTER_QUEUES, team).await?.is_none() {
        draft.check(client).await?;
    }
    Ok(Some(nvidia_gpus(&draft.queue)))
}

fn set(profile: &mut Value, owner: Option<&str>, gpus: Option<u64>) {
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
            if profile.generation() == Some(status.observed_generation) {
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
    let queues = parse_all(&objects::list(client, CLUSTER_QUEUES, "").await?)?;
    let mut rows = Vec::new();
    for profile in parse_all(&profiles)? {
        let name = profile.name();
        let of_team = bindings.iter().filter(|binding| binding.namespace() == Some(name));
        let state = match ProfileStatus::of(&profile) {
            Ok(status) => status.conditions.first().map_or("-", |first| first.kind.as_str()),
            Err(error) => {
                print_message(format!("warning: {error}"));
                "<unreadable>"
            }
        };
        // A queue from `muster queue create` is not in the profile.
        let gpus = match queues.iter().find(|queue| queue.name() == name) {
            Some(queue) => all_gpus(queue).to_string(),
            None => cell_text(&profile["spec"]["resourceQuotaSpec"]["hard"][TEAM_GPUS]),
        };
        rows.push(vec![
            name.to_owned(),
            cell_text(&profile["spec"]["owner"]["name"]),
            gpus,
            subjects::roles(of_team).len().to_string(),
            state.to_owned(),
        ]);
    }

    let header = vec!["NAME", "OWNER", "GPUS", "MEMBERS", "STATUS"];
    print_rows(&TextTable { header, rows });
    Ok(())
}
