//! `muster model`

mod add;
pub(crate) mod args;
pub(crate) mod show;

use std::process::ExitCode;

use muster_client::api::change_model_request::Change;
use muster_client::{Client, api};
use muster_kinds::models::{Catalog, check_name};
use serde_json::json;

use self::args::{ModelCommand, RemoveVersions, SetAlias};
use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{line, print_message, print_value};

pub(super) async fn run(global: &Global, command: ModelCommand) -> Result<ExitCode, Failure> {
    match command {
        ModelCommand::Add(args) => add::run(global, &args).await?,
        ModelCommand::List { name, all_namespaces, output } => {
            show::list(global, Catalog::Models, name.as_deref(), all_namespaces, output.output)
                .await?;
        }
        ModelCommand::Show { version, output } => {
            show::show(global, Catalog::Models, &version, output.output).await?
        }
        ModelCommand::Alias(args) => alias(global, Catalog::Models, &args).await?,
        ModelCommand::Rm(args) => remove(global, Catalog::Models, &args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn change(
    client: &Client,
    global: &Global,
    catalog: Catalog,
    name: &str,
    change: Change,
) -> Result<api::ChangeModelReply, Failure> {
    let request = api::ChangeModelRequest {
        namespace: global.namespace.clone(),
        name: name.to_owned(),
        change: Some(change),
        ..api::ChangeModelRequest::default()
    };
    if catalog == Catalog::DataSets {
        return Ok(client.change_data_set(request).await?);
    }
    Ok(client.change_model(request).await?)
}

pub(super) async fn alias(
    global: &Global,
    catalog: Catalog,
    args: &SetAlias,
) -> Result<(), Failure> {
    let SetAlias { name, alias, .. } = args;
    let version = args.version.clone().unwrap_or_default();
    let request = Change::Alias(api::SetModelAlias { alias: alias.clone(), version });
    let client = connect(global)?;
    change(&client, global, catalog, name, request).await?;

    let model = show::fetch(&client, global, catalog, name).await?;
    let number = model.spec.aliases.get(alias);
    match (args.output.output, number) {
        (format @ (Format::Json | Format::Yaml), _) => {
            print_value(
                &json!({catalog.command(): name, "alias": alias, "number": number}),
                format,
            )?;
        }
        (Format::Name, _) => line(format!("{name}@{alias}")),
        (_, Some(number)) => line(format!("{name}@{alias} is {name}@{number}")),
        (_, None) => line(format!("{name}@{alias} removed")),
    }
    Ok(())
}

/// Returns the model and the numbers that the arguments of `muster model rm` name.
fn parse_removal(catalog: Catalog, args: &RemoveVersions) -> Result<(&str, Vec<u32>), Failure> {
    if args.all {
        return match &args.versions[..] {
            [name] if !name.contains('@') => Ok((name, Vec::new())),
            _ => Err(Failure::usage(format!(
                "--all takes the name of one {catalog}, without a version"
            ))),
        };
    }

    let mut model = None;
    let mut numbers = Vec::new();
    for word in &args.versions {
        let (name, version) = word.split_once('@').unwrap_or((word, ""));
        let Ok(number) = version.parse() else {
            return Err(Failure::usage(format!(
                "{word}: write {name}@NUMBER, or `{name} --all`; `muster {} alias --remove` \
                 removes an alias",
                catalog.command()
            )));
        };
        if *model.get_or_insert(name) != name {
            return Err(Failure::usage(format!("remove the versions of one {catalog} at a time")));
        }
        numbers.push(number);
    }
    Ok((model.unwrap_or_default(), numbers))
}

pub(super) async fn remove(
    global: &Global,
    catalog: Catalog,
    args: &RemoveVersions,
) -> Result<(), Failure> {
    let (name, numbers) = parse_removal(catalog, args)?;
    let request = Change::Remove(api::RemoveModelVersions { numbers, forget: args.forget });
    let reply = change(&connect(global)?, global, catalog, name, request).await?;
    for warning in &reply.warnings {
        print_message(format!("warning: {warning}"));
    }
    let removed = reply.numbers;
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            print_value(&json!({catalog.command(): name, "removed": removed}), format)?;
        }
        _ if removed.is_empty() => print_message(format!("{name} has no versions left to remove")),
        format => {
            let verb = if format == Format::Name { "" } else { " removed" };
            for number in removed {
                line(format!("{name}@{number}{verb}"));
            }
        }
    }
    Ok(())
}

/// Checks the name and the aliases of a new version before its files are sent.
pub(crate) fn check_names(name: &str, aliases: &[String]) -> Result<(), Failure> {
    for word in aliases.iter().map(String::as_str).chain([name]) {
        check_name(word).map_err(|error| Failure::usage(error.to_string()))?;
    }
    Ok(())
}
