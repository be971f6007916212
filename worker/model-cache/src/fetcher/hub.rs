//! Repositories of Hugging Face's hub.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue, LINK};
use serde::Deserialize;

use super::download::RemoteFile;
use super::web::{self, Web};
use super::{Error, MAX_FILES};
use crate::settings::DEFAULT_HUB;
use crate::task::Remote;

const ESCAPED_IN_SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED_IN_SEGMENT.remove(b'/');
const MAX_PAGES: usize = 1000;

/// The endings of files that transformers does not read. They often triple a repository's size.
const OTHER_WEIGHTS: [&str; 9] =
    [".onnx", ".onnx_data", ".h5", ".msgpack", ".ot", ".gguf", ".tflite", ".mlmodel", ".pth"];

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

pub(super) async fn list(
    remote: &Remote,
    repository: &str,
    revision: &str,
) -> Result<(Web, Vec<RemoteFile>), Error> {
    let mut headers = HeaderMap::new();
    if let Some(token) = remote.settings.get("HF_TOKEN") {
        let value = HeaderValue::try_from(format!("Bearer {token}"))
            .map_err(|_| Error::Credentials { entry: "HF_TOKEN", problem: "is not a token" })?;
        headers.insert(AUTHORIZATION, value);
    }

    let web = Web::new(headers)?;
    let hub = remote.settings.get("HF_ENDPOINT").unwrap_or(DEFAULT_HUB).trim_end_matches('/');
    let revision = utf8_percent_encode(revision, ESCAPED_IN_SEGMENT).to_string();
    let mut url = format!("{hub}/api/models/{repository}/tree/{revision}?recursive=true");

    let mut files = Vec::new();
    for _ in 0..MAX_PAGES {
        let response = web.get(&url, 0).await?;
        let next = web::header(&response, LINK).and_then(|link| next_query(&link));
        let entries: Vec<Entry> = web::json(response).await?;
        for entry in entries.into_iter().filter(|entry| entry.r#type == "file") {
            let path = utf8_percent_encode(&entry.path, ESCAPED_IN_PATH).to_string();
            files.push(RemoteFile {
                address: format!("{hub}/{repository}/resolve/{revision}/{path}"),
                size: entry.size,
                version: entry.oid,
                digest: entry.lfs.and_then(|large| format!("sha256:{}", large.oid).parse().ok()),
                name: entry.path,
            });
        }

        match next {
            _ if files.len() > MAX_FILES => break,
            // Only the query is taken, so that the token stays with the hub.
            Some(query) => url = format!("{hub}/api/models/{repository}/tree/{revision}?{query}"),
            None => {
                if remote.is_for_transformers {
                    keep_one_set_of_weights(&mut files);
                }
                return Ok((web, files));
            }
        }
    }

    Err(Error::TooManyFiles)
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
    files.retain(|file| {
        let name = &file.name;
        let is_replaced =
            has_safetensors && (name.ends_with(".bin") || name.starts_with("consolidated"));
        !is_replaced && !OTHER_WEIGHTS.iter().any(|ending| name.ends_with(ending))
    });
}
