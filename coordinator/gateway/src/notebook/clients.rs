//! Admits programs, such as editors, that present a token as Jupyter's clients do.
//!
//! Those clients take their token from a URL, and URLs end up in settings and logs. The token of
//! `muster notebook url` is therefore no credential by itself: like a browser's cookie, it counts
//! only for one notebook, and only on a connection that is known to be its user's.

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, header};
use muster_driver::Clock;
use muster_model::Timestamp;
use uuid::Uuid;

use super::links::{Notebook, NotebookLinks, SESSION_LIFETIME, open_command};
use super::{Credentials, Entrance, browser_of, cookies, is_credential, text, value_of};
use crate::address::Address;
use crate::call::Call;
use crate::gateway::Gateway;
use crate::refusal::Refusal;
use crate::request::bearer_of;

/// Tells these tokens from those of the cluster, and from those of an image's own server.
const TOKEN_PREFIX: &str = "muster-notebook-";
const TOKEN_PARAMETER: &str = "token=";
const XSRF_COOKIE: &str = "_xsrf";
const XSRF_HEADER: &str = "x-xsrftoken";

impl NotebookLinks {
    pub(super) fn create_token(&self, notebook: &Notebook, user: &str, now: Timestamp) -> String {
        format!("{TOKEN_PREFIX}{}", self.sign(SESSION_LIFETIME, notebook, &holder(user), now))
    }

    fn is_token(&self, token: &str, notebook: &Notebook, user: &str, now: Timestamp) -> bool {
        let signed = token.strip_prefix(TOKEN_PREFIX);
        signed.is_some_and(|signed| self.is_session(signed, notebook, &holder(user), now))
    }
}

/// Returns whom a token is signed for, which keeps it from passing as a cookie.
fn holder(user: &str) -> String {
    format!("client of {user}")
}

/// Identifies a program by its token or certificate, and adapts its call to the notebook's server.
/// Returns `None` for any other request.
pub(super) async fn admit(
    gateway: &Gateway,
    entrance: Entrance<'_>,
    address: Address<'_>,
    call: &mut Call,
) -> Result<Option<Credentials>, Refusal> {
    let in_header = header_token(&call.headers).map(str::to_owned);
    let in_query = query_token(&call.target).map(str::to_owned);
    let mut presented = in_header.iter().chain(&in_query);

    let credentials = if let Some(token) = presented.find(|token| token.starts_with(TOKEN_PREFIX)) {
        check_token(gateway, entrance, address, token, &call.headers).await?
    } else if let Some(credentials) = cluster_credentials(entrance, &call.headers) {
        credentials
    } else if in_query.is_some() && !is_browser(&call.headers) {
        let Address { namespace, name } = address;
        return Err(Refusal::Unauthenticated(format!(
            "this token is not accepted in a URL; `muster notebook url {name} -n {namespace}` \
             prints a URL with one that is"
        )));
    } else {
        return Ok(None);
    };

    // Any other token in the query is meant for the notebook's own server.
    if in_query.is_some_and(|token| token.starts_with(TOKEN_PREFIX) || Some(token) == in_header) {
        call.target = without_token(&call.target)?;
    }
    add_xsrf_token(&mut call.headers);
    Ok(Some(credentials))
}

async fn check_token(
    gateway: &Gateway,
    entrance: Entrance<'_>,
    address: Address<'_>,
    token: &str,
    headers: &HeaderMap,
) -> Result<Credentials, Refusal> {
    // The URL has the same host for all notebooks, so no page may be loaded from it.
    if !matches!(text(headers, "sec-fetch-dest"), "" | "empty" | "websocket") {
        let command = open_command(address);
        return Err(Refusal::Denied(format!(
            "this URL is for editors and other programs; run `{command}` for a browser"
        )));
    }

    let Address { namespace, name } = address;
    let refusal = || {
        Refusal::Unauthenticated(format!(
            "the token has expired, or is for another notebook, user or machine; run `muster \
             notebook url {name} -n {namespace}` for a new one"
        ))
    };
    // A load balancer on the coordinator's machine would make every client look like its owner.
    if matches!(entrance, Entrance::Listener { peer, .. } if peer.is_tls) {
        return Err(refusal());
    }

    let credentials = browser_of(entrance).await.ok_or_else(refusal)?;
    let user = credentials.caller(gateway)?.to_string();
    let notebook = Notebook::find(&gateway.state(), address).ok_or_else(refusal)?;
    if gateway.links.is_token(token, &notebook, &user, Clock.now()) {
        Ok(credentials)
    } else {
        Err(refusal())
    }
}

