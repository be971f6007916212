//! Join tokens and user tokens.
//!
//! A machine requests a certificate with `mst1.<id>.<secret>.<fingerprint>`, and a user
//! authenticates with `msu1.<name>.<secret>.<fingerprint>`. Both pin the authority by its
//! fingerprint, as the tokens of k3s and kubeadm do, so that a client cannot be tricked into
//! connecting to another cluster. The coordinator stores only a hash. Secrets have 160 random bits,
//! so an unsalted hash is safe.

use ring::digest;
use ring::rand::{SecureRandom, SystemRandom};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::certificate::Fingerprint;

/// The alphabet of secrets: lower-case letters and digits, without those that look alike. Each is
/// worth five bits.
const TOKEN_ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
/// The number of letters in a secret.
const SECRET_LETTERS: usize = 32;
/// The number of letters in the ID of a join token.
const ID_LETTERS: usize = 8;

/// Why a token is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Error {
    /// It has another prefix.
    #[error("this is not a {0}, which would begin with {1}.")]
    Prefix(&'static str, &'static str),
    /// It has too few or too many parts.
    #[error(
        "the token is cut short or has extra text: it must have four parts, separated by dots; \
         copy all of it again. The token of a service account works only with the HTTP APIs"
    )]
    Parts,
    /// One part is invalid.
    #[error("the token's {0} is damaged; copy all of it again")]
    Part(&'static str),
}

/// The secret of a token. Only [`Secret::expose`] reveals it.
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
#[debug("Secret")]
pub struct Secret(Zeroizing<String>);

/// The hash of a token, which the coordinator stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenHash(pub [u8; 32]);

/// The 32 random bytes that a token is derived from. The same seed gives the same token.
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
#[debug("Seed")]
pub struct Seed(Zeroizing<[u8; 32]>);

impl Seed {
    /// Generates a random seed.
    ///
    /// # Panics
    /// If the system provides no random numbers.
    pub fn random() -> Self {
        let mut bytes = Zeroizing::new([0; 32]);
        SystemRandom::new().fill(&mut *bytes).expect("the kernel provides random numbers");
        Self(bytes)
    }

    /// Creates a seed from exactly 32 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(|bytes| Self(Zeroizing::new(bytes)))
    }

    /// The bytes themselves.
    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }

    /// Derives one part of a token, of at most 32 letters. It reveals nothing about the other
    /// parts.
    fn letters(&self, part: &str, count: usize) -> String {
        let mut hash = digest::Context::new(&digest::SHA256);
        hash.update(&*self.0);
        hash.update(part.as_bytes());
        let bytes = hash.finish();
        let letters = bytes.as_ref().iter().take(count);
        letters.map(|byte| char::from(TOKEN_ALPHABET[usize::from(byte % 32)])).collect()
    }
}

impl Secret {
    fn new(seed: &Seed) -> Self {
        Self(Zeroizing::new(seed.letters("secret", SECRET_LETTERS)))
    }

    fn parse(text: &str) -> Option<Self> {
        let is_valid =
            text.len() == SECRET_LETTERS && text.bytes().all(|byte| TOKEN_ALPHABET.contains(&byte));
        is_valid.then(|| Self(Zeroizing::new(text.to_owned())))
    }

    /// The secret itself.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Its hash, which is valid only for this type of token and this id.
    fn hash(&self, prefix: &str, id: &str) -> TokenHash {
        let mut hash = digest::Context::new(&digest::SHA256);
        for part in [prefix, id, self.expose()] {
            hash.update(part.as_bytes());
            hash.update(&[0]);
        }
        TokenHash(hash.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes"))
    }
}

/// A token with which a machine joins the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The token's ID, which is not secret.
    pub id: String,
    /// The token's secret.
    pub secret: Secret,
    /// The cluster's authority.
    pub ca: Fingerprint,
}

/// A token that authenticates a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserToken {
    /// The token's name. That of a user's first token can be the user's own.
    pub name: String,
    /// The token's secret.
    pub secret: Secret,
    /// The cluster's authority.
    pub ca: Fingerprint,
}

