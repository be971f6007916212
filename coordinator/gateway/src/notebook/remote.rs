//! Admits a browser on another machine, whose user has signed in to the web page.
//!
//! The page turns its session into a link with a code, and the notebook's host turns the code into
//! a cookie. Both name the session, so they end with it. A browser without a valid cookie is sent
//! to the page, which signs its user in if necessary and then follows a new link.

use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Response, header};
use muster_apiserver::Caller;
use muster_driver::Clock;
use muster_model::routes::notebook::path;
use muster_model::{Millis, TokenId};
use muster_state::State;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tonic::Status;

use super::links::{
    CODE_PARAMETER, Notebook, NotebookLinks, SESSION_LIFETIME, audit_object, authorize,
    open_command, status_of,
};
use super::{Admission, Credentials, cookies, host_of, redirect, split_path, wants_page};
use crate::address::Address;
use crate::body::Body;
use crate::call::Call;
use crate::gateway::Gateway;
use crate::refusal::Refusal;

/// Browsers accept a cookie with this prefix only from its own host, so one notebook cannot set it
/// for another through their common domain.
pub(super) const COOKIE: &str = "__Host-muster-notebook";
/// The page follows a link at once.
const CODE_LIFETIME: Millis = Millis(60 * 1000);

impl NotebookLinks {
    /// Returns a URL that signs the browser of `session` in to a notebook, once, and then leads to
    /// `target`, a path of that notebook with an optional query.
    ///
    /// # Errors
    /// When `target` is not within a notebook, the caller may not open it, or there is no domain
    /// for notebooks.
    pub fn create_for_session(
        &self,
        state: &State,
        caller: &Caller,
        session: &TokenId,
        target: &str,
    ) -> Result<String, Status> {
        let target = notebook_target(target).ok_or_else(|| {
            Status::invalid_argument(
                "This link does not lead to a notebook of this cluster, so it was not followed.",
            )
        })?;
        let (address, _) = split_path(target.path()).map_err(|refusal| status_of(&refusal))?;
        audit_object(address);
        let notebook = authorize(state, caller, address).map_err(|refusal| status_of(&refusal))?;
        let Some(domain) = &self.site.domain else {
            let command = open_command(address);
            return Err(Status::failed_precondition(format!(
                "This cluster has no domain for notebooks, which a browser needs to keep them \
                 apart. Run `{command}` on your machine, or ask \
                 an admin to start the members with `--notebook-domain`."
            )));
        };

        let code = self.sign(CODE_LIFETIME, &notebook, &holder(session), Clock.now());
        let code = with_session(session, &code);
        let query = target.query().map(|query| format!("&{query}")).unwrap_or_default();
        let label = notebook.label();
        Ok(format!("https://{label}.{domain}{}?{CODE_PARAMETER}{code}{query}", target.path()))
    }
}

/// Parses a path and query that stay within one notebook.
fn notebook_target(text: &str) -> Option<PathAndQuery> {
    let target = PathAndQuery::try_from(text).ok()?;
    split_path(target.path()).is_ok().then_some(target)
}

/// Returns whom a code or a cookie is signed for. No user is displayed like this.
fn holder(session: &TokenId) -> String {
    format!("session {session}")
}

fn with_session(session: &TokenId, signed: &str) -> String {
    format!("{}.{signed}", hex::encode(session.0.as_bytes()))
}

/// Reverses [`with_session`].
fn split_session(text: &str) -> Option<(TokenId, &str)> {
    let (session, signed) = text.split_once('.')?;
    Some((TokenId(String::from_utf8(hex::decode(session).ok()?).ok()?), signed))
}

/// Identifies a browser by its code or cookie, or sends it to the page.
pub(super) fn admit(
    gateway: &Gateway,
    address: Address<'_>,
    call: &Call,
) -> Result<Admission, Refusal> {
    let links = &gateway.links;
    let (code, target) = split_code(&call.target);
    let notebook = Notebook::find(&gateway.state(), address).filter(|notebook| {
        let own_host = links.site.domain.as_ref().map(|domain| domain.host(&notebook.label()));
        own_host.as_deref() == Some(host_of(&call.headers))
    });

    let mut cause = "you are not signed in to this notebook".to_owned();
    if let Some(notebook) = notebook {
        if let Some(cookie) = code.and_then(|code| redeem(links, code, &notebook)) {
            return Ok(Admission::Answered(signed_in(&target, &cookie)));
        }
        if let Some(session) = session_of(links, call, &notebook) {
            let credentials = Credentials::Session(session);
            match credentials.caller(gateway) {
                Ok(_) if code.is_some() => return Ok(Admission::Answered(redirect(&target))),
                Ok(_) => return Ok(Admission::Admitted(credentials)),
                Err(refusal) => cause = refusal.to_string(),
            }
        }
    }

    // The answer is the same for a notebook that does not exist, so it reveals no names.
    let page = &links.site.page_url;
    if call.method == Method::GET && wants_page(&call.headers) {
        let target = utf8_percent_encode(&target, NON_ALPHANUMERIC);
        return Ok(Admission::Answered(redirect(&format!("{page}/#/open?target={target}"))));
    }
    let prefix = path(address.namespace, address.name);
    Err(Refusal::Unauthenticated(format!(
        "{cause}; load {prefix}/ in a browser to sign in at {page}, or send a token"
    )))
}

