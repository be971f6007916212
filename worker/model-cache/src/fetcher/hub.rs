//! Repositories of Hugging Face's hub.

use std::collections::BTreeSet;

use muster_blobs::Digest;
use muster_model::{HUB_CONTENT, HUB_DATASET, HUB_WEIGHTS};
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use reqwest::StatusCode;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue, LINK};
use serde::Deserialize;

use super::checksum::Checksum;
use super::download::{RemoteFile, Server, Source};
use super::web::{self, ESCAPED_IN_PATH, ESCAPED_IN_SEGMENT, Web};
use super::{Error, MAX_FILES};
use crate::settings::DEFAULT_HUB;
use crate::task::Remote;

const MAX_PAGES: usize = 1000;
const GIT_ID_LEN: usize = 40;

/// The endings of files that transformers does not read. They often triple a repository's size.
const OTHER_WEIGHTS: [&str; 9] =
    [".onnx", ".onnx_data", ".h5", ".msgpack", ".ot", ".gguf", ".tflite", ".mlmodel", ".pth"];
const OTHER_FOLDERS: [&str; 3] = ["onnx/", "openvino/", "coreml/"];

#[derive(Deserialize)]
struct Entry {
    r#type: String,
    path: String,
    oid: Option<String>,
    size: Option<u64>,
    lfs: Option<LargeFile>,
}

#[derive(Deserialize)]
struct LargeFile {
    oid: String,
}

#[derive(Deserialize)]
struct Revision {
    sha: String,
}

impl Entry {
    fn checksum(&self) -> Option<Checksum> {
        match (&self.lfs, &self.oid) {
            (Some(large), _) => {
                let is_digest = format!("sha256:{}", large.oid).parse::<Digest>().is_ok();
                is_digest.then(|| Checksum::Sha256(large.oid.clone()))
            }
            (None, Some(id)) if is_git_id(id) && self.size.is_some() => {
                Some(Checksum::GitBlob(id.clone()))
            }
            _ => None,
        }
    }
}

