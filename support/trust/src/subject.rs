//! The subject of a certificate.
//!
//! A certificate has exactly one URI as subject alternative name (RFC 5280, section 4.2.1.6),
//! similar to SPIFFE: `muster://<cluster>/member/<id>`, `muster://<cluster>/agent/<node>/<agent>`
//! or `muster://<cluster>/user/<name>`. There is no escaping: other characters are refused.

use derive_more::Display;
use thiserror::Error;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authority::CLOCK_SKEW_ALLOWANCE;

/// Precedes the log index in the organizational unit of a certificate.
pub(crate) const LOG_INDEX_PREFIX: &str = "log-index-";

/// When a certificate was issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Issuance {
    /// In seconds of Unix time.
    pub time: i64,
    /// The last log index that the issuer had applied. Unlike the time, it never steps back.
    /// Certificates that a member issues to itself, and old ones, have none.
    pub log_index: Option<u64>,
}

/// The subject of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Display)]
pub enum Subject {
    /// A member of the coordinator.
    #[display("member/{id}")]
    Member {
        /// The member's ID.
        id: u64,
    },
    /// An agent.
    #[display("agent/{node}/{agent}")]
    Agent {
        /// Its node's name.
        node: String,
        /// The agent's id, which belongs to its data directory.
        agent: String,
    },
    /// A person or a service.
    #[display("user/{name}")]
    User {
        /// The [name of the token](crate::UserToken::name) for which the certificate was issued.
        name: String,
    },
}

/// Why a certificate has no valid subject.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    /// The certificate cannot be parsed.
    #[error("the certificate cannot be read")]
    Unreadable,
    /// The certificate does not have exactly one URI.
    #[error("the certificate has {0} URIs instead of one with its subject")]
    Uris(usize),
    /// The URI is not a valid subject.
    #[error(
        "the certificate is for {0:?}, which is not a member, agent or user of a Muster cluster"
    )]
    Uri(String),
    /// The certificate belongs to another cluster.
    #[error("the certificate is for cluster {theirs}, but this is cluster {ours}")]
    Cluster {
        /// The certificate's cluster.
        theirs: String,
        /// The expected cluster.
        ours: String,
    },
}

/// The maximum length of one part of the URI, the same as that of a DNS name.
const MAX_PART_BYTES: usize = 253;

fn is_valid_part(text: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    !text.is_empty() && text.len() <= MAX_PART_BYTES && text.chars().all(allowed)
}

impl Subject {
    /// The URI of this subject in a cluster.
    pub fn uri(&self, cluster: &str) -> String {
        format!("muster://{cluster}/{self}")
    }

    /// Returns whether the subject is valid in a certificate.
    pub fn is_valid(&self) -> bool {
        match self {
            Self::Member { id } => *id != 0,
            Self::Agent { node, agent } => is_valid_part(node) && is_valid_part(agent),
            Self::User { name } => is_valid_part(name),
        }
    }

    /// Reads the URI of a subject of `cluster`.
    ///
    /// # Errors
    /// If it is not a subject, or one of another cluster.
    pub fn parse(uri: &str, cluster: &str) -> Result<Self, Error> {
        let invalid = || Error::Uri(uri.chars().take(MAX_PART_BYTES).collect());
        let rest = uri.strip_prefix("muster://").ok_or_else(invalid)?;
        let (theirs, path) = rest.split_once('/').ok_or_else(invalid)?;
        let parts: Vec<&str> = path.split('/').collect();
        if !is_valid_part(theirs) || !parts.iter().all(|part| is_valid_part(part)) {
            return Err(invalid());
        }
        let subject = match parts[..] {
            ["member", id] => {
                let number: u64 = id.parse().map_err(|_| invalid())?;
                // A subject has one spelling: no +7 and no 007.
                if number.to_string() != id || number == 0 {
                    return Err(invalid());
                }
                Self::Member { id: number }
            }
            ["agent", node, agent] => Self::Agent { node: node.into(), agent: agent.into() },
            ["user", name] => Self::User { name: name.into() },
            _ => return Err(invalid()),
        };
        if theirs != cluster {
            return Err(Error::Cluster { theirs: theirs.into(), ours: cluster.into() });
        }
        Ok(subject)
    }

