//! Builds the listing of a job's outputs from the answers of its nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::{StreamExt as _, stream};
use muster_disk::human_size;
use muster_model::Generation;
use muster_outputs::in_place::Entry;
use muster_outputs::moved::aside_folder;
use muster_outputs::versions::{Absorbed, Kind, absorb};
use muster_outputs::{
    Area, Combined, Held, Location, NodeListing, Output, Rivals, TMP_FOLDER, combine,
    is_bookkeeping, is_missed, place,
};
use muster_proto::v1 as wire;
use muster_proto::v1::outputs_entry::Kind as WireKind;
use muster_proto::v1::outputs_question::Operation;

use super::ask::{Failure, Node, WithFilesInPlace, batches};
use super::scan::current_time;
use super::serve::DIGEST_BYTES;
use super::wire::{decode_entry, decode_fence, decode_path, read_message};
use super::{Error, Gap, join};
use crate::tree::chunks::ChunkReader;

/// How many questions are open at the same time.
pub(super) const MAX_CONCURRENT_QUESTIONS: usize = 8;
/// A reader holds the listings in memory, at about 600 bytes for each entry.
pub const MAX_ENTRIES_PER_NODE: usize = 2_000_000;
const MAX_NAMES_SHOWN: usize = 5;
/// The limit for the answer to [`JobNodes::written`], which is a summary.
const MAX_WRITTEN_BYTES: u64 = 4 << 20;

/// The SHA-256 of a file.
pub(super) type FileDigest = [u8; DIGEST_BYTES];

/// The nodes that may hold the outputs of a job, that of rank 0 first.
#[derive(Debug, Clone)]
pub struct JobNodes {
    pub nodes: Vec<Node>,
    /// Whether the job has a private workspace. Otherwise its nodes keep only what it left in
    /// `/tmp`.
    pub has_copies: bool,
    /// How many further nodes have run the job, and have been removed from the cluster.
    pub removed_nodes: u32,
    /// The limit for all nodes together. A node that exceeds it is always a gap in the listing.
    pub max_entries: usize,
}

/// The current versions of a job's files, or of those below one path.
#[derive(Debug, Clone)]
pub struct Listing {
    pub outputs: Vec<Output>,
    /// The files among [`Combined::remains`], if the whole job was listed.
    remains: Vec<Output>,
    /// The nodes to which the outputs refer by position.
    pub nodes: Vec<Node>,
    /// How far each node's clock is known to be ahead of this machine's, in nanoseconds.
    pub clock_offsets: Vec<i64>,
    /// What may be missing from `outputs`.
    pub gaps: Vec<Gap>,
    /// The nodes that do not answer, and whose files a restart has taken over. They may still have
    /// what a restart leaves behind, such as the files from `/tmp`.
    pub superseded: Vec<Gap>,
    /// The nodes that do not answer, and may have a later version of the one file that was listed.
    unchecked: Vec<Gap>,
    /// How many nodes with a copy of the job's folder have been removed from the cluster.
    removed_nodes: u32,
    /// The files of which several nodes have written a version, each with the node that has
    /// written the listed one.
    writers: Vec<(Location, String)>,
    /// For each node whose copy a move has joined with another, the entries that it never had.
    absent: BTreeMap<String, BTreeSet<Location>>,
    /// The other runs in place that have written some of the files.
    pub other_runs: Vec<wire::OtherRun>,
    /// Whether the job is a run in place that has written none of them.
    pub has_no_own_files: bool,
    /// When the run has written the largest of them, if its node knows.
    pub written_ns: Option<i64>,
    /// What the nodes are in doubt about.
    doubts: Vec<String>,
    /// The path that each node was asked for.
    pub(super) path: Option<PathBuf>,
}

/// A file or a link of a listing.
#[derive(Debug, Clone)]
pub struct Row<'l> {
    pub path: PathBuf,
    pub bytes: u64,
    /// The generation in which it was written, if the node has recorded that.
    pub generation: Option<Generation>,
    /// The names of the nodes that hold it.
    pub nodes: Vec<&'l str>,
}