fn is_git_id(text: &str) -> bool {
    text.len() == GIT_ID_LEN && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the commit that a branch or tag has now. Some mirrors know only branches.
async fn commit(web: &Web, url: &str) -> Result<Option<String>, Error> {
    let response = match web.get(url, None).await {
        // If the repository is missing or closed, its listing says so.
        Err(Error::Answer { status, .. })
            if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS =>
        {
            return Ok(None);
        }
        response => response?,
    };
    match web::json::<Revision>(response).await {
        Ok(Revision { sha }) => Ok(is_git_id(&sha).then_some(sha)),
        Err(Error::Malformed(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Lists a repository, or the folder or file at `path` in it.
pub(super) async fn list(
    remote: &Remote,
    repository: &str,
    revision: &str,
    path: &str,
) -> Result<Source, Error> {
    let mut headers = HeaderMap::new();
    if let Some(token) = remote.settings.get("HF_TOKEN") {
        let value = HeaderValue::try_from(format!("Bearer {token}"))
            .map_err(|_| Error::Credentials { entry: "HF_TOKEN", problem: "is not a token" })?;
        headers.insert(AUTHORIZATION, value);
    }

    let web = Web::new(headers)?;
    let hub = remote.settings.get("HF_ENDPOINT").unwrap_or(DEFAULT_HUB).trim_end_matches('/');
    // The hub's syntax escapes the slashes of a branch's name.
    let revision = percent_decode_str(revision).decode_utf8_lossy();
    let revision = utf8_percent_encode(&revision, ESCAPED_IN_SEGMENT).to_string();
    let (repository, content) = match repository.strip_prefix("datasets/") {
        Some(name) if name.contains('/') => (name, Some(HUB_DATASET)),
        _ => (repository, remote.settings.get(HUB_CONTENT)),
    };
    let (api, downloads) = if content == Some(HUB_DATASET) {
        (format!("{hub}/api/datasets/{repository}"), format!("{hub}/datasets/{repository}"))
    } else {
        (format!("{hub}/api/models/{repository}"), format!("{hub}/{repository}"))
    };
    let resolved = match remote.resolved.clone() {
        Some(commit) => Some(commit),
        None => commit(&web, &format!("{api}/revision/{revision}")).await?,
    };
    let revision = resolved.clone().unwrap_or(revision);
    let tree = format!("{api}/tree/{revision}");

    let (folder, entries) = match list_files(&web, &tree, path, "recursive=true").await {
        // Only folders can be listed, so the path may be that of a file.
        Err(Error::Answer { status: StatusCode::NOT_FOUND, .. }) if !path.is_empty() => {
            let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
            let listed = list_files(&web, &tree, parent, "recursive=false").await;
            let mut entries = listed.map_err(explain_refusal)?;
            entries.retain(|entry| entry.path == path);
            (parent, entries)
        }
        listed => (path, listed.map_err(explain_refusal)?),
    };

    let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
    let file = |entry: Entry| {
        let escaped = utf8_percent_encode(&entry.path, ESCAPED_IN_PATH);
        Some(RemoteFile {
            address: format!("{downloads}/resolve/{revision}/{escaped}"),
            name: entry.path.strip_prefix(&prefix)?.to_owned(),
            size: entry.size,
            checksum: entry.checksum(),
            version: entry.oid,
        })
    };
    let mut files = entries.into_iter().filter_map(file).collect();
    if remote.is_for_transformers || content == Some(HUB_WEIGHTS) {
        keep_one_set_of_weights(&mut files);
    }
    Ok(Source { server: Server::Web(web), files, resolved })
}

/// Reads all pages of the listing of a folder.
async fn list_files(web: &Web, tree: &str, folder: &str, query: &str) -> Result<Vec<Entry>, Error> {
    let url = match folder {
        "" => tree.to_owned(),
        _ => format!("{tree}/{}", utf8_percent_encode(folder, ESCAPED_IN_PATH)),
    };
    let mut query = query.to_owned();
    let mut files = Vec::new();
    for _ in 0..MAX_PAGES {
        let response = web.get(&format!("{url}?{query}"), None).await?;
        let next = web::header(&response, LINK).and_then(|link| next_query(&link));
        let entries: Vec<Entry> = web::json(response).await?;
        files.extend(entries.into_iter().filter(|entry| entry.r#type == "file"));

        match next {
            _ if files.len() > MAX_FILES => break,
            // Only the query is taken, so that the token stays with the hub.
            Some(next) => query = next,
            None => return Ok(files),
        }
    }
    Err(Error::TooManyFiles)
}

/// The hub answers a misspelled name as it does a private one: with a complaint about the password.
fn explain_refusal(error: Error) -> Error {
    match error {
        Error::Answer {
            status: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND,
            ..
        } => Error::NoRepository(error.into()),
        other => other,
    }
}

/// Returns the query of the next page from a `Link` header.
fn next_query(link: &str) -> Option<String> {
    let next = link.split(',').find(|link| link.contains("rel=\"next\""))?;
    Some(next.split_once('?')?.1.split_once('>')?.0.to_owned())
}

fn keep_one_set_of_weights(files: &mut Vec<RemoteFile>) {
    let has = |start: &str, end: &str| {
        files.iter().any(|file| file.name.starts_with(start) && file.name.ends_with(end))
    };
    let has_safetensors = has("model", ".safetensors");
    if !has_safetensors && !has("pytorch_model", ".bin") {
        return;
    }

    // The modules of sentence-transformers keep their own weights in folders.
    let folder_of = |name: &str| name.rsplit_once('/').map_or("", |(folder, _)| folder).to_owned();
    let safetensors = files.iter().filter(|file| file.name.ends_with(".safetensors"));
    let with_safetensors: BTreeSet<String> =
        safetensors.map(|file| folder_of(&file.name)).collect();
    files.retain(|file| {
        let name = &file.name;
        let is_pickled = name.ends_with(".bin") && with_safetensors.contains(&folder_of(name));
        let is_replaced = has_safetensors && (is_pickled || name.starts_with("consolidated"));
        let is_for_others = OTHER_WEIGHTS.iter().any(|ending| name.ends_with(ending))
            || OTHER_FOLDERS.iter().any(|folder| name.starts_with(folder));
        !is_replaced && !is_for_others
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_are_left_out_only_where_their_folder_has_safetensors() {
        let kept = ["model.safetensors", "config.json", "2_Dense/pytorch_model.bin"];
        let dropped = ["pytorch_model.bin", "tf_model.h5", "openvino/model.xml", "onnx/model.onnx"];
        let file = |name: &&str| RemoteFile { name: (*name).to_owned(), ..RemoteFile::default() };
        let mut files = kept.iter().chain(&dropped).map(file).collect();
        keep_one_set_of_weights(&mut files);
        assert!(files.iter().map(|file| &file.name).eq(kept));
    }
}