/// Returns the code in a target, and the target without it.
fn split_code(target: &PathAndQuery) -> (Option<&str>, String) {
    let Some(query) = target.query().and_then(|query| query.strip_prefix(CODE_PARAMETER)) else {
        return (None, target.to_string());
    };
    match query.split_once('&') {
        Some((code, rest)) => (Some(code), format!("{}?{rest}", target.path())),
        None => (Some(query), target.path().to_owned()),
    }
}

/// Exchanges a code for the value of a cookie.
fn redeem(links: &NotebookLinks, code: &str, notebook: &Notebook) -> Option<String> {
    let (session, code) = split_session(code)?;
    let cookie = links.redeem(code, CODE_LIFETIME, notebook, &holder(&session), Clock.now())?;
    Some(with_session(&session, &cookie))
}

/// Returns the session that a request's cookie names, if it was signed for this notebook.
fn session_of(links: &NotebookLinks, call: &Call, notebook: &Notebook) -> Option<TokenId> {
    let values = cookies(&call.headers).filter_map(|cookie| super::value_of(cookie, COOKIE));
    for (session, signed) in values.filter_map(split_session) {
        if links.is_session(signed, notebook, &holder(&session), Clock.now()) {
            return Some(session);
        }
    }
    None
}

fn signed_in(target: &str, value: &str) -> Response<Body> {
    let max_age = SESSION_LIFETIME.0 / 1000;
    let cookie =
        format!("{COOKIE}={value}; Path=/; Max-Age={max_age}; Secure; HttpOnly; SameSite=Lax");

    let mut response = redirect(target);
    if let Ok(cookie) = HeaderValue::try_from(cookie) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notebook::links::tests::{links_in, notebook};

    #[test]
    fn a_link_leads_only_into_a_notebook() {
        assert!(notebook_target("/notebook/team/lab/lab/tree/a%20b.ipynb?next=//x").is_some());
        for target in [
            "https://other.example/notebook/team/lab/",
            "//other.example/notebook/team/lab/",
            "@other.example/notebook/team/lab/",
            "/notebook/team/lab/../../../serving/team/x",
            "/notebook/team/lab/\r\nlocation: x",
            "/serving/team/lab/",
            "",
        ] {
            assert_eq!(notebook_target(target), None, "{target}");
        }
    }

    #[test]
    fn the_code_is_removed_from_a_target() {
        let target = PathAndQuery::from_static("/notebook/a/b/c?muster-login=1.2&x=1&y");
        assert_eq!(split_code(&target), (Some("1.2"), "/notebook/a/b/c?x=1&y".to_owned()));
        let target = PathAndQuery::from_static("/notebook/a/b/?x=1");
        assert_eq!(split_code(&target), (None, "/notebook/a/b/?x=1".to_owned()));
    }

    #[test]
    fn a_code_works_once_for_its_own_session_and_notebook() {
        let folder = tempfile::tempdir().unwrap();
        let links = links_in(folder.path());
        let lab = notebook("1");
        let session = TokenId("ours".into());
        let signed = links.sign(CODE_LIFETIME, &lab, &holder(&session), Clock.now());
        let code = with_session(&session, &signed);

        assert_eq!(redeem(&links, &with_session(&TokenId("theirs".into()), &signed), &lab), None);
        assert_eq!(redeem(&links, &code, &notebook("2")), None);
        let cookie = redeem(&links, &code, &lab).unwrap();
        assert_eq!(split_session(&cookie).unwrap().0, session);
        assert_eq!(redeem(&links, &code, &lab), None);
        assert_eq!(redeem(&links, &cookie, &lab), None);
    }
}
