//! People: their ids, names, groups and kinds of credentials.

use derive_more::Display;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use unicode_normalization::UnicodeNormalization as _;
use unicode_security::GeneralSecurityProfile as _;

use crate::error_code::ErrorCode;

/// The user name of the owner of a member's data directory. No person can have it.
pub const OPERATOR_USER: &str = "operator";

/// The limit for names of people and groups, which is that of object names.
const MAX_NAME_BYTES: usize = 253;
/// The characters of a name besides letters and digits.
const NAME_PUNCTUATION: &str = "._-@+'#";
/// The prefix of the groups whose members the server determines.
const SYSTEM_PREFIX: &str = "system:";

/// Identifies a person. It is never reused, not even after a restore.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[serde(transparent)]
pub struct PersonId(pub u64);

/// A valid name of a person. Role bindings match it exactly, as in Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct PersonName(String);

/// Why a text cannot name a person or a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PersonNameError {
    #[error("a name must have 1 to {MAX_NAME_BYTES} bytes")]
    Length,
    #[error("a user name must begin with a letter or a digit")]
    Start,
    #[error("a user name cannot contain {0:?}; use letters, digits and . _ - @ + ' #")]
    Character(char),
    #[error("write accented letters as single characters (Unicode NFC)")]
    Decomposed,
    #[error("the name {OPERATOR_USER} is reserved for the owner of a coordinator's data directory")]
    Reserved,
    #[error("a group name cannot contain control characters, or begin or end with a space")]
    GroupCharacter,
    #[error("groups that begin with {SYSTEM_PREFIX} are reserved")]
    SystemGroup,
}

/// Returns the form in which a user's name is stored. An e-mail address is put in lower case,
/// because people and providers capitalize the same address in different ways. Letters outside
/// ASCII stay, since their lower case can be that of another address.
pub fn canonical_user_name(name: &str) -> String {
    if name.contains('@') { name.to_ascii_lowercase() } else { name.to_owned() }
}

impl PersonName {
    /// Validates a name.
    ///
    /// # Errors
    /// The rule that the name breaks.
    pub fn new(name: &str) -> Result<Self, PersonNameError> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(PersonNameError::Length);
        }
        if let Some(refused) = name.chars().find(|c| !is_name_character(*c)) {
            return Err(PersonNameError::Character(refused));
        }
        if !name.starts_with(char::is_alphanumeric) {
            return Err(PersonNameError::Start);
        }
        if !name.nfc().eq(name.chars()) {
            return Err(PersonNameError::Decomposed);
        }

        let name = Self(name.to_owned());
        if name.resembles(&Self(OPERATOR_USER.into())) {
            return Err(PersonNameError::Reserved);
        }
        Ok(name)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns keys of which two names share at least one if they [resemble](Self::resembles) each
    /// other.
    pub fn resemblance_keys(&self) -> [String; 2] {
        // A skeleton maps `I` to `l`, so `i` has to follow it.
        let lower_case = unicode_security::skeleton(&self.0).flat_map(char::to_lowercase);
        let lower_case = lower_case.collect::<String>().replace('i', "l");
        [self.0.to_lowercase(), unicode_security::skeleton(&lower_case).collect()]
    }

    /// Whether two names differ only in case, or in letters that look alike (Unicode TS 39). ASCII
    /// names such as `burn` and `bum` count as different.
    pub fn resembles(&self, other: &Self) -> bool {
        if self.0.is_ascii() && other.0.is_ascii() {
            return self.0.eq_ignore_ascii_case(&other.0);
        }
        let other_keys = other.resemblance_keys();
        self.resemblance_keys().iter().any(|key| other_keys.contains(key))
    }
}

fn is_name_character(c: char) -> bool {
    if c.is_ascii() {
        return c.is_ascii_alphanumeric() || NAME_PUNCTUATION.contains(c);
    }
    // The profile allows the joiners, which are invisible.
    c.identifier_allowed() && !matches!(c, '\u{200c}' | '\u{200d}')
}

/// Checks that people can be members of a group with this name. Providers use names such as
/// `/ml/vision` and `CN=ML Team,OU=Groups`, so little is refused.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_group_name(name: &str) -> Result<(), PersonNameError> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES {
        return Err(PersonNameError::Length);
    }
    if name.contains(char::is_control) || name.trim() != name {
        return Err(PersonNameError::GroupCharacter);
    }
    if name.starts_with(SYSTEM_PREFIX) {
        return Err(PersonNameError::SystemGroup);
    }
    Ok(())
}

/// An account at a single sign-on provider.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProviderIdentity {
    pub issuer: String,
    pub subject: String,
}

/// What a person's credential may be used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum CredentialKind {
    /// A token for every API, from `muster token create`.
    Api,
    /// A token for every API, which `muster login` has obtained by signing in.
    Login,
    /// A browser's session. It is valid only for the page's calls and for opening notebooks.
    Session,
    /// Can only be exchanged, once, for a credential of another kind.
    Invitation,
}

