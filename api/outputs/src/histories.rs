//! Seeded histories of a job on nodes that share nothing.
//!
//! The nodes keep their copies in memory, and use this crate's decisions for each restart and each
//! fetch. The reference is one folder that all ranks share.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use muster_model::{Attempt, Fence, Generation};

use crate::versions::{self, Absorbed, Choice, Choices, History, Kind, Version, Versions};
use crate::{Area, Held, Location, NodeListing, Rivals, combine, is_missed, place};

const HISTORY_COUNT: u64 = 3000;
const STEPS_PER_HISTORY: usize = 40;
const NODE_COUNT: usize = 4;
/// One of these is submitted with the job.
const PATHS: [&str; 5] = ["config", "best", "last", "out/a", "out/b"];
const SENT: (&str, &str) = ("config", "as submitted");
/// Every rank saves its own state under this name.
const STATE: &str = "state";

type Files = BTreeMap<PathBuf, String>;

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % limit
    }

    fn path(&mut self) -> PathBuf {
        PATHS[self.below(PATHS.len())].into()
    }
}

#[derive(Default)]
struct Node {
    /// The content and the modification time of each file.
    files: BTreeMap<PathBuf, (String, i64)>,
    history: History,
    absorbed: Absorbed,
    /// What the coordinator has recorded: the last generation here, and the rank in it.
    ran: Option<(Generation, usize)>,
    is_down: bool,
}

impl Node {
    fn scan(&self) -> Versions {
        let mut found = Versions::default();
        for (path, (content, time)) in &self.files {
            if *time > 0 || self.history.merged.0.contains_key(path) {
                let kind = Kind::File { size: content.len() as u64 };
                found.0.insert(path.clone(), self.history.version(path, kind, *time));
            }
        }
        for path in self.history.merged.0.keys().map(PathBuf::as_path).chain([Path::new(SENT.0)]) {
            if !self.files.contains_key(path) {
                found.0.insert(path.to_owned(), self.history.version(path, Kind::Deleted, 0));
            }
        }
        found
    }

    fn listing(&self) -> NodeListing {
        let mut entries = Vec::new();
        for (path, version) in self.scan().0 {
            let location = Location { area: Area::Folder, path };
            entries.push(Held { location, version, is_sent: false, mode: 0o644 });
        }
        let History { node: writer, last_start, .. } = self.history.clone();
        NodeListing { writer, last_start, entries }
    }
}

struct Cluster {
    nodes: Vec<Node>,
    /// The node of each rank.
    gang: Vec<usize>,
    generation: Generation,
    clock: i64,
}

impl Cluster {
    fn new() -> Self {
        let mut nodes = Vec::new();
        for number in 0..NODE_COUNT {
            let history = History { node: format!("node-{number}"), ..History::default() };
            let files = [(SENT.0.into(), (SENT.1.to_owned(), 0))].into();
            nodes.push(Node { files, history, ..Node::default() });
        }
        Self { nodes, gang: Vec::new(), generation: Generation(0), clock: 0 }
    }

    fn write(&mut self, node: usize, path: &Path, content: String) {
        self.clock += 1;
        self.nodes[node].files.insert(path.to_owned(), (content, self.clock));
    }

    /// Starts a generation, as after a kill, a drain or a suspension.
    fn start(&mut self, gang: Vec<usize>) {
        // The nodes that the job has left are asked only if one of its last gang is among them.
        let mut asked = gang.clone();
        if self.gang.iter().any(|node| !gang.contains(node)) {
            let has_files = |node: &usize| self.nodes[*node].ran.is_some();
            let is_up = |node: &usize| !self.nodes[*node].is_down;
            asked.extend(
                (0..NODE_COUNT).filter(|it| !gang.contains(it) && has_files(it) && is_up(it)),
            );
        }
        asked[1..].sort_by_key(|node| self.nodes[*node].ran.map(|(_, rank)| rank));

        let scans: Vec<Versions> = asked.iter().map(|node| self.nodes[*node].scan()).collect();
        let names: Vec<_> = gang.iter().map(|it| self.nodes[*it].history.node.clone()).collect();
        let mut absorbed = Absorbed::new();
        for node in asked.iter().map(|node| &self.nodes[*node]) {
            versions::absorb(&mut absorbed, node.absorbed.clone());
            let own = node.ran.map(|(generation, _)| (node.history.node.clone(), generation));
            versions::absorb(&mut absorbed, own);
        }

        self.update(gang[0], versions::choose(&Vec::from_iter(&scans), &names), &asked);
        let merged = self.nodes[gang[0]].history.merged.0.clone().into_iter();
        let merged = merged.map(|(path, version)| (path, Choice { version, source: 0 }));
        let merged: Choices = merged.collect();
        for node in &gang[1..] {
            self.update(*node, merged.clone(), &gang);
        }

        self.generation = self.generation.next();
        for (rank, node) in gang.iter().enumerate() {
            let node = &mut self.nodes[*node];
            node.history.last_start =
                Some(Fence { attempt: Attempt(1), generation: self.generation });
            node.ran = Some((self.generation, rank));
            node.absorbed.clone_from(&absorbed);
        }
        self.gang = gang;
    }

