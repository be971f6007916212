//! The secrets with which replicas identify themselves to their gang's rendezvous store.

use muster_model::Uid;
use ring::hmac;

/// Derives the key of each job, so that every leader hands out the same one and none is stored.
#[derive(Debug, Clone)]
pub struct StoreKeys(hmac::Key);

impl StoreKeys {
    /// `secret` is known to all members, and to nobody else.
    pub fn new(secret: &str) -> Self {
        let master = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        Self(hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&master, b"stores").as_ref()))
    }

    pub(crate) fn key_of(&self, job: &Uid) -> [u8; 32] {
        let tag = hmac::sign(&self.0, job.0.as_bytes());
        tag.as_ref().try_into().expect("SHA-256 yields 32 bytes")
    }
}