/// The prefix of join tokens.
const JOIN_PREFIX: &str = "mst1";
/// The prefix of user tokens.
const USER_PREFIX: &str = "msu1";

/// Splits a token into its id or name, secret and fingerprint.
fn parts<'a>(
    text: &'a str,
    token_kind: &'static str,
    prefix: &'static str,
) -> Result<(&'a str, Secret, Fingerprint), Error> {
    let parts: Vec<&str> = text.trim().split('.').collect();
    if parts.first() != Some(&prefix) {
        return Err(Error::Prefix(token_kind, prefix));
    }
    let [_, id, secret, ca] = parts[..] else { return Err(Error::Parts) };
    let secret = Secret::parse(secret).ok_or(Error::Part("secret"))?;
    let ca = Fingerprint::parse(ca).ok_or(Error::Part("fingerprint"))?;
    Ok((id, secret, ca))
}

impl JoinToken {
    /// Derives a token from a seed.
    pub fn new(seed: &Seed, ca: Fingerprint) -> Self {
        Self { id: seed.letters("id", ID_LETTERS), secret: Secret::new(seed), ca }
    }

    /// Returns whether `text` has the prefix of a join token.
    pub fn has_prefix(text: &str) -> bool {
        text.trim_start().starts_with("mst1.")
    }

    /// Parses a join token.
    ///
    /// # Errors
    /// Returns which part is invalid.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let (id, secret, ca) = parts(text, "join token", JOIN_PREFIX)?;
        if id.len() != ID_LETTERS || !id.bytes().all(|byte| TOKEN_ALPHABET.contains(&byte)) {
            return Err(Error::Part("id"));
        }
        Ok(Self { id: id.into(), secret, ca })
    }

    /// The hash that the coordinator stores.
    pub fn hash(&self) -> TokenHash {
        Self::hash_of(&self.id, &self.secret)
    }

    /// The hash of a token with this id and secret.
    pub fn hash_of(id: &str, secret: &Secret) -> TokenHash {
        secret.hash(JOIN_PREFIX, id)
    }

    /// The whole token, as it is handed out.
    pub fn expose(&self) -> String {
        format!("mst1.{}.{}.{}", self.id, self.secret.expose(), self.ca)
    }

    /// Returns the form that clients send to the coordinator: the token without the fingerprint.
    pub fn bearer(&self) -> String {
        format!("mst1.{}.{}", self.id, self.secret.expose())
    }

    /// Parses the form that clients send, and returns the ID and the token's hash.
    pub fn parse_bearer(text: &str) -> Option<(String, TokenHash)> {
        let (id, secret) = text.strip_prefix("mst1.")?.split_once('.')?;
        let secret = Secret::parse(secret)?;
        Some((id.to_owned(), Self::hash_of(id, &secret)))
    }
}

impl UserToken {
    /// Derives a token from a seed. The name must not contain dots.
    pub fn new(name: &str, seed: &Seed, ca: Fingerprint) -> Self {
        Self { name: name.into(), secret: Secret::new(seed), ca }
    }

    /// Derives a token with a unique name, such as `login_x7k2m9ab`, from a seed. The names of
    /// users had no underscore when they were the names of their tokens.
    pub fn with_unique_name(kind: &str, seed: &Seed, ca: Fingerprint) -> Self {
        Self::new(&format!("{kind}_{}", seed.letters("id", ID_LETTERS)), seed, ca)
    }

    /// Returns whether the token is an invitation, which has to be exchanged for a login.
    pub fn is_invitation(&self) -> bool {
        self.name.starts_with("invitation_")
    }

    /// Returns whether `text` has the prefix of a user token.
    pub fn has_prefix(text: &str) -> bool {
        text.trim_start().starts_with("msu1.")
    }

