//! Copies the outputs of a listing to this machine. Only what the destination lacks is transferred.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use muster_blobs::Digest;
use muster_outputs::versions::Kind;
use muster_outputs::{Rivals, is_bookkeeping};
use muster_proto::v1::outputs_question::Operation;
use tokio::task::spawn_blocking;

use super::ask::Failure;
use super::listing::{Listing, MAX_CONCURRENT_QUESTIONS};
use super::{Error, Gap, entry_without_content, join};
use crate::tree::chunks::ChunkReader;
use crate::tree::{self, Links, Missed, OnBytes, Staging, require_room};

/// How often a file is read if it changes meanwhile.
const MAX_ATTEMPTS: usize = 3;

/// A download of a listing.
pub struct Download {
    /// The absolute path that the listing's directory or file gets.
    pub to: PathBuf,
    pub rivals: Rivals,
    pub on_bytes: OnBytes,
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

        let staging = Staging::for_download(&self.to, Arc::clone(&self.on_bytes))?;
        let receiver = staging.receiver();
        if listing.path.is_none() {
            receiver.create_directories("".as_ref())?;
        }
        for (position, place) in &places {
            if let Some(entry) = entry_without_content(&listing.outputs[*position], place) {
                receiver.add(&entry, &mut io::empty())?;
            }
        }

        let is_file =
            |position: &usize| matches!(listing.outputs[*position].kind, Kind::File { .. });
        let mut wanted: Vec<usize> = places.keys().copied().filter(is_file).collect();
        let present = self.find_present(&listing, &places, &wanted).await?;
        wanted.retain(|position| !present.contains(position));

        result.transferred_bytes = wanted.iter().map(|at| listing.outputs[*at].size()).sum();
        require_room(&self.to, result.transferred_bytes)?;
        for (position, reason) in self.transfer(&listing, &places, &staging, wanted).await? {
            let output = &listing.outputs[position];
            let node = &listing.nodes[output.nodes[0]];
            places.remove(&position);
            result.gaps.push(node.file_gap(&listing.path_of(output), reason.to_string()));
        }

        // A single file is not staged if it is already there, or has not arrived.
        if !staging.is_empty()? {
            let links = if listing.path.is_none() { Links::FollowOwn } else { Links::Refuse };
            staging.merge_with(links)?;
        }
        for position in places.keys() {
            let output = &listing.outputs[*position];
            result.files += usize::from(output.kind.is_file_or_link());
            result.bytes += output.size();
        }
        Ok(result)
    }

    /// Returns the files that the destination already has.
    async fn find_present(
        &self,
        listing: &Listing,
        places: &Places,
        files: &[usize],
    ) -> io::Result<BTreeSet<usize>> {
        let mut candidates = BTreeMap::new();
        for position in files {
            let path = join(&self.to, &places[position]);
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
            let digest = |path: &PathBuf| File::open(path).and_then(Digest::of_reader).ok();
            let hashed = candidates.into_iter().map(|(at, path)| (at, digest(&path)));
            hashed.collect::<Vec<_>>()
        });
        let remote = remote.await;

        let mut present = BTreeSet::new();
        for (position, own) in local.await? {
            if own.zip(remote.get(&position)).is_some_and(|(own, other)| own.to_bytes() == other) {
                present.insert(position);
            }
        }
        Ok(present)
    }

    /// Fetches files into `staging`, and returns those that have not arrived.
    async fn transfer(
        &self,
        listing: &Listing,
        places: &Places,
        staging: &Staging,
        mut wanted: Vec<usize>,
    ) -> Result<BTreeMap<usize, Missed>, Error> {
        let mut missed = BTreeMap::new();
        for _ in 0..MAX_ATTEMPTS {
            let mut questions = Vec::new();
            for (node, batch) in listing.batches(wanted) {
                questions.push(async move {
                    let files = listing.locations(&batch);
                    let paths: Vec<_> = batch.iter().map(|at| places[at].clone()).collect();
                    let receiver = staging.receiver();
                    let read = move |input: &mut ChunkReader| {
                        let mut missed = Vec::new();
                        let add =
                            |entry: &_, content: &mut dyn BufRead| receiver.add(entry, content);
                        for (at, reason) in tree::read_chosen(input, &paths, add)? {
                            receiver.remove(&paths[at])?;
                            missed.push((batch[at], reason));
                        }
                        Ok(missed)
                    };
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