    /// The cluster in a certificate (DER). Does not check its signature.
    ///
    /// # Errors
    /// If it is not a certificate of a Muster cluster.
    pub fn cluster_of(der: &[u8]) -> Result<String, Error> {
        let (uri, _) = uri_of(der)?;
        let rest = uri.strip_prefix("muster://").and_then(|rest| rest.split_once('/'));
        let (cluster, _) = rest.ok_or_else(|| Error::Uri(uri.clone()))?;
        Ok(cluster.to_owned())
    }

    /// The subject of a certificate (DER). Does not check its signature.
    ///
    /// # Errors
    /// If it has no subject in `cluster`.
    pub fn of_certificate(der: &[u8], cluster: &str) -> Result<Self, Error> {
        Self::with_issuance(der, cluster).map(|(subject, _)| subject)
    }

    /// As [`Subject::of_certificate`], with its issuance.
    pub(crate) fn with_issuance(der: &[u8], cluster: &str) -> Result<(Self, Issuance), Error> {
        let (uri, issued) = uri_of(der)?;
        Ok((Self::parse(&uri, cluster)?, issued))
    }
}

/// The URI of a certificate, and its issuance.
fn uri_of(der: &[u8]) -> Result<(String, Issuance), Error> {
    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| Error::Unreadable)?;
    let names = certificate.subject_alternative_name().map_err(|_| Error::Unreadable)?;
    let names = names.map(|names| &names.value.general_names[..]).unwrap_or_default();
    let uris: Vec<&str> = names
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        })
        .collect();
    let [uri] = uris[..] else { return Err(Error::Uris(uris.len())) };

    let valid_from = certificate.validity().not_before.timestamp();
    let time = valid_from + i64::try_from(CLOCK_SKEW_ALLOWANCE.as_secs()).unwrap_or(0);
    let mut units = certificate.subject().iter_organizational_unit();
    let log_index =
        units.find_map(|unit| unit.as_str().ok()?.strip_prefix(LOG_INDEX_PREFIX)?.parse().ok());
    Ok((uri.to_owned(), Issuance { time, log_index }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_has_one_spelling() {
        let subjects = [
            Subject::Member { id: 7 },
            Subject::Agent { node: "gpu-1.lab".into(), agent: "a1-b2".into() },
            Subject::User { name: "ada".into() },
        ];
        for subject in subjects {
            assert!(subject.is_valid());
            assert_eq!(Subject::parse(&subject.uri("c-1"), "c-1"), Ok(subject));
        }
    }

    #[test]
    fn invalid_subjects_are_refused() {
        let invalid = [
            "",
            "muster://",
            "muster://c",
            "muster://c/",
            "https://c/member/7",
            "muster://c/member/",
            "muster://c/member/0",
            "muster://c/member/007",
            "muster://c/member/+7",
            "muster://c/member/7/8",
            "muster://c/agent/n",
            "muster://c/agent//a",
            "muster://c/agent/n/a/b",
            "muster://c/agent/n%2Fx/a",
            "muster://c/user/a b",
            "muster://c/root/x",
            "muster:///member/7",
            "MUSTER://c/member/7",
        ];
        for uri in invalid {
            assert!(matches!(Subject::parse(uri, "c"), Err(Error::Uri(_))), "{uri}");
        }
        let other = Subject::parse("muster://d/member/7", "c");
        assert_eq!(other, Err(Error::Cluster { theirs: "d".into(), ours: "c".into() }));
    }

    #[test]
    fn random_bytes_are_not_a_certificate() {
        let mut noise = 1u64;
        for length in 0..300 {
            let bytes: Vec<u8> = (0..length)
                .map(|_| {
                    noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    (noise >> 56) as u8
                })
                .collect();
            assert!(Subject::of_certificate(&bytes, "c").is_err());
        }
    }
}