    /// Parses a user token.
    ///
    /// # Errors
    /// Returns which part is invalid.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let (name, secret, ca) = parts(text, "user token", USER_PREFIX)?;
        if name.is_empty() {
            return Err(Error::Part("name"));
        }
        Ok(Self { name: name.into(), secret, ca })
    }

    /// The hash that the coordinator stores.
    pub fn hash(&self) -> TokenHash {
        self.secret.hash(USER_PREFIX, &self.name)
    }

    /// The whole token, as it is handed out.
    pub fn expose(&self) -> String {
        format!("msu1.{}.{}.{}", self.name, self.secret.expose(), self.ca)
    }

    /// Returns the form that clients send to the coordinator: the token without the fingerprint.
    pub fn bearer(&self) -> String {
        format!("msu1.{}.{}", self.name, self.secret.expose())
    }

    /// Parses a token that a client has sent, and returns its name and hash. Other programs send
    /// the whole token, whose fingerprint only serves the client and is not compared.
    pub fn parse_bearer(text: &str) -> Option<(String, TokenHash)> {
        if let Ok(whole) = Self::parse(text) {
            return Some((whole.name.clone(), whole.hash()));
        }
        let (name, secret) = text.strip_prefix("msu1.")?.split_once('.')?;
        let secret = Secret::parse(secret)?;
        Some((name.to_owned(), secret.hash(USER_PREFIX, name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_round_trip_and_debug_output_hides_their_secrets() {
        let seed = Seed::random();
        let ca = Fingerprint::of(b"x");
        let join = JoinToken::new(&seed, ca);
        let user = UserToken::new("ada", &seed, ca);
        assert_eq!(JoinToken::parse(&format!(" {}\n", join.expose())), Ok(join.clone()));
        assert_eq!(UserToken::parse(&user.expose()), Ok(user.clone()));
        assert_eq!(JoinToken::parse_bearer(&join.bearer()), Some((join.id.clone(), join.hash())));
        assert_eq!(UserToken::parse_bearer(&user.bearer()), Some(("ada".into(), user.hash())));
        for (printed, secret) in
            [(format!("{join:?}"), &join.secret), (format!("{user:?}"), &user.secret)]
        {
            assert!(!printed.contains(secret.expose()), "{printed}");
        }
        assert_eq!(JoinToken::new(&seed, ca), join);
        assert_ne!(JoinToken::new(&Seed::random(), ca).secret, join.secret);
        assert!(
            !join.secret.expose().starts_with(&join.id),
            "the id reveals nothing about the secret"
        );
    }

    #[test]
    fn a_whole_user_token_is_a_bearer_token() {
        let user = UserToken::new("ada", &Seed::random(), Fingerprint::of(b"x"));
        let whole = user.expose();
        assert_eq!(UserToken::parse_bearer(&whole), Some(("ada".into(), user.hash())));
        assert_eq!(UserToken::parse_bearer(&whole[..whole.len() - 1]), None);
        assert_eq!(UserToken::parse_bearer(&whole.replacen("msu1", "mst1", 1)), None);
    }

    #[test]
    fn a_hash_is_valid_for_one_prefix_and_id() {
        let secret = Secret::new(&Seed::random());
        let hashes = [secret.hash("a", "bc"), secret.hash("ab", "c"), secret.hash("abc", "")];
        assert!(hashes[0] != hashes[1] && hashes[1] != hashes[2]);
    }

    #[test]
    fn damaged_tokens_say_what_is_wrong() {
        let token = JoinToken::new(&Seed::random(), Fingerprint::of(b"x")).expose();
        let parse = |text: &str| JoinToken::parse(text).unwrap_err();
        assert!(matches!(parse("hello"), Error::Prefix(..)));
        assert!(matches!(parse(&token.replace("mst1", "msu1")), Error::Prefix(..)));
        assert!(matches!(parse(&token.replace("mst1", "mst2")), Error::Prefix(..)));
        assert_eq!(parse(&token[..token.len() - 1]), Error::Part("fingerprint"));
        assert_eq!(parse(&token[..token.len() - 70]), Error::Parts);
        assert_eq!(parse(&format!("{token}.x")), Error::Parts);
        let mut secret = token.clone().into_bytes();
        secret[20] = b'O';
        assert_eq!(parse(&String::from_utf8(secret).unwrap()), Error::Part("secret"));
        assert_eq!(parse(&token.replacen("mst1.", "mst1.x", 1)), Error::Part("id"));
    }
}
