//! Identifies the files that a run in place has read besides its code.
//!
//! The program only notes their sizes and times. They are hashed here, after it has ended.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use muster_folders::outputs::status_time;
use muster_folders::{Digest, has_secret_name};
use muster_model::observation::Input;
use muster_privileges::untrusted;

/// The file in which the program notes `SIZE MODIFIED CHANGED PATH`, each ended by a zero byte.
const NOTES_FILE: &str = "inputs";
const MAX_NOTES_BYTES: u64 = 256 << 10;
/// With these limits, the inputs take at most a quarter of the record of an observation.
const MAX_INPUTS: usize = 50;
const MAX_PATH_BYTES: usize = 200;
/// The end of a run waits for the digests, so a data set is known only by its size and time.
const MAX_HASHED_BYTES: u64 = 32 << 20;

/// Returns the first files that were noted in `opened`, by their paths from `directory`. `is_input`
/// gets each path, and when the file had last changed. The job has written the notes, so this must
/// run with its rights. Blocks.
pub(super) fn read(
    opened: &Path,
    directory: &Path,
    is_input: impl Fn(&Path, i64) -> bool,
) -> io::Result<BTreeMap<String, Input>> {
    let notes = match untrusted::read(&opened.join(NOTES_FILE), MAX_NOTES_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        notes => notes?,
    };

    let mut inputs = BTreeMap::new();
    let mut budget = MAX_HASHED_BYTES;
    for (mut input, changed_ns, path) in notes.split_inclusive(|byte| *byte == 0).filter_map(parse)
    {
        let name = path.strip_prefix(directory).unwrap_or(path).display().to_string();
        if inputs.len() == MAX_INPUTS {
            break;
        }
        if inputs.contains_key(&name) || name.len() > MAX_PATH_BYTES || !is_input(path, changed_ns)
        {
            continue;
        }
        // A digest would help to guess a short secret.
        if input.size <= budget && !Path::new(&name).ancestors().any(has_secret_name) {
            budget -= input.size;
            input.digest = digest_of(path, input.size, changed_ns).map(|it| it.to_string());
        }
        inputs.insert(name, input);
    }
    Ok(inputs)
}

fn parse(note: &[u8]) -> Option<(Input, i64, &Path)> {
    let mut fields = str::from_utf8(note.strip_suffix(&[0])?).ok()?.splitn(4, ' ');
    let size = fields.next()?.parse().ok()?;
    let input = Input { size, modified_ns: fields.next()?.parse().ok()?, digest: None };
    Some((input, fields.next()?.parse().ok()?, Path::new(fields.next()?)))
}

/// Returns `None` unless the file is still the one that the run has read.
fn digest_of(path: &Path, size: u64, changed_ns: i64) -> Option<Digest> {
    let file = untrusted::open(&path.canonicalize().ok()?).ok()?;
    let digest = Digest::of_reader(io::Read::take(&file, size)).ok()?;
    let metadata = file.metadata().ok()?;
    (metadata.len() == size && status_time(&metadata) == changed_ns).then_some(digest)
}
