//! Copies the outputs of a listing to this machine. Only what the destination lacks is transferred.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use muster_blobs::Digest;
use muster_disk::human_size;
use muster_outputs::versions::Kind;
use muster_outputs::{Output, Rivals, is_bookkeeping};
use muster_proto::v1::outputs_question::Operation;
use tokio::task::spawn_blocking;

use super::ask::Failure;
use super::destination::{Links, StagingDirectory, create_file, mark_downloaded_link};
use super::listing::{Listing, MAX_CONCURRENT_QUESTIONS};
use super::{Error, Gap, join, with_path};
use crate::tree::chunks::ChunkReader;
use crate::tree::{self, Missed};

/// How often a file is read if it changes meanwhile.
const MAX_ATTEMPTS: usize = 3;

/// The types of ext4, XFS and tmpfs. Others may compress, or only estimate their free space.
const EXACT_FILE_SYSTEMS: [rustix::fs::FsWord; 3] = [0xEF53, 0x5846_5342, 0x0102_1994];

/// A download of a listing.
pub struct Download {
    /// The absolute path that the listing's directory or file gets.
    pub to: PathBuf,
    pub rivals: Rivals,
    /// A directory from an earlier download, whose equal files are copied instead of transferred.
    pub earlier: Option<PathBuf>,
    /// Gets the length of each piece that arrives.
    pub on_bytes: Arc<dyn Fn(usize) + Send + Sync>,
}

/// The result of a download.
#[derive(Debug, Clone, Default)]
pub struct Downloaded {
    /// The files and links that the destination now has, and their size.
    pub files: usize,
    pub bytes: u64,
    /// The part of `bytes` that was transferred.
    pub transferred_bytes: u64,
    /// The paths of which several nodes have different versions.
    pub contested: Vec<PathBuf>,
    /// What is missing. Everything else is in place.
    pub gaps: Vec<Gap>,
}

/// The outputs that have a place, by their positions in the listing.
type Places = BTreeMap<usize, PathBuf>;

impl Download {
    /// Assembles the files beside the destination, and then moves them there. An existing file is
    /// only ever replaced by a whole one.
    ///
    /// # Errors
    /// If the destination cannot be written, or a node fails during the transfer. The destination
    /// is unchanged then.
    pub async fn run(&self, mut listing: Listing) -> Result<Downloaded, Error> {
        listing.join_equal_versions().await;
        let mut result = Downloaded { gaps: listing.gaps.clone(), ..Downloaded::default() };
        let mut places = Places::new();
        for (position, place) in listing.places(self.rivals).into_iter().enumerate() {
            let output = &listing.outputs[position];
            let is_spare = place.is_none() && is_bookkeeping(&listing.path_of(output));
            if place != Some(output.location.shown()) && !is_spare {
                result.contested.push(listing.path_of(output));
            }
            places.extend(place.map(|place| (position, place)));
        }
        result.contested.dedup();

        let staging = StagingDirectory::new(&self.to)?;
        let top = staging.path().join("data");
        if listing.path.is_none() {
            fs::create_dir(&top)?;
        }
        for (position, place) in &places {
            create_entry(&listing.outputs[*position], &join(&top, place))?;
        }

        let is_file =
            |position: &usize| matches!(listing.outputs[*position].kind, Kind::File { .. });
        let mut wanted: Vec<usize> = places.keys().copied().filter(is_file).collect();
        let present = self.find_present(&listing, &places, &wanted).await?;
        wanted.retain(|position| !present.contains_key(position));
        if self.earlier.is_some() {
            for (position, source) in present {
                fs::copy(&source, join(&top, &places[&position])).map_err(with_path(&source))?;
            }
        }

        result.transferred_bytes = wanted.iter().map(|at| listing.outputs[*at].size()).sum();
        require_room(&self.to, result.transferred_bytes)?;
        for (position, reason) in self.transfer(&listing, &places, &top, wanted).await? {
            let output = &listing.outputs[position];
            let node = &listing.nodes[output.nodes[0]];
            places.remove(&position);
            result.gaps.push(node.file_gap(&listing.path_of(output), reason.to_string()));
        }

        // A single file is not staged if it is already there, or has not arrived.
        if top.symlink_metadata().is_ok() {
            let links = if listing.path.is_none() { Links::FollowOwn } else { Links::Refuse };
            staging.commit_with(links, &self.to)?;
        }
        for position in places.keys() {
            let output = &listing.outputs[*position];
            result.files += usize::from(output.kind.is_file_or_link());
            result.bytes += output.size();
        }
        Ok(result)
    }

