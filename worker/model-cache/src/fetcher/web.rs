//! Files on web servers.

use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str};
use reqwest::header::{
    CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue, LAST_MODIFIED, LOCATION, RANGE,
    RETRY_AFTER,
};
use reqwest::{Client, Response, StatusCode, Url, redirect};
use serde::de::DeserializeOwned;

use super::Error;
use super::archive::is_archive;
use super::download::{Chunks, RemoteFile, Transfer};
use crate::settings::Settings;

/// How long a server may be silent. A download as a whole has no time limit.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_REDIRECTS: usize = 10;
/// How often a request waits for the end of a rate limit, and for how long at most.
const MAX_RATE_LIMIT_WAITS: usize = 5;
const MAX_RATE_LIMIT_WAIT: Duration = Duration::from_secs(600);
/// How much is requested at a time of a file that is too large for one response.
const RANGE_BYTES: u64 = 64 << 20;
const MAX_JSON_BYTES: usize = 32 << 20;
const MAX_QUOTED_CHARS: usize = 300;
pub(super) const ESCAPED_IN_SEGMENT: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
pub(super) const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED_IN_SEGMENT.remove(b'/');
const ARCHIVE_TYPES: [&str; 6] = ["zip", "x-zip-compressed", "x-tar", "x-gtar", "gzip", "x-gzip"];

pub(super) struct Web {
    pub(super) client: Client,
    /// They are sent only to the server that is asked first, not to those that it redirects to.
    credentials: HeaderMap,
}