impl CredentialKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Api => "api",
            Self::Login => "login",
            Self::Session => "session",
            Self::Invitation => "invitation",
        }
    }

    /// How many valid credentials of this kind one person can have.
    pub fn limit(self) -> usize {
        match self {
            Self::Api | Self::Login | Self::Session => 20,
            Self::Invitation => 1,
        }
    }
}

/// Why a command about a person was refused.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum PersonFault {
    #[error("there is no user {name}; `muster user list` shows the users")]
    NotFound { name: PersonName },
    #[error("the user {name} already exists; `muster user update` changes a user")]
    Exists { name: PersonName },
    #[error(
        "the name {name} is too similar to that of the user {existing}: they differ only in case \
         or in letters that look alike"
    )]
    Resembles { name: PersonName, existing: PersonName },
    #[error(
        "the user {name} was removed from this cluster; an admin can allow a new sign-in with \
         `muster user add {name} --link-provider`"
    )]
    Removed { name: PersonName },
    #[error(
        "the user {name} exists, and is not linked to this account at the provider; if both are \
         the same person, an admin can allow that with `muster user update {name} --link-provider`"
    )]
    NotLinked { name: PersonName },
    #[error(
        "the invitation is not valid: it was used or replaced, or has expired; an admin can create \
         a new one with `muster user invite`"
    )]
    InvitationInvalid,
    #[error("the credential was removed or has expired; sign in again")]
    CredentialEnded,
    #[error("a {} cannot be exchanged for a credential of the kind {}", from.name(), to.name())]
    WrongKind { from: CredentialKind, to: CredentialKind },
    #[error(
        "{name} already has {limit} API tokens; `muster token list` shows them, and `muster token \
         remove` removes one"
    )]
    TooManyTokens { name: PersonName, limit: usize },
    #[error("{name} would be in {count} groups, and the limit is {limit}")]
    TooManyGroups { name: PersonName, count: usize, limit: usize },
    #[error("the cluster already has {limit} users, including removed ones")]
    TooManyPeople { limit: usize },
}

impl PersonFault {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotFound { .. } => ErrorCode::NOT_FOUND,
            Self::Exists { .. } | Self::Resembles { .. } => ErrorCode::ALREADY_EXISTS,
            Self::InvitationInvalid | Self::CredentialEnded => ErrorCode::UNAUTHENTICATED,
            Self::Removed { .. } | Self::NotLinked { .. } | Self::WrongKind { .. } => {
                ErrorCode::PERMISSION_DENIED
            }
            Self::TooManyTokens { .. }
            | Self::TooManyGroups { .. }
            | Self::TooManyPeople { .. } => ErrorCode::TOO_MANY_TOKENS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> PersonName {
        PersonName::new(text).unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn ordinary_names_are_valid() {
        let names = ["ada", "ada@example.org", "Ada.L", "ada_l", "o'neil+gpu@example.org", "1815"];
        for text in names.into_iter().chain(["Zoë", "李明", "Ада", "लक्ष्मी"]) {
            assert_eq!(name(text).as_str(), text);
        }
    }

    #[test]
    fn names_that_could_deceive_or_break_a_format_are_refused() {
        let cases = [
            ("", PersonNameError::Length),
            ("system:masters", PersonNameError::Character(':')),
            ("ada~2", PersonNameError::Character('~')),
            ("a,b", PersonNameError::Character(',')),
            ("a/b", PersonNameError::Character('/')),
            ("a\nb", PersonNameError::Character('\n')),
            ("a\u{202e}b", PersonNameError::Character('\u{202e}')),
            ("a\u{200d}b", PersonNameError::Character('\u{200d}')),
            ("@ada", PersonNameError::Start),
            ("Zoe\u{308}", PersonNameError::Decomposed),
            ("Operator", PersonNameError::Reserved),
            ("\u{43e}perator", PersonNameError::Reserved),
        ];
        for (text, error) in cases {
            assert_eq!(PersonName::new(text), Err(error), "{text:?}");
        }
    }

    #[test]
    fn names_resemble_each_other_by_case_and_by_shape() {
        for (a, b) in [("ada", "ADA"), ("ada", "\u{430}da"), ("ida", "\u{406}da"), ("Боб", "боб")]
        {
            assert!(name(a).resembles(&name(b)), "{a} {b}");
            let keys = name(a).resemblance_keys();
            assert!(name(b).resemblance_keys().iter().any(|key| keys.contains(key)), "{a} {b}");
        }
        for (a, b) in [("burn", "bum"), ("user1", "userl"), ("zoe", "zoë")] {
            assert!(!name(a).resembles(&name(b)), "{a} {b}");
        }
    }

    #[test]
    fn system_groups_cannot_be_claimed() {
        assert_eq!(check_group_name("CN=ML Team,OU=Groups"), Ok(()));
        assert_eq!(check_group_name("system:masters"), Err(PersonNameError::SystemGroup));
        assert_eq!(check_group_name(" system:masters"), Err(PersonNameError::GroupCharacter));
    }
}
