//! Turns encryption on, and changes its key. Each step is one command that follows from the
//! records, so a new leader continues where the old one stopped.

use muster_model::{GangPhase, Reason, ReplicaId, ReplicaPhase};

use super::records::{encrypt_contents, encrypt_object};
use super::{Encryption, EncryptionPhase, KeyId, Protected as _};
use crate::command::Accepted;
use crate::draft::Draft;
use crate::lifecycle;

/// How many former keys are remembered for members that were away while they were replaced.
const MAX_FORMER_KEYS: usize = 64;
/// One command rewrites no further record once it has rewritten this many bytes.
const REWRITE_BYTES: usize = 512 << 10;

/// See [`crate::Body::Encryption`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EncryptionCommand {
    /// Makes `key` the current key. Does nothing unless the current one is `replaces`, so that a
    /// retry does not rotate twice.
    UseKey { key: KeyId, replaces: Option<KeyId> },
    /// Encrypts some of the records that do not have the current key.
    Rewrite,
    /// Sends the gangs whose values have become unreadable while they prepare back to the queue.
    EvictUnreadable,
}

pub(crate) fn decide(
    draft: &mut Draft<'_>,
    command: &EncryptionCommand,
) -> Result<Accepted, Reason> {
    match command {
        EncryptionCommand::UseKey { key, replaces } => use_key(draft, key, replaces.as_ref()),
        EncryptionCommand::Rewrite => rewrite(draft)?,
        EncryptionCommand::EvictUnreadable => evict_unreadable(draft),
    }
    Ok(Accepted::Done)
}

fn use_key(draft: &mut Draft<'_>, key: &KeyId, replaces: Option<&KeyId>) {
    let old = draft.encryption();
    if old.map(|old| &old.key) != replaces {
        return;
    }

    let mut former_keys = old.map(|old| old.former_keys.clone()).unwrap_or_default();
    former_keys.extend(replaces.cloned());
    if former_keys.len() > MAX_FORMER_KEYS {
        former_keys.remove(0);
    }
    let phase = EncryptionPhase::Rewriting;
    draft.set_encryption(Encryption { key: key.clone(), since: draft.now, former_keys, phase });
}

fn rewrite(draft: &mut Draft<'_>) -> Result<(), Reason> {
    let base = draft.base;
    let Some(encryption) = base.encryption() else { return Ok(()) };
    let key = &encryption.key;
    let missing = || Reason::EncryptionKeyMissing { key: key.to_string() };

    let mut bytes = 0;
    let mut secrets = base.secrets().filter(|(_, secret)| secret.awaits(key));
    while bytes < REWRITE_BYTES
        && let Some((name, secret)) = secrets.next()
    {
        bytes += secret.json.len();
        let secret = encrypt_object(base.keys(), key, name, secret.clone()).ok_or_else(missing)?;
        draft.set_object(name.clone(), Some(secret));
    }

    let mut copies = base.tables().contents.iter().filter(|(_, contents)| contents.awaits(key));
    while bytes < REWRITE_BYTES
        && let Some((job, contents)) = copies.next()
    {
        let contents =
            encrypt_contents(base.keys(), key, *job, &contents.objects).ok_or_else(missing)?;
        bytes += contents.ciphertext().map_or(0, |ciphertext| ciphertext.bytes.len());
        draft.set_contents(*job, Some(contents));
    }

    // The phase always passes through `Rewriting`, so that its end has a new index to purge up to.
    let phase = match encryption.phase {
        _ if bytes > 0 => EncryptionPhase::Rewriting,
        EncryptionPhase::Rewriting => EncryptionPhase::Rewritten,
        unchanged => unchanged,
    };
    draft.set_encryption(Encryption { phase, ..encryption.clone() });
    Ok(())
}

fn evict_unreadable(draft: &mut Draft<'_>) {
    const CAUSE: &str = "the coordinator has lost the key of a Secret that the job uses";
    let base = draft.base;
    for job in base.jobs_with_unreadable_contents() {
        let is_running = draft.expect_gang(job).phase == GangPhase::Running;
        if is_running && lifecycle::array::is_array(draft, job) {
            let replicas = base.replicas_of(job);
            let preparing = replicas.filter(|(_, replica)| replica.phase == ReplicaPhase::Assigned);
            let preparing: Vec<ReplicaId> = preparing.map(|(id, _)| id).collect();
            lifecycle::array::evict(draft, &preparing, CAUSE, None);
        } else {
            lifecycle::evict(draft, job, CAUSE.to_owned(), None);
        }
    }
}
