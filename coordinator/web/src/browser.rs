//! Decides which browser requests are served on loopback, by the coordinator and by `muster web`.
//!
//! A login link contains a single-use code. The page exchanges it for a session, which it sends as
//! a bearer token, because a cookie would also be sent to every other port on this machine. Codes
//! and sessions are signed, so a session survives a restart. Both are accepted only on sockets of
//! this process's user, so other users cannot use a link that they see in the process list.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, header};
use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::{UntrustedOrigin, check_host, name_suffix, own_socket};
use muster_driver::Clock;
use muster_model::{Millis, Timestamp};
use muster_trust::{PAGE_KEY_FILE, Seed, read_private, write_private};
use parking_lot::Mutex;
use ring::hmac;

/// The purpose and lifetime of a signed token.
#[derive(Clone, Copy)]
struct Purpose {
    name: &'static str,
    lifetime: Millis,
}

const LOGIN_CODE: Purpose = Purpose { name: "code", lifetime: Millis(10 * 60 * 1000) };
const SESSION: Purpose = Purpose { name: "session", lifetime: Millis(24 * 60 * 60 * 1000) };

/// The API calls that the page makes. A session is valid for these only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Stream,
    Log,
    Points,
    Artifact,
    Outputs,
    Diff,
    Download,
    Files,
    File,
    Manifest,
    Submit,
    Start,
    Times,
    Draft,
    Components,
    Editor,
    Notebook,
    Open,
    Action,
}

impl Call {
    pub(crate) fn from_route(method: &Method, path: &str) -> Result<Self, ApiStatus> {
        match (method.as_str(), path) {
            ("GET", "/web/stream") => Ok(Self::Stream),
            ("GET", "/web/log") => Ok(Self::Log),
            ("GET", "/web/points") => Ok(Self::Points),
            ("GET", "/web/artifact") => Ok(Self::Artifact),
            ("GET", "/web/outputs") => Ok(Self::Outputs),
            ("GET", "/web/diff") => Ok(Self::Diff),
            ("GET", "/web/download") => Ok(Self::Download),
            ("GET", "/web/files") => Ok(Self::Files),
            ("GET", "/web/file") => Ok(Self::File),
            ("GET", "/web/manifest") => Ok(Self::Manifest),
            ("POST", "/web/submit") => Ok(Self::Submit),
            ("POST", "/web/start") => Ok(Self::Start),
            ("GET", "/web/times") => Ok(Self::Times),
            ("GET", "/web/draft") => Ok(Self::Draft),
            ("GET", "/web/components") => Ok(Self::Components),
            ("POST", "/web/editor") => Ok(Self::Editor),
            ("POST", "/web/notebook") => Ok(Self::Notebook),
            ("POST", "/web/open") => Ok(Self::Open),
            ("POST", "/web/action") => Ok(Self::Action),
            _ => Err(forbidden("is not one that the web page makes")),
        }
    }
}

/// The kind of response that an admitted request gets.
pub(crate) enum Admitted {
    /// A static file, which needs no authentication.
    File,
    /// A newly created session.
    Session(String),
    /// The result of a [`Call`].
    Call,
}

/// Authenticates the browser of this process's user on one loopback listener.
#[derive(Debug)]
pub struct BrowserGuard {
    key: hmac::Key,
    address: SocketAddr,
    /// Codes issued before this time are rejected, because `used` does not survive a restart.
    started: Timestamp,
    used: Mutex<BTreeSet<String>>,
}

impl BrowserGuard {
    /// Creates the guard for the listener at `address`. The key is read from `folder`, or
    /// created there.
    ///
    /// # Errors
    /// When the key cannot be written.
    pub fn open(folder: &Path, address: SocketAddr) -> io::Result<Self> {
        let path = folder.join(PAGE_KEY_FILE);
        let new = BASE64.encode(Seed::random().expose());
        // A key that is damaged or readable by others is replaced, which only invalidates existing
        // sessions.
        if let Some(key) = read_private(&path).ok().filter(|key| key.len() == new.len()) {
            return Ok(Self::new(&key, address));
        }
        write_private(&path, &new).map_err(io::Error::other)?;
        Ok(Self::new(&new, address))
    }

