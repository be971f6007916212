//! Why the coordinator refuses a request. Every reason has a code with a page in
//! `docs/reference/errors/`, and a message that says what is wrong and what to do.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::access::{TokenFault, TokenId};
use crate::checkpoint::{CheckpointId, NoCheckpoint};
use crate::error_code::ErrorCode;
use crate::field_error::FieldError;
use crate::ids::{MemberId, ObjectKey};
use crate::names::{JobKey, NodeName};
use crate::person::PersonFault;
use crate::unreadable::UnreadableManifest;

/// Why a command was refused. A refused command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The manifest has invalid fields.
    Invalid {
        /// The object, as `Kind name`.
        object: String,
        /// All errors.
        errors: Vec<FieldError>,
    },
    /// A job of that name exists.
    AlreadyExists { job: JobKey },
    /// There is no such job.
    JobNotFound { job: JobKey },
    /// There is no such node.
    NodeNotFound { node: String },
    /// Immutable fields would change.
    Immutable {
        job: JobKey,
        /// One error for each immutable field.
        errors: Vec<FieldError>,
    },
    /// The job is being deleted.
    BeingDeleted { job: JobKey },
    /// The job has ended, so the change would have no effect.
    Finished { job: JobKey },
    /// The state has changed since a placement was planned.
    StalePlan {
        /// What has changed.
        #[serde(rename = "why")]
        reason: String,
    },
    /// The node is reachable; its agent must be stopped first.
    NodeInUse { node: NodeName },
    /// The node is not cordoned, so an evicted gang could return to it at once.
    NodeNotCordoned { node: NodeName },
    /// The job's restart policy does not allow its gang to start again.
    #[serde(rename = "NotToRestart")]
    RestartForbidden { job: JobKey },
    /// A checkpoint cannot be requested from the job.
    CannotCheckpoint {
        #[serde(rename = "why")]
        reason: NoCheckpoint,
    },
    /// A running job may be resuming from the checkpoint.
    CheckpointInUse { checkpoint: CheckpointId },
    /// Data on a node cannot be moved or deleted.
    DataRefused {
        /// The data and its node.
        data: String,
        reason: crate::data::DataRefusal,
    },
    /// A checkpoint cannot be pinned.
    CannotPin { reason: crate::pins::NoPin },
    /// Labels or taints already have other values.
    #[serde(rename = "NodeHasOther")]
    NodeValueConflict {
        node: NodeName,
        /// The labels or taints with their values.
        #[serde(rename = "what")]
        existing: Vec<String>,
    },
    /// The node has no such taints.
    TaintNotFound { node: NodeName, taints: Vec<String> },
    /// There is no such member of the coordinator.
    MemberNotFound { member: MemberId },
    /// Another member has this address.
    MemberAddressTaken {
        /// The member that has the address.
        member: MemberId,
        address: String,
    },
    /// The cluster has the maximum number of members. More would make it slower, not safer.
    TooManyMembers { limit: usize },
    /// This is the last member.
    LastMember { member: MemberId },
    /// The manifest has the uid or version of another object.
    Conflict {
        job: JobKey,
        /// A description of the difference.
        #[serde(rename = "why")]
        reason: String,
    },
    /// The change does not fit into one log entry.
    TooLarge {
        /// The approximate size of the change in bytes.
        bytes: usize,
        /// The largest size of an entry.
        limit: usize,
    },
    /// A token is not valid.
    TokenRefused { fault: TokenFault },
    /// The token already exists.
    TokenExists { token: TokenId },
    /// There is no such token.
    TokenNotFound { token: TokenId },
    /// The object already exists.
    ObjectExists { object: ObjectKey },
    /// There is no such object.
    ObjectNotFound { object: ObjectKey },
    /// The command depends on a manifest that does not parse.
    Unreadable(UnreadableManifest),
    /// The leader lacks the key that a Secret is encrypted with.
    SecretUnreadable { object: ObjectKey, key: String },
    /// A manifest was derived from a Secret whose key was missing, and so lacks its values.
    CopyOfUnreadableSecret { object: ObjectKey },
    /// The leader lacks the key with which Secrets are written.
    EncryptionKeyMissing { key: String },
    /// The namespace is being deleted, so nothing can be created in it.
    #[serde(rename = "NamespaceEnding")]
    NamespaceTerminating { namespace: String },
    /// A quota of the namespace would be exceeded.
    QuotaExceeded {
        /// The quota's name.
        quota: String,
        /// Each limit that would be exceeded, with the requested and the used amount.
        over: Vec<String>,
    },
    /// A command about a person or their credentials is not possible.
    Person { fault: PersonFault },
    /// There are too many tokens.
    TooManyTokens { limit: usize },
    /// Some members of the coordinator run a version that cannot read what the command would write.
    MembersTooOld {
        /// The version that all members need.
        needed: String,
        /// The feature that needs that version, such as `checkpoints`.
        #[serde(default)]
        feature: String,
    },
    /// A member is older than the previous release.
    MemberOutdated {
        /// Its version, and how to upgrade it.
        reason: String,
    },
    /// Another agent has registered this name.
    NodeNameTaken {
        /// The requested node name.
        node: NodeName,
        /// The address of that agent.
        address: String,
    },
}

