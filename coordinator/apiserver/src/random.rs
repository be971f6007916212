//! Random names and uids for new objects.

use muster_model::Uid;
use uuid::Uuid;

/// Returns five random letters and digits, as Kubernetes appends to `generateName`.
pub fn name_suffix() -> String {
    const ALPHABET: &[u8; 32] = b"bcdfghjklmnpqrstvwxz2456789aeiou";
    let random = Uuid::new_v4();
    random.as_bytes()[..5].iter().map(|byte| char::from(ALPHABET[usize::from(byte & 31)])).collect()
}

/// Returns a new random uid.
pub(crate) fn new_uid() -> Uid {
    Uid(Uuid::new_v4().to_string())
}
