//! Who may open a notebook, and the signed codes and cookies with which a browser does.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use muster_apiserver::{Caller, require_own_account};
use muster_disk::{Durability, write_atomic_private};
use muster_driver::Clock;
use muster_kinds::notebooks::NOTEBOOKS;
use muster_model::routes::notebook::path;
use muster_model::{AccessRole, Millis, Namespace, ObjectKey, Timestamp, Uid};
use muster_proto::v1::NotebookLink;
use muster_state::State;
use parking_lot::Mutex;
use ring::{digest, hmac};
use tonic::Status;
use uuid::Uuid;

use crate::address::Address;
use crate::refusal::Refusal;

/// The start of the query of a link.
pub(super) const CODE_PARAMETER: &str = "muster-login=";
pub(super) const SESSION_LIFETIME: Millis = Millis(7 * 24 * 60 * 60 * 1000);
const CODE_LIFETIME: Millis = Millis(10 * 60 * 1000);

pub(super) struct Notebook {
    pub(super) key: ObjectKey,
    uid: Uid,
}

impl Notebook {
    pub(super) fn find(state: &State, address: Address<'_>) -> Option<Self> {
        let namespace = address.namespace.to_owned();
        let name = address.name.to_owned();
        let key = ObjectKey { resource: NOTEBOOKS.into(), namespace, name };
        let uid = state.tables().objects.get(&key)?.uid.clone();
        Some(Self { key, uid })
    }

    /// Returns the notebook's own host name, which browsers resolve to loopback.
    pub(super) fn host(&self) -> String {
        let hash = digest::digest(&digest::SHA256, self.uid.0.as_bytes());
        format!("nb-{}.localhost", hex(&hash.as_ref()[..8]))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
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
        require_own_account(caller, replica.job)
            .map_err(|status| Refusal::Denied(status.message().to_owned()))?;
    }
    Ok(notebook)
}

/// Returns the URL of a link, given a loopback port that leads to a gateway.
pub fn link_url(link: &NotebookLink, port: u16) -> String {
    format!("http://{}:{port}{}", link.host, link.target)
}

/// Makes the links to notebooks; cheap to clone.
#[derive(Debug, Clone)]
pub struct NotebookLinks {
    key: hmac::Key,
    /// The file that lists the codes that were used and have not expired.
    used: Arc<Mutex<PathBuf>>,
    local_port: Option<u16>,
}

impl NotebookLinks {
    /// Creates links that every member with the same `secret` accepts. `used` is a file of this
    /// member, and `local_port` its gateway's port if that is on loopback.
    pub fn new(secret: &str, used: PathBuf, local_port: Option<u16>) -> Self {
        let master = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        let key = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&master, b"notebooks").as_ref());
        Self { key, used: Arc::new(Mutex::new(used)), local_port }
    }

    /// Returns the port at which the browser of this coordinator's own user needs no proxy.
    pub fn local_port(&self) -> Option<u16> {
        self.local_port
    }

    /// Returns a link that logs the caller's browser in to a notebook, once.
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
        let notebook = authorize(state, caller, Address { namespace, name }).map_err(
            |refusal| match refusal {
                Refusal::NoNotebook { .. } => Status::not_found(refusal.to_string()),
                _ => Status::permission_denied(refusal.to_string()),
            },
        )?;
        let code = self.sign(CODE_LIFETIME, &notebook, &caller.to_string(), Clock.now());
        let target = format!("{}/?{CODE_PARAMETER}{code}", path(namespace, name));
        Ok(NotebookLink { host: notebook.host(), target })
    }

    /// Exchanges a code that has not been used for a session.
    pub(super) fn redeem(
        &self,
        code: &str,
        notebook: &Notebook,
        user: &str,
        now: Timestamp,
    ) -> Option<String> {
        let claim = self.verify(code, CODE_LIFETIME, notebook, user, now)?;
        let file = self.used.lock();
        let listed = std::fs::read_to_string(&*file).unwrap_or_default();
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
    fn sign(&self, lifetime: Millis, notebook: &Notebook, user: &str, now: Timestamp) -> String {
        let claim = format!("{}.{}", now.plus(lifetime).0, Uuid::new_v4().simple());
        let signature = hmac::sign(&self.key, message(&claim, lifetime, notebook, user).as_bytes());
        format!("{claim}.{}", hex(signature.as_ref()))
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
        hmac::verify(&self.key, message.as_bytes(), &unhex(signature)?).ok()?;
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
mod tests {
    use super::*;

    fn notebook(uid: &str) -> Notebook {
        let key = ObjectKey { resource: NOTEBOOKS.into(), namespace: "a".into(), name: "b".into() };
        Notebook { key, uid: Uid(uid.into()) }
    }

    #[test]
    fn a_code_works_once_in_time_for_its_user_and_notebook_even_across_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let links = || NotebookLinks::new("secret", folder.path().join("used"), None);
        let lab = notebook("1");
        let now = Timestamp(5);
        let code = links().sign(CODE_LIFETIME, &lab, "ada", now);
        assert!(!links().is_session(&code, &lab, "ada", now));
        assert_eq!(links().redeem(&code, &lab, "bob", now), None);
        assert_eq!(links().redeem(&code, &notebook("2"), "ada", now), None);
        assert_eq!(links().redeem(&code, &lab, "ada", now.plus(CODE_LIFETIME)), None);
        let session = links().redeem(&code, &lab, "ada", now).unwrap();
        assert_eq!(links().redeem(&code, &lab, "ada", now), None);
        assert_eq!(links().redeem(&session, &lab, "ada", now), None);
        assert!(links().is_session(&session, &lab, "ada", now.plus(CODE_LIFETIME)));
        assert!(!links().is_session(&session, &lab, "ada", now.plus(SESSION_LIFETIME)));
        assert!(!links().is_session(&session, &notebook("2"), "ada", now));
    }
}
