//! Who may open a notebook, and the signed codes and cookies with which a browser does.

use std::path::PathBuf;
use std::sync::Arc;

use muster_apiserver::{Caller, audit, require_entry};
use muster_disk::{Durability, write_atomic_private};
use muster_driver::Clock;
use muster_kinds::notebooks::NOTEBOOKS;
use muster_kinds::tensorboards::{ROUTE_PREFIX, TENSORBOARDS};
use muster_model::routes::notebook::path;
use muster_model::{AccessRole, Millis, Namespace, ObjectKey, Timestamp, Uid};
use muster_proto::v1::NotebookLink;
use muster_state::State;
use parking_lot::Mutex;
use ring::{digest, hmac};
use tonic::Status;
use uuid::Uuid;

use super::domain::NotebookDomain;
use crate::address::Address;
use crate::refusal::Refusal;

/// The start of the query of a link.
pub(super) const CODE_PARAMETER: &str = "muster-login=";
const LABEL_PREFIX: &str = "nb-";
/// How much of the hash of a notebook's uid its label shows.
const LABEL_BYTES: usize = 8;
pub(super) const LOCAL_SUFFIX: &str = ".localhost";
pub(super) const SESSION_LIFETIME: Millis = Millis(7 * 24 * 60 * 60 * 1000);
pub(super) const CODE_LIFETIME: Millis = Millis(10 * 60 * 1000);

/// A notebook, or a Tensorboard, which is served like one.
pub(super) struct Notebook {
    pub(super) key: ObjectKey,
    uid: Uid,
}

impl Notebook {
    pub(super) fn find(state: &State, address: Address<'_>) -> Option<Self> {
        let key = key_of(address);
        let uid = state.tables().objects.get(&key)?.uid.clone();
        Some(Self { key, uid })
    }

    /// Returns the first label of the notebook's own host names.
    pub(super) fn label(&self) -> String {
        let hash = digest::digest(&digest::SHA256, self.uid.0.as_bytes());
        format!("{LABEL_PREFIX}{}", hex::encode(&hash.as_ref()[..LABEL_BYTES]))
    }

    /// Returns the notebook's host name that browsers resolve to loopback.
    pub(super) fn host(&self) -> String {
        format!("{}{LOCAL_SUFFIX}", self.label())
    }
}

/// Returns the object that a path names.
pub(super) fn key_of(address: Address<'_>) -> ObjectKey {
    let (resource, name) = match address.name.strip_prefix(ROUTE_PREFIX) {
        Some(name) => (TENSORBOARDS, name),
        None => (NOTEBOOKS, address.name),
    };
    ObjectKey { resource: resource.into(), namespace: address.namespace.into(), name: name.into() }
}

/// Returns the command that makes a link.
pub(super) fn open_command(address: Address<'_>) -> String {
    let Address { namespace, name } = address;
    match name.strip_prefix(ROUTE_PREFIX) {
        Some(name) => format!("muster tensorboard tensorboard/{name} -n {namespace}"),
        None => format!("muster notebook open {name} -n {namespace}"),
    }
}

/// Records the object of a request in the audit log.
pub(super) fn audit_object(address: Address<'_>) {
    let key = key_of(address);
    audit::object(&key.resource, &key.namespace, &key.name);
}

/// Returns whether a host name has the form of a notebook's own, in any domain.
pub fn is_notebook_host(host: &str) -> bool {
    let hash =
        host.strip_prefix(LABEL_PREFIX).and_then(|rest| hex::decode(rest.split_once('.')?.0).ok());
    hash.is_some_and(|hash| hash.len() == LABEL_BYTES)
}

pub(super) fn missing(address: Address<'_>) -> Refusal {
    Refusal::NoNotebook { namespace: address.namespace.into(), name: address.name.into() }
}

/// Applies the rules for running a program in a replica.
pub(super) fn authorize(
    state: &State,
    caller: &Caller,
    address: Address<'_>,
) -> Result<Notebook, Refusal> {
    let namespace = Namespace::new(address.namespace).ok();
    if !caller.has_role(AccessRole::Editor, namespace.as_ref()) {
        let namespace = address.namespace.to_owned();
        return Err(Refusal::Forbidden { role: AccessRole::Editor, namespace });
    }
    let notebook = Notebook::find(state, address).ok_or_else(|| missing(address))?;
    for replica in state.service_replicas(&notebook.uid) {
        require_entry(caller, state, replica.job)
            .map_err(|status| Refusal::Denied(status.message().to_owned()))?;
    }
    Ok(notebook)
}

/// Converts the reason why a link is refused.
pub(super) fn status_of(refusal: &Refusal) -> Status {
    match refusal {
        Refusal::NoNotebook { .. } => Status::not_found(refusal.to_string()),
        _ => Status::permission_denied(refusal.to_string()),
    }
}

/// Where browsers reach a member's notebooks and its web page.
#[derive(Debug, Clone, Default)]
pub struct NotebookSite {
    /// The gateway's port, if that is on loopback.
    pub local_port: Option<u16>,
    /// The domain for browsers on other machines.
    pub domain: Option<NotebookDomain>,
    /// The URL of the page at which those browsers sign in, without a trailing slash.
    pub page_url: String,
}

/// Makes the links to notebooks; cheap to clone.
#[derive(Debug, Clone)]
pub struct NotebookLinks {
    key: hmac::Key,
    /// The file that lists the codes that were used and have not expired.
    used: Arc<Mutex<PathBuf>>,
    pub(super) site: NotebookSite,
}