/// The answer of one node.
#[derive(Default)]
struct Answered {
    header: wire::OutputsHeader,
    listing: NodeListing,
    closed: Vec<Location>,
    clock_offset: i64,
}

type Answers = Vec<Result<Answered, Failure>>;

impl JobNodes {
    /// Makes [`Self::list`] include what a run in place has written in the user's folders. Readers
    /// that decide about a deletion leave those files out, because the originals stay.
    #[must_use]
    pub fn with_files_in_place(mut self) -> Self {
        for node in &mut self.nodes {
            node.holder = Arc::new(WithFilesInPlace(Arc::clone(&node.holder)));
        }
        self
    }

    /// Asks the first node what the run has written in the user's folders, and where that is now.
    ///
    /// # Errors
    /// If there is no such node, or it does not answer.
    pub async fn written(&self) -> Result<Vec<Entry>, Error> {
        let node = self.nodes.first().ok_or_else(|| io::Error::other("its node was removed"))?;
        let read =
            |input: &mut ChunkReader| Ok(serde_json::from_reader(input.take(MAX_WRITTEN_BYTES))?);
        node.ask(Operation::Written, None, &[], read).await.map_err(|failure| match failure {
            Failure::Node(gap) => Error::Incomplete(vec![gap]),
            Failure::Local(error) => error.into(),
        })
    }

    /// Lists everything that the job has written.
    pub async fn list(&self) -> Listing {
        self.listing(None, self.ask_all(&self.nodes, None).await)
    }

    /// Lists a file or a directory of the job's workspace, including what was submitted. A file
    /// that the first node has is listed even if the others do not answer.
    ///
    /// # Errors
    /// If no node has the path, or none that answers.
    pub async fn list_path(&self, path: &Path) -> Result<Listing, Error> {
        let (first, others) = self.nodes.split_at(self.nodes.len().min(1));
        let mut answers = self.ask_all(first, Some(path)).await;
        let mut asked = path.to_owned();
        let first_has_file = matches!(&answers[..], [Ok(first)] if first.file().is_some());

        let is_spread = path.is_relative() && (self.has_copies || path.starts_with(TMP_FOLDER));
        if is_spread && !matches!(&answers[..], [Ok(first)] if first.is_sufficient()) {
            answers.extend(self.ask_all(others, Some(path)).await);

            // Only one node may have a link, while all have a part of its target.
            let found = answers.iter().flatten().find(|answer| answer.header.is_found);
            let resolved = found.and_then(|answer| answer.header.resolved.clone()).map(decode_path);
            if let Some(resolved) = resolved
                && !Path::new(".").join(path).eq(&Path::new(".").join(&resolved))
            {
                answers = self.ask_all(&self.nodes, Some(&resolved)).await;
                asked = resolved;
            }
        }

        let mut listing = self.listing(Some(asked), answers);
        if !listing.outputs.is_empty() {
            if first_has_file && listing.is_single_file() {
                listing.unchecked = std::mem::take(&mut listing.gaps);
            }
            return Ok(listing);
        }
        listing.require_all_nodes()?;
        Err(Error::NotFound(path.display().to_string()))
    }

    /// Removes a path on all nodes of a job that has ended.
    ///
    /// # Errors
    /// If a node may still have it.
    pub async fn remove(&self, path: &Path) -> Result<(), Error> {
        let mut gaps = Vec::new();
        for node in &self.nodes {
            let read = |input: &mut ChunkReader| io::copy(input, &mut io::sink());
            match node.ask(Operation::Remove, Some(path), &[], read).await {
                Ok(_) => {}
                Err(Failure::Node(gap)) => gaps.push(gap),
                Err(Failure::Local(error)) => gaps.push(node.gap(error.to_string())),
            }
        }
        if gaps.is_empty() { Ok(()) } else { Err(Error::Incomplete(gaps)) }
    }

