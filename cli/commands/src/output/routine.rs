//! The lines that describe the set-up of a run, such as its folder and its environment. A repeated
//! run prints only those that the previous one did not.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use muster_disk::{Durability, write_atomic_private};
use muster_folders::Digest;

use super::print_message;

/// How many commands are remembered.
const MAX_COMMANDS: usize = 200;

/// The digests of commands and of their lines, the most recent last.
type Remembered = Vec<(String, BTreeSet<String>)>;

static ROUTINE: Mutex<Option<Routine>> = Mutex::new(None);
static IS_REPEATED: AtomicBool = AtomicBool::new(false);

struct Routine {
    file: PathBuf,
    command: String,
    others: Remembered,
    before: BTreeSet<String>,
    now: BTreeSet<String>,
}

fn routine() -> MutexGuard<'static, Option<Routine>> {
    ROUTINE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn digest(text: &str) -> String {
    Digest::of(text.as_bytes()).digits()
}

/// Leaves out the lines that `file` has for this command. If it is unreadable, all are printed.
pub(crate) fn begin(file: PathBuf, command: &str) {
    let stored = muster_disk::parse_optional(&file, |bytes| serde_json::from_slice(bytes));
    let mut others: Remembered = stored.ok().flatten().unwrap_or_default();
    let command = digest(command);
    let own = others.iter().position(|(other, _)| *other == command);
    IS_REPEATED.store(own.is_some(), Ordering::Relaxed);
    let before = own.map(|index| others.remove(index).1).unwrap_or_default();
    *routine() = Some(Routine { file, command, others, before, now: BTreeSet::new() });
}

/// Whether this command has been run before.
pub(crate) fn is_repeated() -> bool {
    IS_REPEATED.load(Ordering::Relaxed)
}

/// Prints a line, unless the previous run had the same.
pub(crate) fn print(text: &str) {
    print_if_new(text, text);
}

/// Like [`print()`], for a line of which only `essence` has to be the same.
pub(crate) fn print_if_new(essence: &str, text: &str) {
    let is_known = routine().as_mut().is_some_and(|routine| {
        routine.now.insert(digest(essence));
        routine.before.contains(&digest(essence))
    });
    if !is_known {
        print_message(text);
    }
}

/// Remembers the lines of a run that has been submitted.
pub(crate) fn finish() -> io::Result<()> {
    let Some(Routine { file, command, mut others, now, .. }) = routine().take() else {
        return Ok(());
    };
    others.drain(..others.len().saturating_sub(MAX_COMMANDS - 1));
    others.push((command, now));
    write_atomic_private(&file, &serde_json::to_vec(&others)?, Durability::Buffered)
}