/// Returns the certificate or the token of the cluster with which a request has reached a listener.
fn cluster_credentials(entrance: Entrance<'_>, headers: &HeaderMap) -> Option<Credentials> {
    let Entrance::Listener { peer, .. } = entrance else { return None };
    // A browser sends the token of an image's own server in Jupyter's form.
    let bearer = if is_browser(headers) { bearer_of(headers) } else { header_token(headers) };

    let is_presented = bearer.is_some() || peer.subject.is_some();
    let bearer = bearer.map(String::from);
    is_presented.then(|| Credentials::Presented { peer: Some(peer.clone()), bearer })
}

fn is_browser(headers: &HeaderMap) -> bool {
    headers.contains_key("sec-fetch-dest") || cookies(headers).any(is_credential)
}

fn header_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = text(headers, "authorization").split_once(' ')?;
    let is_known = scheme.eq_ignore_ascii_case("token") || scheme.eq_ignore_ascii_case("bearer");
    is_known.then_some(token.trim())
}

fn query_token(target: &PathAndQuery) -> Option<&str> {
    target.query()?.split('&').find_map(|pair| pair.strip_prefix(TOKEN_PARAMETER))
}

/// Keeps a token out of the server's log, which viewers can read.
fn without_token(target: &PathAndQuery) -> Result<PathAndQuery, Refusal> {
    let pairs = target.query().unwrap_or_default().split('&');
    let others: Vec<&str> = pairs.filter(|pair| !pair.starts_with(TOKEN_PARAMETER)).collect();
    let separator = if others.is_empty() { "" } else { "?" };
    PathAndQuery::try_from(format!("{}{separator}{}", target.path(), others.join("&")))
        .map_err(|error| Refusal::Malformed(format!("the path is invalid: {error}")))
}

/// Jupyter exempts requests with a token from its check against forgery, but the server does not
/// see the token. So the request gets the matching cookie and header that pass the check.
fn add_xsrf_token(headers: &mut HeaderMap) {
    let sent = cookies(headers).find_map(|cookie| value_of(cookie, XSRF_COOKIE));
    let is_new = sent.is_none();
    let token = sent.map_or_else(|| Uuid::new_v4().simple().to_string(), str::to_owned);

    if is_new && let Ok(cookie) = HeaderValue::try_from(format!("{XSRF_COOKIE}={token}")) {
        headers.append(header::COOKIE, cookie);
    }
    if let Ok(token) = HeaderValue::try_from(token) {
        headers.insert(XSRF_HEADER, token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notebook::links::tests::{links_in, notebook};

    #[test]
    fn a_token_is_valid_for_one_user_and_notebook_for_a_week_and_is_no_cookie() {
        let folder = tempfile::tempdir().unwrap();
        let links = links_in(folder.path());
        let lab = notebook("1");
        let now = Timestamp(5);
        let token = links.create_token(&lab, "ada", now);

        assert!(links.is_token(&token, &lab, "ada", now));
        assert!(!links.is_token(&token, &lab, "bob", now));
        assert!(!links.is_token(&token, &notebook("2"), "ada", now));
        assert!(!links.is_token(&token, &lab, "ada", now.plus(SESSION_LIFETIME)));
        assert!(!links.is_session(&token[TOKEN_PREFIX.len()..], &lab, "ada", now));
    }

    #[test]
    fn only_the_token_is_removed_from_a_query() {
        for (target, expected) in
            [("/a?token=1", "/a"), ("/a?x=%26&token=1&my_token=2", "/a?x=%26&my_token=2")]
        {
            let target = PathAndQuery::from_static(target);
            assert_eq!(query_token(&target), Some("1"));
            assert_eq!(without_token(&target).unwrap(), expected);
        }
    }

    #[test]
    fn the_xsrf_header_matches_the_cookie_whether_or_not_the_client_has_one() {
        for cookie in ["a=b", "a=b; _xsrf=2|ab|cd|1"] {
            let mut headers = HeaderMap::new();
            headers.insert(header::COOKIE, HeaderValue::from_static(cookie));
            add_xsrf_token(&mut headers);

            let values: Vec<&str> =
                cookies(&headers).filter_map(|cookie| value_of(cookie, XSRF_COOKIE)).collect();
            assert_eq!(values, [text(&headers, XSRF_HEADER)]);
        }
    }
}
