//! `muster data add`

use std::time::{Duration, Instant};

use muster_client::api::change_model_request::Change;
use muster_client::{Client, api};
use muster_disk::human_size;
use muster_kinds::models::Catalog::DataSets;
use muster_kinds::models::CopyState;

use super::source::Source;
use super::upload::upload;
use super::{AddData, refused};
use crate::args::{Format, Global};
use crate::commands::cp::until_interrupted;
use crate::commands::model::show::{StoredModel, fetch, find};
use crate::commands::model::{change, check_names};
use crate::commands::pipeline::start::connect;
use crate::exit::Failure;
use crate::output::{Spinner, counted, line, print_message, print_value};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for the second copy. It is still made afterwards.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn run(global: &Global, args: &AddData) -> Result<(), Failure> {
    let name = &args.name;
    check_names(name, &args.aliases)?;
    let source = Source::parse(&args.source)?;
    let client = connect(global).await?;
    // This fails before the files are read if the cluster cannot be used, and finds the leader.
    find(&client, DataSets, &global.namespace, name).await?;

    until_interrupted(async {
        let added = add(&client, global, args, &source).await;
        let (number, sent_bytes) =
            added.map_err(|error| error.map(|it| format!("{} is not added: {it}", args.source)))?;

        let message = format!("{name}@{number} is stored; waiting for its second copy");
        let waiting = wait_for_copies(&client, global, name, &number);
        print(args, &Spinner::show_during(&message, waiting).await?, &number, sent_bytes)
    })
    .await
}

/// Returns the number of the new version, and how many bytes of its files were sent.
async fn add(
    client: &Client,
    global: &Global,
    args: &AddData,
    source: &Source,
) -> Result<(String, u64), Failure> {
    let mut id = api::DataSetId {
        namespace: global.namespace.clone(),
        name: args.name.clone(),
        digest: String::new(),
    };
    let (index, files) = source.read(client, global, &id).await?;
    if index.files == 0 {
        return Err(refused("it has no files; check the path"));
    }

    id.digest = index.digest().to_string();
    let sent_bytes = upload(client, &id, &index, &files).await?;
    files.check_unchanged().await?;

    let request = api::AddModelVersion {
        source: source.to_string(),
        folder: id.digest,
        description: args.description.clone().unwrap_or_default(),
        aliases: args.aliases.clone(),
    };
    let reply = change(client, global, DataSets, &args.name, Change::Add(request)).await?;
    let number =
        reply.numbers.first().ok_or_else(|| refused("the new version has been removed"))?;
    Ok((number.to_string(), sent_bytes))
}

async fn wait_for_copies(
    client: &Client,
    global: &Global,
    name: &str,
    number: &str,
) -> Result<StoredModel, Failure> {
    let deadline = Instant::now() + COPY_TIMEOUT;
    loop {
        let set = fetch(client, global, DataSets, name).await?;
        let copies = set.copies(set.version(number)?);
        let has = |state| copies.is_none_or(|all| all.iter().any(|copy| copy.state == state));
        if has(CopyState::Copying) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }

        if has(CopyState::Copying) || has(CopyState::Failed) {
            print_message(format!(
                "warning: there is no second copy yet; the coordinator keeps trying, and `muster \
                 data show {name}@{number}` has the result"
            ));
        }
        return Ok(set);
    }
}

fn print(args: &AddData, set: &StoredModel, number: &str, sent_bytes: u64) -> Result<(), Failure> {
    let name = &args.name;
    let version = set.version(number)?;
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            let mut item = set.to_json(version);
            item["sentBytes"] = sent_bytes.into();
            print_value(&item, format)?;
        }
        Format::Name => line(format!("{name}@{number}")),
        Format::Table | Format::Wide => line(format!(
            "{name}@{number} added: {}, {} ({} sent), on {}",
            counted(version.files as usize, "file"),
            human_size(version.bytes),
            human_size(sent_bytes),
            set.places(version)
        )),
    }
    Ok(())
}
