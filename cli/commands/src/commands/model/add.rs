//! `muster model add`

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use muster_client::api::change_model_request::Change;
use muster_client::{Client, api};
use muster_disk::human_size;
use muster_kinds::models::{Catalog, CopyState};
use muster_model::{Address, ErrorCode, RunNumber, StorageUri};

use super::args::AddVersion;
use super::check_names;
use super::show::{StoredModel, fetch};
use crate::args::{Format, Global};
use crate::cluster::folder;
use crate::commands::cp::with_scheme;
use crate::commands::serve::model::{Model as Source, with_companions};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{Spinner, counted, line, print_message, print_value};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for a node's copy. It is still made afterwards.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn run(global: &Global, args: &AddVersion) -> Result<(), Failure> {
    let name = &args.name;
    check_names(name, &args.aliases)?;
    let source = source(global, &args.source).await?;
    let client = connect(global)?;
    let earlier = match fetch(&client, global, Catalog::Models, name).await {
        Err(failure) if failure.code() == Some(ErrorCode::NO_COORDINATOR) => return Err(failure),
        // The model may be new, and the request to add reports any refusal.
        fetched => fetched.ok(),
    };

    let mut request = api::AddModelVersion {
        description: args.description.clone().unwrap_or_default(),
        aliases: args.aliases.clone(),
        ..api::AddModelVersion::default()
    };
    match source {
        Source::Local(path) => {
            // The contents of a folder are at the top of the version.
            let file = if path.is_dir() { None } else { path.file_name() };
            let files = with_companions(&path, Path::new(file.unwrap_or_default()))?;
            check_size(&path, &files)?;
            request.folder = folder::send_files(&client, global, &path, files).await?;
            request.source = path.display().to_string();
        }
        Source::Address(uri) => request.source = uri,
    }

    let message = format!("storing {}", args.source);
    let adding = super::change(&client, global, Catalog::Models, name, Change::Add(request));
    let reply = Spinner::show_during(&message, adding).await?;
    for warning in &reply.warnings {
        print_message(format!("warning: {warning}"));
    }
    let Some(number) = reply.numbers.first().map(u32::to_string) else {
        let message = format!("the new version is gone; see `muster model list {name}`");
        return Err(Failure::not_found(message));
    };

    let mut model = if reply.expects_copy {
        let message = format!("{name}@{number} is stored; waiting for its copy on a node");
        Spinner::show_during(&message, wait_for_copy(&client, global, name, &number)).await?
    } else {
        fetch(&client, global, Catalog::Models, name).await?
    };
    let digest = model.version(&number)?.digest.clone();
    model.mark_stored(&digest);
    for restored in earlier.iter().flat_map(|earlier| earlier.missing_with(&digest)) {
        print_message(format!("{name}@{restored} is restored: it has the same files"));
    }

    let version = model.version(&number)?;
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => print_value(&model.to_json(version), format)?,
        Format::Name => line(format!("{name}@{number}")),
        Format::Table | Format::Wide => {
            let files = counted(version.files as usize, "file");
            let size = human_size(version.bytes);
            line(format!("{name}@{number} added: {files}, {size}, on {}", model.places(version)));
        }
    }
    Ok(())
}

async fn source(global: &Global, text: &str) -> Result<Source, Failure> {
    let uri = match Address::parse(text, |_| false) {
        Ok(Address::InReplica(_)) => format!("job://{}", text.replacen(':', "/", 1)),
        _ => text.to_owned(),
    };
    if StorageUri::outside_folder(&uri).is_some() && !Path::new(text).exists() {
        return Ok(Source::Address(uri));
    }
    if let local @ Source::Local(_) = Source::parse(text)? {
        return Ok(local);
    }

    let address = with_scheme(global, text).await?;
    // Like the name of a job, that of a run stands for its latest checkpoint.
    let is_run = RunNumber::split(text).1.is_some() && address == format!("job://{text}");
    Source::parse(&if is_run { format!("checkpoint://{text}") } else { address })
}

fn check_size(model: &Path, files: &BTreeMap<PathBuf, PathBuf>) -> Result<(), Failure> {
    let mut bytes = 0;
    for file in files.values() {
        bytes += fs::metadata(file)?.len();
    }
    if bytes <= folder::FOLDER_LIMITS.bytes {
        return Ok(());
    }

    let message = format!(
        "{} has {} MB, and at most {} MB are sent from this machine; let a job write or download \
         it, and add JOB:PATH",
        model.display(),
        bytes.div_ceil(1_000_000),
        folder::FOLDER_LIMITS.bytes / 1_000_000,
    );
    Err(Failure::refused(ErrorCode::FOLDER_NOT_SENT, message))
}

async fn wait_for_copy(
    client: &Client,
    global: &Global,
    name: &str,
    number: &str,
) -> Result<StoredModel, Failure> {
    let deadline = Instant::now() + COPY_TIMEOUT;
    loop {
        let model = fetch(client, global, Catalog::Models, name).await?;
        let state = model.copy(model.version(number)?).map(|copy| copy.state);
        if state == Some(CopyState::Complete) {
            return Ok(model);
        }
        if state == Some(CopyState::Failed) || Instant::now() >= deadline {
            print_message(format!(
                "warning: no node has a copy yet; the coordinator keeps trying, and `muster model \
                 show {name}@{number}` has the result"
            ));
            return Ok(model);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