    fn update(&mut self, node: usize, mut choices: Choices, sources: &[usize]) {
        let own = self.nodes[node].scan();
        let History { node: name, last_start, .. } = &self.nodes[node].history;
        let mut changes = versions::changes(&own, *last_start, &choices);
        versions::leave_own_state(name, &own, *last_start, &mut changes, &mut choices);

        for change in changes {
            if change.kind == Kind::Deleted {
                self.nodes[node].files.remove(&change.path);
            } else {
                let (content, _) = self.nodes[sources[change.source]].files[&change.path].clone();
                self.write(node, &change.path, content);
            }
        }

        let node = &mut self.nodes[node];
        node.history.merged.0.clear();
        for (path, choice) in choices {
            let modified = node.files.get(&path).map_or(0, |(_, time)| *time);
            node.history.merged.0.insert(path, Version { modified, ..choice.version });
        }
    }

    /// Returns the files of a download, or the nodes that it names as missing.
    fn fetch(&self) -> Result<Files, Vec<usize>> {
        let mut holders: Vec<usize> =
            (0..NODE_COUNT).filter(|it| self.nodes[*it].ran.is_some()).collect();
        holders.sort_by_key(|node| {
            self.nodes[*node].ran.map(|(generation, rank)| (std::cmp::Reverse(generation), rank))
        });
        let (mut silent, holders): (Vec<_>, Vec<_>) =
            holders.into_iter().partition(|node| self.nodes[*node].is_down);

        let mut absorbed = Absorbed::new();
        for node in &holders {
            versions::absorb(&mut absorbed, self.nodes[*node].absorbed.clone());
        }
        silent.retain(|node| {
            let Node { history, ran, .. } = &self.nodes[*node];
            ran.is_some_and(|(generation, _)| is_missed(&history.node, generation, &absorbed))
        });
        if !silent.is_empty() {
            return Err(silent);
        }

        let listings: Vec<_> = holders.iter().map(|node| self.nodes[*node].listing()).collect();
        let names: Vec<&str> = listings.iter().map(|listing| &*listing.writer).collect();
        let outputs = combine(&listings).outputs;
        let mut files = Files::new();
        for (output, place) in outputs.iter().zip(place(&outputs, &names, Rivals::Keep)) {
            let (content, _) = &self.nodes[holders[output.nodes[0]]].files[&output.location.path];
            assert_eq!(files.insert(place.unwrap(), content.clone()), None);
        }
        Ok(files)
    }
}

/// The reference.
struct Model {
    folder: Files,
    /// The last states that the ranks have saved, by their nodes.
    states: BTreeMap<usize, String>,
    /// The node that has changed a path in this generation. The others would not see that.
    owners: BTreeMap<PathBuf, usize>,
    /// A node that the job has continued without, although it had the only copy of a write.
    lost: Option<usize>,
}

impl Model {
    fn may_change(&mut self, node: usize, path: &Path) -> bool {
        *self.owners.entry(path.to_owned()).or_insert(node) == node
    }
}

/// Lets a rank write, append to, rename or delete a file.
fn change_file(cluster: &mut Cluster, model: &mut Model, random: &mut Random) {
    let node = cluster.gang[random.below(cluster.gang.len())];
    let path = random.path();
    let other = random.path();
    if !model.may_change(node, &path) || !model.may_change(node, &other) {
        return;
    }

    let seen = cluster.nodes[node].files.get(&path).map(|(content, _)| content.clone());
    assert_eq!(seen.as_ref(), model.folder.get(&path), "a rank sees another {path:?}");
    // Contents have one size, which must not make them pass for each other.
    let new = format!("{:04}", cluster.clock);
    let written = match (random.below(4), seen) {
        (0, Some(old)) => Some((path, old + &new)),
        (1 | 2, Some(old)) => {
            cluster.nodes[node].files.remove(&path);
            model.folder.remove(&path);
            (random.below(2) == 0 && other != Path::new(SENT.0)).then_some((other, old))
        }
        _ => Some((path, new)),
    };
    if let Some((path, content)) = written {
        cluster.write(node, &path, content.clone());
        model.folder.insert(path, content);
    }
}