    /// Lists the versions that `writer` has written of the files in `listing`, where a move has set
    /// them aside in favour of another node's, and removes those files from `listing`.
    ///
    /// # Errors
    /// If the node that holds the files does not answer.
    pub async fn split_off_set_aside(
        &self,
        listing: &mut Listing,
        writer: &str,
    ) -> Result<Option<Listing>, Error> {
        let Some(top) = listing.outputs.first() else { return Ok(None) };
        let of_others: BTreeSet<_> =
            listing.versions_of_others(writer).into_iter().map(|(path, _)| path).collect();
        if of_others.is_empty() {
            return Ok(None);
        }

        let path = Path::new(&aside_folder(writer)).join(listing.path_of(top));
        let mut aside = match self.list_path(&path).await {
            Err(Error::NotFound(_)) => return Ok(None),
            listed => listed?,
        };

        // The folder may be from an earlier move, after which the job has written a file again.
        let found: BTreeSet<_> =
            aside.files().map(|file| (&file.location, file.generation)).collect();
        let mut own = BTreeSet::new();
        for file in listing.files() {
            if found.contains(&(&file.location, file.generation))
                && of_others.contains(&listing.path_of(file))
            {
                own.insert(file.location.clone());
            }
        }

        aside.outputs.retain(|output| own.contains(&output.location));
        listing.outputs.retain(|output| !own.contains(&output.location));
        listing.writers.retain(|(location, _)| !own.contains(location));
        Ok(Some(aside))
    }

    async fn ask_all(&self, nodes: &[Node], path: Option<&Path>) -> Answers {
        let limit = self.max_entries;
        let total = Arc::new(AtomicUsize::new(0));
        let mut questions = Vec::new();
        for node in nodes {
            let total = Arc::clone(&total);
            questions.push(async move {
                let asked = current_time();
                let read =
                    move |input: &mut ChunkReader| Answered::read(input, asked, &total, limit);
                node.ask(Operation::List, path, &[], read).await
            });
        }
        stream::iter(questions).buffered(MAX_CONCURRENT_QUESTIONS).collect().await
    }

