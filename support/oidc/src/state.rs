//! The `state` parameter, which carries a sign-in from its beginning to the callback.
//!
//! A state is `CLIENT.PAYLOAD.SIGNATURE`, signed with a key that all members share. The nonce and
//! the PKCE verifier are derived from it with the same key, so no member stores anything.

use std::num::NonZeroU16;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{digest, hmac};

use crate::error::Error;

/// How long a person has to sign in at the provider.
pub const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(600);

const PAGE_PREFIX: &str = "page.";
const COMMAND_LINE_PREFIX: &str = "cli.";

/// The SHA-256 of a secret that only the client that began a sign-in knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Challenge(pub [u8; 32]);

impl Challenge {
    /// Returns the challenge of a secret.
    pub fn of(secret: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest::digest(&digest::SHA256, secret).as_ref());
        Self(hash)
    }
}

/// A `muster login` that waits for its sign-in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandLine {
    /// Identifies the command.
    pub challenge: Challenge,
    /// The port on 127.0.0.1 on which it listens, if the browser runs on its machine.
    pub port: Option<NonZeroU16>,
}

/// Who began a sign-in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Client {
    Page(Challenge),
    CommandLine(CommandLine),
}

/// Returns whether the query of a callback claims to belong to `muster login`.
pub fn is_command_line_callback(query: &str) -> bool {
    parameter(query, "state").is_some_and(|state| state.starts_with(COMMAND_LINE_PREFIX))
}

/// Returns the first value of a parameter in a query.
pub(crate) fn parameter(query: &str, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(query.trim_start_matches('?').as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

pub(crate) fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the kernel provides random numbers");
    bytes
}

pub(crate) fn encode(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// The key that signs states.
#[derive(Debug)]
pub(crate) struct StateKey(hmac::Key);

impl StateKey {
    /// Derives the key from a secret that all members have, and nobody else.
    pub(crate) fn new(cluster_secret: &str) -> Self {
        let root = Self(hmac::Key::new(hmac::HMAC_SHA256, cluster_secret.as_bytes()));
        Self(hmac::Key::new(hmac::HMAC_SHA256, &root.derive("single sign-on", b"")))
    }

    /// Derives a value that is unrelated to those of other purposes.
    pub(crate) fn derive(&self, purpose: &str, input: &[u8]) -> [u8; 32] {
        let mut derived = [0; 32];
        derived.copy_from_slice(hmac::sign(&self.0, &message(purpose, input)).as_ref());
        derived
    }

    /// Creates the state of a sign-in that begins at `now`.
    pub(crate) fn sign(&self, client: Client, now: SystemTime) -> String {
        let (prefix, challenge, port) = match client {
            Client::Page(challenge) => (PAGE_PREFIX, challenge, None),
            Client::CommandLine(command) => (COMMAND_LINE_PREFIX, command.challenge, command.port),
        };

        let mut payload = challenge.0.to_vec();
        payload.extend(port.map_or(0, NonZeroU16::get).to_be_bytes());
        payload.extend(unix_seconds(now + SIGN_IN_TIMEOUT).to_be_bytes());
        payload.extend(random_bytes::<12>());

        let signed = format!("{prefix}{}", encode(&payload));
        format!("{signed}.{}", encode(&self.derive("state", signed.as_bytes())))
    }

    /// Verifies a state, and returns who began its sign-in.
    pub(crate) fn open(&self, state: &str, now: SystemTime) -> Result<Client, Error> {
        let (client, deadline) = self.decode(state).ok_or(Error::State)?;
        if unix_seconds(now) > deadline {
            return Err(Error::TimedOut);
        }
        Ok(client)
    }

    fn decode(&self, state: &str) -> Option<(Client, u64)> {
        let (signed, signature) = state.rsplit_once('.')?;
        let signature = BASE64.decode(signature).ok()?;
        hmac::verify(&self.0, &message("state", signed.as_bytes()), &signature).ok()?;

        let payload = BASE64.decode(signed.split_once('.')?.1).ok()?;
        let (challenge, rest) = payload.split_first_chunk()?;
        let (port, rest) = rest.split_first_chunk()?;
        let deadline = u64::from_be_bytes(*rest.first_chunk()?);

        let challenge = Challenge(*challenge);
        if signed.starts_with(PAGE_PREFIX) {
            return Some((Client::Page(challenge), deadline));
        }
        let port = NonZeroU16::new(u16::from_be_bytes(*port));
        Some((Client::CommandLine(CommandLine { challenge, port }), deadline))
    }
}

fn message(purpose: &str, input: &[u8]) -> Vec<u8> {
    [purpose.as_bytes(), b"\0", input].concat()
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command_line() -> Client {
        let challenge = Challenge::of(b"secret");
        Client::CommandLine(CommandLine { challenge, port: NonZeroU16::new(4711) })
    }

    #[test]
    fn a_state_opens_on_every_member_of_its_cluster_for_ten_minutes() {
        let now = SystemTime::now();
        for client in [command_line(), Client::Page(Challenge::of(b"secret"))] {
            let state = StateKey::new("cluster").sign(client, now);
            let member = StateKey::new("cluster");

            assert_eq!(member.open(&state, now + SIGN_IN_TIMEOUT), Ok(client));
            let late = now + SIGN_IN_TIMEOUT + Duration::from_secs(1);
            assert_eq!(member.open(&state, late), Err(Error::TimedOut));
            assert_eq!(StateKey::new("other").open(&state, now), Err(Error::State));
        }
    }

    #[test]
    fn every_change_to_a_state_is_refused() {
        let key = StateKey::new("cluster");
        let now = SystemTime::now();
        let state = key.sign(command_line(), now);

        for index in 0..state.len() {
            assert_eq!(key.open(&state[..index], now), Err(Error::State));
            for replacement in ["A", "_", ".", "é", ""] {
                let mut changed = state.clone();
                changed.replace_range(index..=index, replacement);
                assert!(changed == state || key.open(&changed, now) == Err(Error::State));
            }
        }
        let as_page = state.replacen(COMMAND_LINE_PREFIX, PAGE_PREFIX, 1);
        assert_eq!(key.open(&as_page, now), Err(Error::State));
    }
}