impl NotebookLinks {
    /// Creates links that every member with the same `secret` accepts. `used` is a file of this
    /// member.
    pub fn new(secret: &str, used: PathBuf, site: NotebookSite) -> Self {
        let master = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        let key = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&master, b"notebooks").as_ref());
        Self { key, used: Arc::new(Mutex::new(used)), site }
    }

    /// Returns the port at which the browser of this coordinator's own user needs no proxy.
    pub fn local_port(&self) -> Option<u16> {
        self.site.local_port
    }

    /// Returns a link that logs the caller's browser in to a notebook, once, and a token for the
    /// caller's other programs.
    ///
    /// # Errors
    /// When the notebook does not exist, or the caller may not open it.
    pub fn create(
        &self,
        state: &State,
        caller: &Caller,
        namespace: &str,
        name: &str,
    ) -> Result<NotebookLink, Status> {
        let notebook = authorize(state, caller, Address { namespace, name })
            .map_err(|refusal| status_of(&refusal))?;
        let code = self.sign(CODE_LIFETIME, &notebook, &caller.to_string(), Clock.now());
        let target = format!("{}/?{CODE_PARAMETER}{code}", path(namespace, name));
        let token = self.create_token(&notebook, &caller.to_string(), Clock.now());
        Ok(NotebookLink { host: notebook.host(), target, token })
    }

    /// Exchanges a code that has not been used for a session.
    pub(super) fn redeem(
        &self,
        code: &str,
        lifetime: Millis,
        notebook: &Notebook,
        user: &str,
        now: Timestamp,
    ) -> Option<String> {
        let claim = self.verify(code, lifetime, notebook, user, now)?;
        let file = self.used.lock();
        let listed = match muster_disk::read_text_optional(&file) {
            Ok(listed) => listed.unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, "a notebook's link is refused, as it may have been used");
                return None;
            }
        };

        let mut used: Vec<&str> = listed.lines().filter(|old| is_current(old, now)).collect();
        if used.contains(&claim) {
            return None;
        }
        used.push(claim);
        write_atomic_private(&file, used.join("\n").as_bytes(), Durability::Buffered).ok()?;
        Some(self.sign(SESSION_LIFETIME, notebook, user, now))
    }

    pub(super) fn is_session(
        &self,
        text: &str,
        notebook: &Notebook,
        user: &str,
        now: Timestamp,
    ) -> bool {
        self.verify(text, SESSION_LIFETIME, notebook, user, now).is_some()
    }

    /// The lifetime is signed too, which keeps a code from passing as a session.
    pub(super) fn sign(
        &self,
        lifetime: Millis,
        notebook: &Notebook,
        user: &str,
        now: Timestamp,
    ) -> String {
        let claim = format!("{}.{}", now.plus(lifetime).0, Uuid::new_v4().simple());
        let signature = hmac::sign(&self.key, message(&claim, lifetime, notebook, user).as_bytes());
        format!("{claim}.{}", hex::encode(signature.as_ref()))
    }

    /// Returns the signed part of a code or a session that is valid.
    fn verify<'t>(
        &self,
        text: &'t str,
        lifetime: Millis,
        notebook: &Notebook,
        user: &str,
        now: Timestamp,
    ) -> Option<&'t str> {
        let (claim, signature) = text.rsplit_once('.')?;
        let message = message(claim, lifetime, notebook, user);
        hmac::verify(&self.key, message.as_bytes(), &hex::decode(signature).ok()?).ok()?;
        is_current(claim, now).then_some(claim)
    }
}

fn message(claim: &str, lifetime: Millis, notebook: &Notebook, user: &str) -> String {
    format!("{claim}\n{}\n{}\n{user}", lifetime.0, notebook.uid)
}

fn is_current(claim: &str, now: Timestamp) -> bool {
    let expires = claim.split('.').next().and_then(|millis| millis.parse().ok());
    expires.is_some_and(|expires| now < Timestamp(expires))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::notebook) fn links_in(folder: &std::path::Path) -> NotebookLinks {
        NotebookLinks::new("secret", folder.join("used"), NotebookSite::default())
    }

    pub(in crate::notebook) fn notebook(uid: &str) -> Notebook {
        let key = ObjectKey { resource: NOTEBOOKS.into(), namespace: "a".into(), name: "b".into() };
        Notebook { key, uid: Uid(uid.into()) }
    }

    #[test]
    fn the_host_of_a_notebook_is_told_from_others() {
        assert!(is_notebook_host(&notebook("1").host()));
        assert!(!is_notebook_host("nb-01.example.org"));
        assert!(!is_notebook_host("gateway.example.org"));
    }

    #[test]
    fn a_code_works_once_in_time_for_its_user_and_notebook_even_across_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let links = || links_in(folder.path());
        let lab = notebook("1");
        let now = Timestamp(5);
        let code = links().sign(CODE_LIFETIME, &lab, "ada", now);
        assert!(!links().is_session(&code, &lab, "ada", now));
        assert_eq!(links().redeem(&code, CODE_LIFETIME, &lab, "bob", now), None);
        assert_eq!(links().redeem(&code, CODE_LIFETIME, &notebook("2"), "ada", now), None);
        assert_eq!(
            links().redeem(&code, CODE_LIFETIME, &lab, "ada", now.plus(CODE_LIFETIME)),
            None
        );
        let session = links().redeem(&code, CODE_LIFETIME, &lab, "ada", now).unwrap();
        assert_eq!(links().redeem(&code, CODE_LIFETIME, &lab, "ada", now), None);
        assert_eq!(links().redeem(&session, CODE_LIFETIME, &lab, "ada", now), None);
        assert!(links().is_session(&session, &lab, "ada", now.plus(CODE_LIFETIME)));
        assert!(!links().is_session(&session, &lab, "ada", now.plus(SESSION_LIFETIME)));
        assert!(!links().is_session(&session, &notebook("2"), "ada", now));
    }
}