    fn listing(&self, path: Option<PathBuf>, answers: Answers) -> Listing {
        let mut absorbed = Absorbed::new();
        for answer in answers.iter().flatten() {
            let nodes = answer.header.absorbed.iter();
            absorb(&mut absorbed, nodes.map(|it| (it.name.clone(), Generation(it.generation))));
        }

        let offsets = answers.iter().map(|answer| answer.as_ref().map_or(0, |it| it.clock_offset));
        let clock_offsets = offsets.collect();
        let doubts = answers.iter().flatten().map(|answer| answer.header.warning.clone());
        let doubts = doubts.filter(|warning| !warning.is_empty()).collect();
        let headers = || answers.iter().flatten().map(|answer| &answer.header);
        let other_runs = headers().flat_map(|header| header.other_runs.clone()).collect();
        let has_no_own_files = headers().any(|header| header.has_no_own_files);

        let written_ns = headers().map(|header| header.written_ns).find(|time| *time > 0);

        let mut listings = Vec::new();
        let mut gaps = Vec::new();
        let mut unknown = Vec::new();
        let mut superseded = Vec::new();
        let asked = answers.len();
        let is_in_copy = path.as_ref().is_none_or(|path| path.is_relative());
        for (node, answer) in self.nodes.iter().zip(answers) {
            let record = &node.record;
            let is_needed = is_missed(&record.name, Generation(record.generation), &absorbed);
            let answer = match answer {
                Ok(answer) => answer,
                // The node has answered, so nothing excuses the lack of its files.
                Err(Failure::Local(error)) => {
                    gaps.push(node.gap(error.to_string()));
                    listings.push(NodeListing::default());
                    continue;
                }
                Err(Failure::Node(gap)) => {
                    if !is_needed && record.generation > 0 {
                        superseded.push(gap.clone());
                    }
                    let list = if is_needed { &mut gaps } else { &mut unknown };
                    list.push(gap);
                    listings.push(NodeListing::default());
                    continue;
                }
            };

            if is_needed && is_in_copy && record.must_have_copy && !answer.header.has_copy {
                gaps.push(node.gap("the node no longer has them".to_owned()));
            }
            for path in &answer.header.lost {
                let reason =
                    "it was overwritten or deleted after the run wrote it, and no copy was kept";
                gaps.push(node.file_gap(Path::new(path), reason.to_owned()));
            }
            for location in &answer.closed {
                // The job's account gets the directory of its copy only when it starts.
                let is_top = location.area == Area::Parent && location.path.as_os_str().is_empty();
                if is_top && record.generation == 0 {
                    continue;
                }
                let reason = "the job may not list this directory, or it is too deep".to_owned();
                gaps.push(node.file_gap(&shown(path.as_deref(), location), reason));
            }
            listings.push(answer.listing);
        }

        // If no node has answered, nothing is known.
        if unknown.len() == asked {
            gaps = unknown;
        }

        let mut writers = Vec::new();
        for held in listings.iter().flat_map(|listing| &listing.entries) {
            if held.version.is_per_node && held.version.kind.is_file_or_link() {
                writers.push((held.location.clone(), held.version.writer.clone()));
            }
        }

        let Combined { outputs, mut remains } = combine(&listings);
        remains.retain(|output| path.is_none() && is_shown(output));
        let removed_nodes = if self.has_copies { self.removed_nodes } else { 0 };
        let nodes = self.nodes.clone();
        Listing {
            other_runs,
            has_no_own_files,
            written_ns,
            doubts,
            outputs,
            remains,
            nodes,
            clock_offsets,
            gaps,
            superseded,
            unchecked: Vec::new(),
            removed_nodes,
            writers,
            absent: absent_entries(&listings),
            path,
        }
    }
}

/// A start gives all entries to all nodes, so only those of the latest one count.
fn absent_entries(listings: &[NodeListing]) -> BTreeMap<String, BTreeSet<Location>> {
    let mut absent: BTreeMap<String, BTreeSet<Location>> = BTreeMap::new();
    for listing in listings {
        for held in listing.entries.iter().filter(|held| held.version.fence >= listing.last_start) {
            for node in &held.version.absent_from {
                absent.entry(node.clone()).or_default().insert(held.location.clone());
            }
        }
    }
    absent
}

impl Answered {
    /// Returns the entry of the path that was asked for, if that is a file.
    fn file(&self) -> Option<&Held> {
        self.listing.entries.first().filter(|held| held.version.kind.is_file_or_link())
    }

    /// Whether other nodes can have nothing better: the path is not in a private workspace, or is a
    /// file that this node has written in its latest start.
    fn is_sufficient(&self) -> bool {
        let is_latest =
            |held: &Held| !held.is_sent && held.version.fence == self.listing.last_start;
        self.header.is_found
            && (self.header.resolved.is_none() || self.file().is_some_and(is_latest))
    }

    /// `total` counts the entries of all nodes.
    fn read(
        input: &mut ChunkReader,
        asked: i64,
        total: &AtomicUsize,
        max_entries: usize,
    ) -> io::Result<Self> {
        let header: wire::OutputsHeader = read_message(input)?;
        // A node whose time lies between the question and the answer may have the same clock.
        let offset_of = |now: i64| now.saturating_sub(now.max(asked).min(current_time()));
        let clock_offset = header.now_ns.map_or(0, offset_of);

        let mut entries = Vec::new();
        let mut closed = Vec::new();
        while !input.fill_buf()?.is_empty() {
            if total.fetch_add(1, Ordering::Relaxed) >= max_entries {
                let message = format!(
                    "there are more than {max_entries} of them; copy one directory at a time"
                );
                return Err(io::Error::other(message));
            }
            let entry: wire::OutputsEntry = read_message(input)?;
            let is_closed = entry.kind == Some(WireKind::Directory(false));
            let held = decode_entry(entry)?;
            if is_closed {
                closed.push(held.location.clone());
            }
            entries.push(held);
        }

        let last_start = header.last_start.map(decode_fence);
        let listing = NodeListing { writer: header.writer.clone(), last_start, entries };
        Ok(Self { header, listing, closed, clock_offset })
    }
}