    /// Returns the files that this machine already has, with their paths.
    async fn find_present(
        &self,
        listing: &Listing,
        places: &Places,
        files: &[usize],
    ) -> io::Result<BTreeMap<usize, PathBuf>> {
        let base = self.earlier.as_ref().unwrap_or(&self.to);
        let mut candidates = BTreeMap::new();
        for position in files {
            let path = join(base, &places[position]);
            let output = &listing.outputs[*position];
            let is_alike = |found: fs::Metadata| {
                let mode = found.permissions().mode() & 0o777;
                found.is_file() && found.len() == output.size() && mode == output.mode
            };
            if path.symlink_metadata().is_ok_and(is_alike) {
                candidates.insert(*position, path);
            }
        }

        // Ranks write files of one size at the same moment, so times cannot tell them apart.
        let remote = listing.digests(candidates.keys().copied().collect());
        let local = spawn_blocking(move || {
            let digest = |path: &Path| File::open(path).and_then(Digest::of_reader).ok();
            let hashed = candidates.into_iter().map(|(at, path)| (at, digest(&path), path));
            hashed.collect::<Vec<_>>()
        });
        let remote = remote.await;

        let mut present = BTreeMap::new();
        for (position, own, path) in local.await? {
            if own.zip(remote.get(&position)).is_some_and(|(own, other)| own.to_bytes() == other) {
                present.insert(position, path);
            }
        }
        Ok(present)
    }

    /// Fetches files into `top`, and returns those that have not arrived.
    async fn transfer(
        &self,
        listing: &Listing,
        places: &Places,
        top: &Path,
        mut wanted: Vec<usize>,
    ) -> Result<BTreeMap<usize, Missed>, Error> {
        let mut missed = BTreeMap::new();
        for _ in 0..MAX_ATTEMPTS {
            let mut questions = Vec::new();
            for (node, batch) in listing.batches(wanted) {
                questions.push(async move {
                    let files = listing.locations(&batch);
                    let targets = batch.iter().map(|at| (*at, places[at].clone())).collect();
                    let receiver = Receiver {
                        top: top.to_owned(),
                        to: self.to.clone(),
                        on_bytes: Arc::clone(&self.on_bytes),
                    };
                    let read = move |input: &mut ChunkReader| receiver.read(input, targets);
                    node.ask(Operation::Read, listing.path.as_deref(), &files, read).await
                });
            }

            missed.retain(|_, reason| *reason != Missed::Changed);
            let mut answers = stream::iter(questions).buffer_unordered(MAX_CONCURRENT_QUESTIONS);
            while let Some(answer) = answers.next().await {
                match answer {
                    Ok(more) => missed.extend(more),
                    Err(Failure::Node(gap)) => return Err(Error::Incomplete(vec![gap])),
                    Err(Failure::Local(error)) => return Err(error.into()),
                }
            }

            let changed = missed.iter().filter(|(_, reason)| **reason == Missed::Changed);
            wanted = changed.map(|(position, _)| *position).collect();
        }
        Ok(missed)
    }
}

/// Fails if a copy certainly does not fit on the file system of its destination.
///
/// # Errors
/// Of the kind [`io::ErrorKind::StorageFull`].
pub fn require_room(to: &Path, bytes: u64) -> io::Result<()> {
    let Some(disk) = to.ancestors().find_map(|path| rustix::fs::statfs(path).ok()) else {
        return Ok(());
    };
    // This includes the blocks that are reserved for root. A tmpfs without a limit has no size.
    let free = disk.f_bfree.saturating_mul(disk.f_bsize as u64);
    if bytes <= free || disk.f_blocks == 0 || !EXACT_FILE_SYSTEMS.contains(&disk.f_type) {
        return Ok(());
    }
    let message = format!(
        "No space left: the copy needs {}, and the disk of {} has {} free; copy a part, or choose \
         another destination",
        human_size(bytes),
        to.display(),
        human_size(free)
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

/// Creates a directory or a link, or the directory of a file.
fn create_entry(output: &Output, path: &Path) -> io::Result<()> {
    if output.kind == Kind::Directory {
        fs::create_dir_all(path)?;
        // Its entries follow, so it must be writable.
        return fs::set_permissions(path, Permissions::from_mode(output.mode | 0o700));
    }

    fs::create_dir_all(path.parent().unwrap_or(path))?;
    match &output.kind {
        Kind::Link(target) => symlink(target, path).and_then(|()| mark_downloaded_link(path)),
        _ => Ok(()),
    }
}

/// Writes the files of one answer.
struct Receiver {
    top: PathBuf,
    /// The destination, for messages.
    to: PathBuf,
    on_bytes: Arc<dyn Fn(usize) + Send + Sync>,
}

impl Receiver {
    fn read(&self, input: &mut ChunkReader, targets: Places) -> io::Result<Vec<(usize, Missed)>> {
        let mut missed = Vec::new();
        for (position, place) in targets {
            let path = join(&self.top, &place);
            let verdict = tree::read_file(input, |attributes, content| {
                create_file(&path, attributes, content, &*self.on_bytes)
            });
            if let Err(reason) = verdict.map_err(with_path(&join(&self.to, &place)))? {
                muster_disk::optional(&path, fs::remove_file(&path))?;
                missed.push((position, reason));
            }
        }
        Ok(missed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_exceeds_the_disk_is_refused() {
        let to = Path::new("/dev/shm/not/yet/there");
        require_room(to, 1).unwrap();
        assert_eq!(require_room(to, u64::MAX).unwrap_err().kind(), io::ErrorKind::StorageFull);
        require_room(Path::new("/proc/other"), u64::MAX).unwrap();
    }
}