impl Web {
    pub(super) fn new(credentials: HeaderMap) -> Result<Self, Error> {
        let builder = Client::builder()
            .user_agent(concat!("muster/", env!("CARGO_PKG_VERSION")))
            .redirect(redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(IDLE_TIMEOUT);
        Ok(Self { client: builder.build().map_err(connection)?, credentials })
    }

    /// Uses the Secret's `headers`, a JSON object or one `Name: value` on each line, if its
    /// `https-host` is this host.
    pub(super) fn for_host(host: &str, settings: &Settings) -> Result<Self, Error> {
        let named = settings.get("https-host");
        let applies = named.is_none() || [Some(host), host.split(':').next()].contains(&named);
        let text = if applies { settings.get("headers").unwrap_or_default() } else { "" };
        let invalid = || Error::Credentials {
            entry: "headers",
            problem: "must be a JSON object of headers, or have `Name: value` on each line",
        };
        let object = serde_json::from_str::<std::collections::BTreeMap<String, String>>(text);
        let pairs: Option<Vec<(&str, &str)>> = match &object {
            Ok(object) => Some(object.iter().map(|(name, value)| (&**name, &**value)).collect()),
            Err(_) => text.lines().map(|line| line.split_once(':')).collect(),
        };
        let mut headers = HeaderMap::new();
        for (name, value) in pairs.ok_or_else(invalid)? {
            let name = HeaderName::try_from(name.trim()).map_err(|_| invalid())?;
            let value = HeaderValue::from_bytes(value.trim().as_bytes());
            headers.insert(name, value.map_err(|_| invalid())?);
        }
        Self::new(headers)
    }

    /// Requests a URL, or a range of its bytes. If the server limits the rate of requests, this
    /// waits as long as it says.
    pub(super) async fn get(&self, url: &str, range: Option<&str>) -> Result<Response, Error> {
        let mut response = self.follow_redirects(url, range).await?;
        for _ in 0..MAX_RATE_LIMIT_WAITS {
            match rate_limit_wait(response.headers()) {
                Some(wait) if response.status() == StatusCode::TOO_MANY_REQUESTS => {
                    tokio::time::sleep(wait).await;
                }
                _ => break,
            }
            response = self.follow_redirects(url, range).await?;
        }
        successful(response).await
    }

    async fn follow_redirects(&self, url: &str, range: Option<&str>) -> Result<Response, Error> {
        let mut url = Url::parse(url).map_err(|error| Error::Connection(error.to_string()))?;
        let origin = url.origin();
        for _ in 0..MAX_REDIRECTS {
            let mut request = self.client.get(url.clone());
            if url.origin() == origin {
                request = request.headers(self.credentials.clone());
            }
            if let Some(range) = range {
                request = request.header(RANGE, format!("bytes={range}"));
            }
            let response = request.send().await.map_err(connection)?;
            if !response.status().is_redirection() {
                return Ok(response);
            }

            match header(&response, LOCATION).and_then(|next| url.join(&next).ok()) {
                Some(next) if url.scheme() == "https" && next.scheme() != "https" => {
                    return Err(Error::Malformed("it redirects from HTTPS to HTTP".into()));
                }
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(Error::Malformed("it redirects in a circle".into()))
    }

    /// Learns about a file from the head of a GET, because signed URLs do not allow HEAD.
    pub(super) async fn describe(&self, url: &str) -> Result<RemoteFile, Error> {
        let response = self.get(url, None).await?;
        let path = url.split(['?', '#']).next().unwrap_or(url).trim_end_matches('/');
        let name = percent_decode_str(path.rsplit('/').next().unwrap_or(path)).decode_utf8_lossy();
        let mut name = name.rsplit('/').next().unwrap_or_default().to_owned();
        let kind = header(&response, CONTENT_TYPE).unwrap_or_default();
        let is_packed =
            kind.strip_prefix("application/").is_some_and(|kind| ARCHIVE_TYPES.contains(&kind));
        if is_packed && !name.contains('.') {
            // Archives are unpacked by their content, so any of their endings does.
            name.push_str(".tar");
        }
        if kind.starts_with("text/html") && (is_archive(Path::new(&name)) || !name.contains('.')) {
            return Err(Error::Malformed(
                "it is a web page; use the address of the raw file".into(),
            ));
        }
        Ok(RemoteFile {
            name,
            address: url.to_owned(),
            size: response.content_length(),
            version: validator(&response),
            checksum: None,
        })
    }

    /// Requests the rest of a file, or its next range. Hugging Face's hub answers 400 to the former
    /// above a size that has changed over time.
    async fn get_from(
        &self,
        file: &RemoteFile,
        offset: u64,
        transfer: &mut Transfer,
    ) -> Result<Response, Error> {
        let size = file.size.unwrap_or(0);
        if !transfer.needs_ranges {
            let rest = (offset > 0).then(|| format!("{offset}-"));
            match self.get(&file.address, rest.as_deref()).await {
                Err(Error::Answer { status, .. }) if status == 400 && size > RANGE_BYTES => {
                    transfer.needs_ranges = true;
                }
                response => return response,
            }
        }
        let last = size.min(offset + RANGE_BYTES) - 1;
        self.get(&file.address, Some(&format!("{offset}-{last}"))).await
    }

    pub(super) async fn read(
        &self,
        file: &RemoteFile,
        offset: u64,
        transfer: &mut Transfer,
    ) -> Result<Chunks, Error> {
        let response = self.get_from(file, offset, transfer).await?;
        let found = validator(&response);
        if offset == 0 {
            transfer.validator = found;
        } else if file.checksum.is_none() {
            // Nothing else would show that the parts belong to two versions.
            let expected = transfer.validator.as_ref().or(file.version.as_ref());
            if found.as_deref().map(unquoted) != expected.map(|text| unquoted(text)) {
                return Err(Error::Changed(file.name.clone()));
            }
        }

        // A server that ignores the range starts again.
        let skip = if response.status() == StatusCode::PARTIAL_CONTENT { 0 } else { offset };
        let chunks = stream::try_unfold((response, skip), |(mut response, skip)| async move {
            let Some(chunk) = response.chunk().await.map_err(connection)? else { return Ok(None) };
            let skipped = skip.min(chunk.len() as u64);
            Ok::<_, Error>(Some((chunk.slice(skipped as usize..), (response, skip - skipped))))
        });
        Ok(chunks.boxed_local())
    }
}

pub(super) fn header(response: &Response, name: HeaderName) -> Option<String> {
    Some(response.headers().get(name)?.to_str().ok()?.to_owned())
}

fn validator(response: &Response) -> Option<String> {
    header(response, ETAG).or_else(|| header(response, LAST_MODIFIED))
}

/// A hub's listing has the bare id that a response quotes as its ETag.
fn unquoted(tag: &str) -> &str {
    tag.trim_start_matches("W/").trim_matches('"')
}

/// Reads the end of a rate limit from `RateLimit: "POLICY";r=0;t=SECONDS`, or from `Retry-After`.
fn rate_limit_wait(headers: &HeaderMap) -> Option<Duration> {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    let reset = text("ratelimit")
        .and_then(|text| text.split([';', ',']).find_map(|part| part.trim().strip_prefix("t=")));
    let seconds: u64 = reset.or(text(RETRY_AFTER.as_str()))?.trim().parse().ok()?;
    // The server has rounded down.
    Some(Duration::from_secs(seconds.saturating_add(1)).min(MAX_RATE_LIMIT_WAIT))
}

/// Turns a refusal into an error that quotes the beginning of its text.
pub(super) async fn successful(mut response: Response) -> Result<Response, Error> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let start = response.chunk().await.ok().flatten().unwrap_or_default();
    let text = String::from_utf8_lossy(&start);
    let is_page = header(&response, CONTENT_TYPE).is_some_and(|kind| kind.starts_with("text/html"));
    let quoted: String = text.trim().chars().take(MAX_QUOTED_CHARS).collect();
    let body = if is_page || quoted.is_empty() { String::new() } else { format!(": {quoted}") };
    Err(Error::Answer { status, body })
}

pub(super) async fn json<T: DeserializeOwned>(mut response: Response) -> Result<T, Error> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(connection)? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_JSON_BYTES {
            return Err(Error::Malformed("it is too long".into()));
        }
    }
    serde_json::from_slice(&body).map_err(|error| Error::Malformed(error.to_string()))
}

/// Keeps the innermost cause, because the outer errors repeat the URL with its signature.
pub(super) fn connection(error: reqwest::Error) -> Error {
    if error.is_timeout() {
        return Error::Connection("the server does not answer".into());
    }
    Error::Connection(muster_service::root_cause(&error.without_url()))
}
