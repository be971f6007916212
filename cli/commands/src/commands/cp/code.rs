//! Copies the recorded code of a run.

use std::fs;
use std::path::{Component, Path, PathBuf};

use muster_client::{Client, api};
use muster_folders::{EntryKind, List, may_be_redacted};
use muster_model::run_record::RunRecord;
use muster_model::{ErrorCode, RunNumber};
use muster_runs::CODE_SCHEME;

use super::{Copied, trees};
use crate::args::Global;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::print_message;

/// Returns the run and the path of `code://NAME@NUMBER[/PATH]`. Without a number, such a text is an
/// absolute path in a notebook that is called `code`.
pub(super) fn parse(text: &str) -> Option<(&str, &str)> {
    let address = text.strip_prefix(CODE_SCHEME)?;
    let (run, path) = address.split_once('/').unwrap_or((address, ""));
    RunNumber::split(run).1.map(|_| (run, path.trim_end_matches('/')))
}

/// Adds the form of an address to the failure of a source that [`parse`] took for a notebook's.
pub(super) fn advise_on_number(source: &str, failure: Failure) -> Failure {
    if !source.starts_with(CODE_SCHEME) || failure.code() != Some(ErrorCode::NOT_FOUND) {
        return failure;
    }
    failure.map(|message| {
        format!(
            "{message}; the code of a run is {CODE_SCHEME}NAME@NUMBER, and `muster get runs` \
             lists the numbers"
        )
    })
}

pub(super) async fn download(
    global: &Global,
    run: &str,
    path: &str,
    to: &Path,
) -> Result<Copied, Failure> {
    let address = format!("{CODE_SCHEME}{run}/{path}");
    Ok(trees::stage_address(global, address, to).await?.merge()?.into())
}

/// Copies a file of a run's directory from its record, which has it as the run found it. Unless
/// the run is known not to have written it, `from_node` reads it instead.
pub(super) async fn download_input_or(
    client: &Client,
    global: &Global,
    job: &api::Ref,
    path: &Path,
    to: &Path,
    from_node: impl Future<Output = Result<Copied, Failure>>,
) -> Result<Copied, Failure> {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    let Ok(reply) = client.run_record(api::RunName { kind, namespace, name }).await else {
        return from_node.await;
    };
    let path: PathBuf = path.components().filter(|part| *part != Component::CurDir).collect();
    let is_file = |list: List| matches!(list.get(&path), Some(EntryKind::File { .. }));
    if !List::decode(&reply.list).is_ok_and(is_file) {
        return from_node.await;
    }

    let RunRecord { name, left_out, observation, .. } = decode(&reply.json)?;
    let in_code = Path::new(&left_out.directory).join(&path).display().to_string();
    let address = format!("{CODE_SCHEME}{name}/{in_code}");
    let is_input = observation.is_some_and(|seen| {
        seen.is_code_final
            && !seen.uncertain.contains(&in_code)
            && seen.outputs.is_some_and(|outputs| outputs.iter().all(|it| !it.overlaps(&path)))
    });
    if is_input {
        let staging = trees::stage_address(global, address.clone(), to).await?;
        if !may_be_redacted(&fs::read(staging.top())?) {
            let copied = staging.merge()?.into();
            print_message(format!("copied the recorded file, {address}"));
            return Ok(copied);
        }
    }
    let add_address = |text| format!("{text}; {address} is the file in its record");
    from_node.await.map_err(|failure| failure.map(add_address))
}