impl From<PersonFault> for Reason {
    fn from(fault: PersonFault) -> Self {
        Self::Person { fault }
    }
}

impl From<UnreadableManifest> for Reason {
    fn from(error: UnreadableManifest) -> Self {
        Self::Unreadable(error)
    }
}

impl Reason {
    /// The code of this reason.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Invalid { .. } => ErrorCode::INVALID_MANIFEST,
            Self::Unreadable(_) => ErrorCode::UNREADABLE_MANIFEST,
            Self::AlreadyExists { .. } => ErrorCode::ALREADY_EXISTS,
            Self::JobNotFound { .. } | Self::NodeNotFound { .. } => ErrorCode::NOT_FOUND,
            Self::Immutable { .. } => ErrorCode::IMMUTABLE_FIELD,
            Self::BeingDeleted { .. } | Self::NamespaceTerminating { .. } => {
                ErrorCode::BEING_DELETED
            }
            Self::Finished { .. } => ErrorCode::JOB_ENDED,
            Self::StalePlan { .. } | Self::Conflict { .. } => ErrorCode::CONFLICT,
            Self::NodeInUse { .. } => ErrorCode::NODE_IN_USE,
            Self::NodeNotCordoned { .. } | Self::RestartForbidden { .. } => ErrorCode::CANNOT_EVICT,
            Self::CannotCheckpoint { .. }
            | Self::CannotPin { .. }
            | Self::CheckpointInUse { .. } => ErrorCode::CHECKPOINT_REFUSED,
            Self::DataRefused { .. } => ErrorCode::DATA_REFUSED,
            Self::SecretUnreadable { .. }
            | Self::CopyOfUnreadableSecret { .. }
            | Self::EncryptionKeyMissing { .. } => ErrorCode::ENCRYPTION_KEY_MISSING,
            Self::NodeValueConflict { .. } => ErrorCode::NEEDS_OVERWRITE,
            Self::TaintNotFound { .. } => ErrorCode::NOT_FOUND,
            Self::NodeNameTaken { .. } => ErrorCode::NODE_NAME_TAKEN,
            Self::MemberNotFound { .. } => ErrorCode::NOT_FOUND,
            Self::MemberAddressTaken { .. }
            | Self::TooManyMembers { .. }
            | Self::LastMember { .. } => ErrorCode::INVALID_MEMBER_CHANGE,
            Self::MembersTooOld { .. } | Self::MemberOutdated { .. } => ErrorCode::MEMBERS_TOO_OLD,
            Self::TooLarge { .. } => ErrorCode::CHANGE_TOO_LARGE,
            Self::TokenRefused { .. } => ErrorCode::JOIN_TOKEN_REFUSED,
            Self::TokenExists { .. } | Self::ObjectExists { .. } => ErrorCode::ALREADY_EXISTS,
            Self::TokenNotFound { .. } | Self::ObjectNotFound { .. } => ErrorCode::NOT_FOUND,
            Self::Person { fault } => fault.code(),
            Self::TooManyTokens { .. } => ErrorCode::TOO_MANY_TOKENS,
            Self::QuotaExceeded { .. } => ErrorCode::QUOTA_EXCEEDED,
        }
    }
}

