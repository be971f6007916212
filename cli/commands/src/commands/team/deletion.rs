//! `muster team delete`

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_model::ObjectMeta;
use serde_json::{Value, json};

use super::PROFILES;
use super::args::DeleteTeam;
use crate::args::Format;
use crate::cluster::contents::{self, Contents};
use crate::cluster::deletion::{DeleteOptions, delete, wait_until_gone};
use crate::cluster::objects::{find, request};
use crate::exit::{EXIT_REFUSED, Failure};
use crate::output::{line, print_message, print_value};
use crate::prompt;
use crate::target::{Target, reference_to};

/// What the deletion of a team does to its namespace.
enum Namespace {
    Deleted(api::Ref),
    /// It is older than the team.
    Kept,
    Missing,
}

impl Namespace {
    async fn of(client: &Client, team: &str) -> Result<Self, Failure> {
        let profile = client.get(request(PROFILES, team)).await?.r#ref.unwrap_or_default();
        let Some(namespace) = find(client, "namespaces", team).await? else {
            return Ok(Self::Missing);
        };
        if namespace.owner().is_none_or(|owner| owner.uid != profile.uid) {
            return Ok(Self::Kept);
        }
        Ok(Self::Deleted(api::Ref {
            uid: namespace.uid().to_owned(),
            ..reference_to("Namespace", "", team)
        }))
    }
}

pub(super) async fn run(client: &Client, args: &DeleteTeam) -> Result<ExitCode, Failure> {
    let team = &args.team;
    let namespace = Namespace::of(client, team).await?;
    let contents = match namespace {
        Namespace::Deleted(_) if args.dry_run => Some(Contents::of(client, team).await?),
        Namespace::Deleted(_) => contents::warn_of_deletion(client, team).await,
        Namespace::Kept | Namespace::Missing => Some(Contents::default()),
    };

    if !args.dry_run {
        let may_lose_files = contents.as_ref().is_none_or(|contents| !contents.is_empty());
        let asks = may_lose_files && !args.yes && prompt::is_attended();
        if asks && !prompt::confirm(&format!("Delete the team {team}?")).await? {
            print_message("nothing was deleted");
            return Ok(ExitCode::from(EXIT_REFUSED));
        }

        let target = Target { kind: PROFILES.into(), name: team.clone() };
        delete(client, "", &target, DeleteOptions::default()).await?;
        if let Namespace::Deleted(namespace) = &namespace {
            wait_until_gone(client, namespace).await?;
        }
    }

    if matches!(namespace, Namespace::Kept) {
        print_message(format!(
            "The namespace is older than the team and stays, with its jobs; `muster delete \
             namespace {team}` deletes it."
        ));
    }
    report(args, contents.as_ref())?;
    Ok(ExitCode::SUCCESS)
}

fn report(args: &DeleteTeam, contents: Option<&Contents>) -> Result<(), Failure> {
    let team = &args.team;
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            let contents = contents.map_or(Value::Null, Contents::to_json);
            let value = json!({"name": team, "dryRun": args.dry_run, "destroyed": contents});
            print_value(&value, format)?;
        }
        Format::Name => line(format!("team/{team}")),
        Format::Table | Format::Wide if args.dry_run => {
            line(format!("team/{team} would be deleted"));
            for item in contents.iter().flat_map(|contents| contents.lines(usize::MAX)) {
                line(format!("  {item}"));
            }
        }
        Format::Table | Format::Wide => line(format!("team/{team} deleted")),
    }
    Ok(())
}

/// Names what goes with a Profile. Its deletion reports any error.
pub(crate) async fn warn_of_deletion(client: &Client, team: &str) {
    if let Ok(Namespace::Deleted(_)) = Namespace::of(client, team).await {
        contents::warn_of_deletion(client, team).await;
    }
}