    fn new(key: &str, address: SocketAddr) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
        Self { key, address, started: Clock.now(), used: Mutex::default() }
    }

    /// Returns a single-use login link that redirects to the route `page`.
    pub fn link(&self, page: &str) -> String {
        format!("http://{}/#/login/{}{page}", self.address, self.sign(LOGIN_CODE, Clock.now()))
    }

    /// Authenticates a request from the socket at `from`.
    pub(crate) async fn admit(
        &self,
        from: SocketAddr,
        request: &Parts,
    ) -> Result<Admitted, ApiStatus> {
        let path = request.uri.path();
        let is_get = request.method == Method::GET;
        check_site(&request.headers, is_get && path == "/").map_err(forbidden)?;
        if is_get && (path == "/" || path.starts_with("/assets/")) {
            return Ok(Admitted::File);
        }
        let bearer = bearer_of(&request.headers);
        let now = Clock.now();
        if request.method == Method::POST && path == "/web/login" {
            // Check the user first, so that another user cannot consume a code.
            self.check_user(from).await?;
            let session = self.redeem(bearer, now).map(Admitted::Session);
            return session
                .ok_or_else(|| unauthorized("This link was used already, or is too old"));
        }
        Call::from_route(&request.method, path)?;
        self.verify(SESSION, bearer, now).ok_or_else(|| unauthorized("Your session has ended"))?;
        self.check_user(from).await?;
        Ok(Admitted::Call)
    }

    /// Checks only the user, not the program, because browsers run in sandboxes that look
    /// like containers.
    async fn check_user(&self, from: SocketAddr) -> Result<(), ApiStatus> {
        let server_address = self.address;
        let socket = tokio::task::spawn_blocking(move || own_socket(from, server_address)).await;
        socket
            .unwrap_or_else(|error| Err(io::Error::other(error).into()))
            .map(drop)
            .map_err(forbidden)
    }

    /// Exchanges a valid, unused login code for a session.
    fn redeem(&self, code: &str, now: Timestamp) -> Option<String> {
        self.verify(LOGIN_CODE, code, now).filter(|issued| *issued >= self.started)?;
        let mut used = self.used.lock();
        used.retain(|old| self.verify(LOGIN_CODE, old, now).is_some());
        used.insert(code.to_owned()).then(|| self.sign(SESSION, now))
    }

    fn sign(&self, purpose: Purpose, now: Timestamp) -> String {
        let claim = format!("{:x}.{}", now.0, name_suffix());
        let signature = hmac::sign(&self.key, self.message(purpose, &claim).as_bytes());
        format!("{claim}.{}", BASE64.encode(signature))
    }

    /// Returns when a token was issued, if its signature is valid and it has not expired.
    fn verify(&self, purpose: Purpose, text: &str, now: Timestamp) -> Option<Timestamp> {
        let (claim, signature) = text.rsplit_once('.')?;
        let signature = BASE64.decode(signature).ok()?;
        hmac::verify(&self.key, self.message(purpose, claim).as_bytes(), &signature).ok()?;
        let issued = Timestamp(u64::from_str_radix(claim.split_once('.')?.0, 16).ok()?);
        (now.since(issued) < purpose.lifetime).then_some(issued)
    }

    fn message(&self, purpose: Purpose, claim: &str) -> String {
        format!("{} {} {claim}", purpose.name, self.address)
    }
}

/// Returns the bearer token of a request, or an empty text.
pub(crate) fn bearer_of(headers: &HeaderMap) -> &str {
    let value = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    value.and_then(|value| value.strip_prefix("Bearer ")).unwrap_or_default()
}

fn check_site(headers: &HeaderMap, is_start_page: bool) -> Result<(), UntrustedOrigin> {
    let own_origin = format!("http://{}", check_host(headers)?);
    check_origin(headers, &[&own_origin], is_start_page)
}

/// Rejects cross-site requests. Links to the start page are allowed from anywhere, such as
/// a notebook.
pub(crate) fn check_origin(
    headers: &HeaderMap,
    own_origins: &[&str],
    is_start_page: bool,
) -> Result<(), UntrustedOrigin> {
    let is_own = |origin: &HeaderValue| own_origins.iter().any(|own| origin == own);
    let is_link = is_start_page && headers.get("sec-fetch-dest").is_some_and(|to| to == "document");
    let is_same_origin = headers.get(header::ORIGIN).is_none_or(is_own)
        && headers.get("sec-fetch-site").is_none_or(|site| site == "same-origin" || site == "none");
    if is_same_origin || is_link { Ok(()) } else { Err(UntrustedOrigin::OtherPage) }
}

fn forbidden(reason: impl Display) -> ApiStatus {
    let message = format!(
        "This request {reason}. Run `muster web` as the user of your browser, and open its link."
    );
    ApiStatus::new(StatusReason::Forbidden, message)
}

fn unauthorized(problem: &str) -> ApiStatus {
    ApiStatus::new(
        StatusReason::Unauthorized,
        format!("{problem}. Run `muster web` for a new link."),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard(key: &str, port: u16) -> BrowserGuard {
        BrowserGuard {
            started: Timestamp(0),
            ..BrowserGuard::new(key, ([127, 0, 0, 1], port).into())
        }
    }

    #[test]
    fn a_code_works_once_in_time_and_not_after_a_restart() {
        let issuer = guard("a", 1);
        let now = Timestamp(5);
        let code = issuer.sign(LOGIN_CODE, now);
        assert_eq!(issuer.verify(SESSION, &code, now), None);
        assert_eq!(issuer.redeem(&code, now.plus(LOGIN_CODE.lifetime)), None);
        assert!(issuer.redeem(&code, now).is_some());
        assert_eq!(issuer.redeem(&code, now), None);
        let restarted = BrowserGuard { started: Timestamp(6), ..guard("a", 1) };
        assert_eq!(restarted.redeem(&code, Timestamp(7)), None);
    }

    #[test]
    fn a_session_counts_for_a_day_with_its_key_and_port() {
        let now = Timestamp(5);
        let session = guard("a", 1).sign(SESSION, now);
        assert_eq!(
            guard("a", 1).verify(SESSION, &session, now.plus(LOGIN_CODE.lifetime)),
            Some(now)
        );
        assert_eq!(guard("a", 1).verify(SESSION, &session, now.plus(SESSION.lifetime)), None);
        assert_eq!(guard("a", 1).verify(SESSION, &format!("f{session}"), now), None);
        assert_eq!(guard("b", 1).verify(SESSION, &session, now), None);
        assert_eq!(guard("a", 2).verify(SESSION, &session, now), None);
        assert_eq!(guard("a", 1).redeem(&session, now), None, "it cannot renew itself");
    }
}