/// Returns the path of an entry in the job's workspace, for a message.
fn shown(asked: Option<&Path>, location: &Location) -> PathBuf {
    join(asked.unwrap_or(Path::new("")), &location.shown())
}

fn is_shown(output: &Output) -> bool {
    output.kind.is_file_or_link() && !is_bookkeeping(&output.location.path)
}

impl Listing {
    /// Returns the files and links, without Muster's own records.
    pub fn files(&self) -> impl Iterator<Item = &Output> {
        self.outputs.iter().filter(|output| is_shown(output))
    }

    /// Whether the path that was listed is a regular file.
    pub fn is_single_file(&self) -> bool {
        let is_that_file = |output: &Output| {
            output.location.path.as_os_str().is_empty() && matches!(output.kind, Kind::File { .. })
        };
        self.path.is_some() && self.outputs.iter().all(is_that_file)
    }

    /// Removes what a move has added to the files of `node`.
    ///
    /// # Errors
    /// If that includes the path that was listed.
    pub fn retain_files_of(&mut self, node: &str) -> Result<(), Error> {
        let Some(mut absent) = self.absent.remove(node) else { return Ok(()) };
        // A running job may have written into such a directory since the move.
        let kept = self.outputs.iter().filter(|output| !absent.contains(&output.location));
        for Location { area, path } in kept.map(|it| it.location.clone()).collect::<Vec<_>>() {
            for parent in path.ancestors() {
                absent.remove(&Location { area, path: parent.to_owned() });
            }
        }

        self.outputs.retain(|output| !absent.contains(&output.location));
        self.writers.retain(|(location, _)| !absent.contains(location));
        match &self.path {
            Some(path) if self.outputs.is_empty() => {
                Err(Error::NotFound(path.display().to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Returns the paths that several nodes have written, and whose listed version is not from
    /// `writer`, each with the node that it is from.
    pub fn versions_of_others(&self, writer: &str) -> Vec<(PathBuf, &str)> {
        let mut versions = Vec::new();
        for (location, node) in &self.writers {
            let path = shown(self.path.as_deref(), location);
            if node != writer && !is_bookkeeping(&path) {
                versions.push((path, node.as_str()));
            }
        }
        versions
    }

    /// Returns the path of an output in the job's workspace.
    pub fn path_of(&self, output: &Output) -> PathBuf {
        shown(self.path.as_deref(), &output.location)
    }

    /// Returns the files and links for display. Versions of one path and size share a row, because
    /// only reading them would tell whether they differ.
    pub fn rows(&self) -> Vec<Row<'_>> {
        let mut rows = Vec::new();
        for versions in self.outputs.chunk_by(|left, right| left.location == right.location) {
            let mut of_path: Vec<Row<'_>> = Vec::new();
            for output in versions.iter().filter(|output| is_shown(output)) {
                let nodes = output.nodes.iter().map(|at| &*self.nodes[*at].record.name);
                match of_path.iter_mut().find(|row| row.bytes == output.size()) {
                    Some(row) => row.nodes.extend(nodes),
                    None => of_path.push(Row {
                        path: self.path_of(output),
                        bytes: output.size(),
                        generation: output.generation,
                        nodes: nodes.collect(),
                    }),
                }
            }
            rows.extend(of_path);
        }
        rows
    }

    /// Returns the number of files and their size for each entry at the top. Only the first version
    /// of a path counts.
    pub fn totals(&self) -> BTreeMap<PathBuf, (u64, u64)> {
        let mut totals: BTreeMap<PathBuf, (u64, u64)> = BTreeMap::new();
        let mut previous = None;
        for output in self.files() {
            if previous.replace(&output.location) != Some(&output.location) {
                let top = output.location.shown().iter().take(1).collect();
                let (files, bytes) = totals.entry(top).or_default();
                *files += 1;
                *bytes += output.size();
            }
        }
        totals
    }

    /// Names the top-level entries with their sizes: `best.pt (10 MB), logs (3 files, 2 kB)`.
    pub fn summary(&self) -> String {
        let totals = self.totals();
        let mut parts = Vec::new();
        for (name, (files, bytes)) in totals.iter().take(MAX_NAMES_SHOWN) {
            let count = if *files > 1 { format!("{files} files, ") } else { String::new() };
            let name = name.to_string_lossy();
            parts.push(format!("{} ({count}{})", name.escape_debug(), human_size(*bytes)));
        }
        if totals.len() > parts.len() {
            let bytes = totals.values().skip(parts.len()).map(|(_, bytes)| bytes).sum();
            parts.push(format!("and {} more ({})", totals.len() - parts.len(), human_size(bytes)));
        }
        parts.join(", ")
    }

    /// Returns what every reader must tell the user, although the listing counts as complete.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.doubts.clone();
        warnings.extend(self.remains_warning());
        for gap in &self.superseded {
            warnings.push(format!(
                "{gap}; a restart has taken over that node's files, but not its /tmp, its caches \
                 or its older checkpoints"
            ));
        }
        for gap in &self.unchecked {
            warnings.push(format!("{gap}; that node may have a later version of the file"));
        }
        if self.removed_nodes > 0 && !self.is_single_file() {
            let count = self.removed_nodes;
            let nodes = if count == 1 { "node" } else { "nodes" };
            warnings.push(format!(
                "the job has also run on {count} {nodes} that the cluster no longer has; any files \
                 that only those had are lost"
            ));
        }
        warnings
    }

    /// Whether a node still has files in a folder that a rank has removed on another.
    pub fn has_remains(&self) -> bool {
        !self.remains.is_empty()
    }

    /// Names the files that are left out, although the program may not have meant to delete them.
    pub fn remains_warning(&self) -> Option<String> {
        let first = self.remains.first()?;
        Some(format!(
            "the outputs leave out {}, whose folder a rank has removed on another node; `muster cp \
             JOB/{}:FOLDER .` copies what is left of a folder",
            some_paths(&self.path_of(first), self.remains.len()),
            self.nodes[first.nodes[0]].record.replica
        ))
    }

    /// Names the files that are still those of the snapshot, which may hold an earlier run's
    /// results.
    pub fn submitted_warning(&self) -> Option<String> {
        let is_submitted = |file: &&Output| file.is_sent && matches!(file.kind, Kind::File { .. });
        let mut submitted = self.files().filter(is_submitted);
        let first = self.path_of(submitted.next()?);
        let paths = some_paths(&first, 1 + submitted.count());
        Some(format!(
            "{paths} came from the submitted folder, not from the run; check where the program writes"
        ))
    }

    /// # Errors
    /// If anything may be missing.
    pub fn require_complete(&self) -> Result<(), Error> {
        if self.gaps.is_empty() { Ok(()) } else { Err(Error::Incomplete(self.gaps.clone())) }
    }

    /// Applies the stricter rule for deleting a job, under which a superseded node counts too.
    ///
    /// # Errors
    /// If any node may have files that the listing lacks.
    pub fn require_all_nodes(&self) -> Result<(), Error> {
        let mut gaps = self.gaps.clone();
        gaps.extend(self.superseded.iter().filter(|gap| !self.gaps.contains(gap)).cloned());
        if gaps.is_empty() { Ok(()) } else { Err(Error::Incomplete(gaps)) }
    }

    pub(super) fn places(&self, rivals: Rivals) -> Vec<Option<PathBuf>> {
        let replicas: Vec<&str> = self.nodes.iter().map(|node| &*node.record.replica).collect();
        place(&self.outputs, &replicas, rivals)
    }

    /// Joins the versions of a path that several nodes have written with the same content.
    pub(super) async fn join_equal_versions(&mut self) {
        let mut doubtful = Vec::new();
        let mut start = 0;
        for versions in self.outputs.chunk_by(|left, right| left.location == right.location) {
            for (offset, version) in versions.iter().enumerate() {
                if versions.iter().filter(|other| other.kind == version.kind).count() > 1 {
                    doubtful.push(start + offset);
                }
            }
            start += versions.len();
        }
        let digests = self.digests(doubtful).await;

        let mut joined: Vec<Output> = Vec::new();
        let mut seen: BTreeMap<FileDigest, usize> = BTreeMap::new();
        for (index, output) in std::mem::take(&mut self.outputs).into_iter().enumerate() {
            if joined.last().is_some_and(|last| last.location != output.location) {
                seen.clear();
            }
            let first =
                digests.get(&index).map(|digest| *seen.entry(*digest).or_insert(joined.len()));
            match first.and_then(|position| joined.get_mut(position)) {
                Some(same) => same.nodes.extend(output.nodes),
                None => joined.push(output),
            }
        }
        self.outputs = joined;
    }

    /// Returns the digests of the outputs at some positions. One that cannot be had is left out, so
    /// its file counts as different from all others.
    pub(super) async fn digests(&self, positions: Vec<usize>) -> BTreeMap<usize, FileDigest> {
        let mut questions = Vec::new();
        for (node, batch) in self.batches(positions) {
            questions.push(async move {
                let files = self.locations(&batch);
                let mut bytes = vec![0; files.len() * DIGEST_BYTES];
                let read =
                    move |input: &mut ChunkReader| input.read_exact(&mut bytes).map(|()| bytes);
                (batch, node.ask(Operation::Digest, self.path.as_deref(), &files, read).await)
            });
        }

        let mut digests = BTreeMap::new();
        let mut answers = stream::iter(questions).buffer_unordered(MAX_CONCURRENT_QUESTIONS);
        while let Some((batch, answer)) = answers.next().await {
            let Ok(bytes) = answer else { continue };
            let (found, _) = bytes.as_chunks::<DIGEST_BYTES>();
            let found = batch.into_iter().zip(found.iter().copied());
            digests.extend(found.filter(|(_, digest)| *digest != [0; DIGEST_BYTES]));
        }
        digests
    }

    /// Groups the positions of outputs into questions to the first node that holds each.
    pub(super) fn batches(&self, positions: Vec<usize>) -> Vec<(&Node, Vec<usize>)> {
        let mut by_node: BTreeMap<usize, Vec<(usize, &Location)>> = BTreeMap::new();
        for position in positions {
            let output = &self.outputs[position];
            by_node.entry(output.nodes[0]).or_default().push((position, &output.location));
        }

        let mut questions = Vec::new();
        for (node, files) in by_node {
            for batch in batches(files, |(_, location)| location) {
                let positions = batch.into_iter().map(|(position, _)| position).collect();
                questions.push((&self.nodes[node], positions));
            }
        }
        questions
    }

    pub(super) fn locations(&self, positions: &[usize]) -> Vec<Location> {
        positions.iter().map(|position| self.outputs[*position].location.clone()).collect()
    }
}

/// Names the first of `count` paths for a message, and counts the others.
pub fn some_paths(first: &Path, count: usize) -> String {
    match count {
        1 => format!("{first:?}"),
        _ => format!("{first:?} and {} more", count - 1),
    }
}