impl fmt::Display for Reason {
    #[expect(clippy::too_many_lines, reason = "one message for each variant")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid { object, errors } => {
                write!(f, "{object} is invalid:")?;
                write_errors(f, errors)
            }
            Self::AlreadyExists { job } => write!(
                f,
                "{job} already exists; use `muster apply` to change it, another name, or delete it \
                 first"
            ),
            Self::JobNotFound { job } => {
                write!(
                    f,
                    "{job} not found; `muster get` lists the jobs, and -n selects a namespace"
                )
            }
            Self::NodeNotFound { node } => {
                write!(f, "node {node:?} not found; `muster nodes` lists all nodes")
            }
            Self::Immutable { job, errors } => {
                write!(
                    f,
                    "{job} cannot be changed in these fields after its creation; delete it and \
                     create it again:"
                )?;
                write_errors(f, errors)
            }
            Self::BeingDeleted { job } => write!(
                f,
                "{job} is being deleted; wait until it is gone (`muster wait --for=delete`) and \
                 try again"
            ),
            Self::Finished { job } => {
                write!(
                    f,
                    "{job} has ended; `muster resume` continues it, or delete it and create \
                    it again"
                )
            }
            Self::StalePlan { reason } => write!(f, "the plan is out of date: {reason}"),
            Self::NodeInUse { node } => {
                write!(f, "node {node} is reachable; stop its agent before you remove it")
            }
            Self::DataRefused { data, reason } => write!(f, "{data}: {reason}"),
            Self::NodeNotCordoned { node } => write!(
                f,
                "node {node} is schedulable, so an evicted gang could return to it at once; cordon \
                 it first with `muster nodes cordon {node}`"
            ),
            Self::CannotCheckpoint { reason } => {
                write!(f, "the job cannot save a checkpoint: {reason}")
            }
            Self::CannotPin { reason } => write!(f, "the pin cannot be changed: {reason}"),
            Self::CheckpointInUse { checkpoint } => write!(
                f,
                "{checkpoint} is the latest checkpoint of a job whose ranks are running or still \
                 stopping; suspend the job, and try again when they have stopped"
            ),
            Self::RestartForbidden { job } => write!(
                f,
                "{job} has restartPolicy Never, but an evicted gang starts again on other nodes; \
                 use --force to allow that, or wait until the job has ended"
            ),
            Self::NodeValueConflict { node, existing } => write!(
                f,
                "node {node} already has {}; use --overwrite to replace that",
                existing.join(", ")
            ),
            Self::TaintNotFound { node, taints } => {
                write!(f, "node {node} has no taint {}", taints.join(" or "))
            }
            Self::MemberNotFound { member } => {
                write!(f, "member {member} not found; `muster members` lists all members")
            }
            Self::MemberAddressTaken { member, address } => write!(
                f,
                "member {member} already uses the address {address}; remove it first with `muster \
                 members remove {member}`, or set another address for this one with --advertise"
            ),
            Self::TooManyMembers { limit } => write!(
                f,
                "a cluster has at most {limit} members, and three or five are best; remove one \
                 first"
            ),
            Self::LastMember { member } => {
                write!(f, "member {member} is the last one; add another before you remove it")
            }
            Self::Conflict { job, reason } => {
                write!(f, "{job} is not the one in the manifest: {reason}")
            }
            Self::TooLarge { bytes, limit } => write!(
                f,
                "the change is too large: {bytes} bytes of records, and one log entry can have \
                 {limit}; use fewer replicas, smaller manifests or fewer documents at a time"
            ),
            Self::TokenRefused { fault } => f.write_str(match fault {
                TokenFault::Unknown => {
                    "the token is unknown: it was removed, is damaged, or belongs to another \
                     cluster; an admin can create a new one with `muster token create`"
                }
                TokenFault::Expired => {
                    "the token has expired; an admin can create a new one with `muster token \
                     create`, and a longer --ttl if necessary"
                }
                TokenFault::Used => {
                    "the token has been used as often as allowed; if that was not you, remove the \
                     machines that joined with it; create a new one with `muster token create`"
                }
                TokenFault::OtherRole => {
                    "the token is for another role; create one with `muster token create --role \
                     agent` or `--role member`"
                }
            }),
            Self::TokenExists { token } => {
                write!(f, "token {token} already exists; remove it first, or choose another name")
            }
            Self::TokenNotFound { token } => {
                write!(f, "token {token} not found; `muster token list` lists all tokens")
            }
            Self::ObjectExists { object } => {
                write!(f, "{object} already exists; change it, or choose another name")
            }
            Self::ObjectNotFound { object } => write!(f, "{object} not found"),
            Self::Unreadable(error) => write!(f, "{error}"),
            Self::SecretUnreadable { object, key } => write!(
                f,
                "{object} cannot be read, because its encryption key {key} is missing; put the \
                 key back, or delete the Secret and create it again"
            ),
            Self::CopyOfUnreadableSecret { object } => write!(
                f,
                "the manifest of {object} is a copy of a Secret whose encryption key is missing, \
                 and lacks its values; delete the Secret and create it again"
            ),
            Self::EncryptionKeyMissing { key } => write!(
                f,
                "Secrets cannot be written, because the encryption key {key} is missing and has \
                 not been replaced yet; try again, or see `muster encryption`"
            ),
            Self::NamespaceTerminating { namespace } => write!(
                f,
                "namespace {namespace} is being deleted; wait until it is gone, or use another one"
            ),
            Self::QuotaExceeded { quota, over } => write!(
                f,
                "exceeded quota: {quota}, {}; wait until other jobs have ended, request less, or \
                 ask for a higher quota",
                over.join("; ")
            ),
            Self::Person { fault } => write!(f, "{fault}"),
            Self::TooManyTokens { limit } => {
                write!(
                    f,
                    "there are already {limit} tokens; remove some with `muster token \
                    remove`"
                )
            }
            Self::MemberOutdated { reason } => f.write_str(reason),
            Self::MembersTooOld { needed, feature } => write!(
                f,
                "every member of the coordinator needs version {needed} or newer for {feature}; \
                 `muster members` shows their versions. Upgrade the older ones and try again"
            ),
            Self::NodeNameTaken { node, address } => write!(
                f,
                "the name {node} belongs to another agent, last seen at {address}; set another \
                 name with --node-name, or, if that machine will not return, release the name with \
                 `muster nodes remove {node}`"
            ),
        }
    }
}

fn write_errors(f: &mut fmt::Formatter<'_>, errors: &[FieldError]) -> fmt::Result {
    errors.iter().try_for_each(|error| write!(f, "\n  {error}"))
}

impl std::error::Error for Reason {}