fn restart(cluster: &mut Cluster, model: &mut Model, random: &mut Random) {
    let mut free: Vec<usize> =
        (0..NODE_COUNT).filter(|node| !cluster.nodes[*node].is_down).collect();
    let mut gang = cluster.gang.clone();
    if gang.is_empty() || gang.iter().any(|node| !free.contains(node)) || random.below(2) == 0 {
        let size = 1 + random.below(free.len());
        gang = (0..size).map(|_| free.swap_remove(random.below(free.len()))).collect();
    }

    let lost = cluster.gang.iter().find(|node| cluster.nodes[**node].is_down);
    model.lost = model.lost.or(lost.copied());
    model.owners.clear();
    cluster.start(gang);
}

/// Returns whether the fetch was complete.
fn check_fetch(cluster: &Cluster, model: &Model) -> bool {
    let fetched = match cluster.fetch() {
        Ok(files) => files,
        Err(named) => {
            assert!(named.iter().all(|node| cluster.nodes[*node].is_down));
            assert!(model.lost.is_none_or(|lost| named.contains(&lost)));
            return false;
        }
    };
    assert_eq!(model.lost, None, "a fetch is silent about a lost node");

    let (states, fetched): (Files, Files) =
        fetched.into_iter().partition(|(path, _)| path.ends_with(STATE));
    let states: BTreeSet<String> = states.into_values().collect();
    let mut expected = model.folder.clone();
    expected.retain(|path, content| (&**path, &**content) != (Path::new(SENT.0), SENT.1));
    assert_eq!(fetched, expected);

    // A restart warns if it goes on without the state of a node.
    assert!(states.iter().all(|state| model.states.values().any(|saved| saved == state)));
    for (node, state) in &model.states {
        assert!(states.contains(state) || cluster.nodes[*node].is_down, "{state} is missing");
    }
    true
}

/// Returns how many fetches were complete, and how many have named a node.
fn run(seed: u64) -> (usize, usize) {
    let mut random = Random(seed);
    let mut cluster = Cluster::new();
    let folder = [(SENT.0.into(), SENT.1.to_owned())].into();
    let mut model = Model { folder, states: [].into(), owners: [].into(), lost: None };
    restart(&mut cluster, &mut model, &mut random);

    let mut fetches = Vec::new();
    for _ in 0..STEPS_PER_HISTORY {
        let is_running = cluster.gang.iter().all(|node| !cluster.nodes[*node].is_down);
        match random.below(12) {
            0..6 if is_running => change_file(&mut cluster, &mut model, &mut random),
            6 if is_running => {
                model.states.clear();
                for node in cluster.gang.clone() {
                    let state = format!("{:04}", cluster.clock);
                    cluster.write(node, Path::new(STATE), state.clone());
                    model.states.insert(node, state);
                }
            }
            7 | 8 => restart(&mut cluster, &mut model, &mut random),
            9 => {
                let down = random.below(2 * NODE_COUNT);
                for (number, node) in cluster.nodes.iter_mut().enumerate() {
                    node.is_down = number == down;
                }
            }
            _ => fetches.push(check_fetch(&cluster, &model)),
        }
        if model.lost.is_some() {
            break;
        }
    }

    fetches.push(check_fetch(&cluster, &model));
    let complete = fetches.iter().filter(|is_complete| **is_complete).count();
    (complete, fetches.len() - complete)
}

#[test]
fn a_fetch_brings_what_a_shared_folder_would_hold_or_names_a_node() {
    let mut complete = 0;
    let mut incomplete = 0;
    for seed in 0..HISTORY_COUNT {
        let result = std::panic::catch_unwind(|| run(seed));
        let counts = result.unwrap_or_else(|_| panic!("the history of seed {seed} has failed"));
        complete += counts.0;
        incomplete += counts.1;
    }
    assert!(incomplete > 0 && complete > incomplete, "{complete} and {incomplete}");
}
