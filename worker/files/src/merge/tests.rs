use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use muster_folders::outputs::CopyRecords;
use muster_model::{Attempt, Fence, Generation};
use muster_outputs::versions::{self, Choice, Choices, History, Kind, PerNodePaths, Versions};

use super::copy::Start;
use super::files::{self, INCOMING_DIR, Installation, Staged};
use super::{has_previous_gang, loss_notice};

const NAME: &str = "project";

fn fence(generation: Generation) -> Fence {
    Fence { attempt: Attempt(1), generation }
}

/// A node's copy, with the records that its agent would keep.
struct Node {
    name: &'static str,
    root: tempfile::TempDir,
    merged: Versions,
    last_start: Option<Fence>,
    /// What the latest merge has warned about.
    per_node: PerNodePaths,
}

impl Node {
    fn new(name: &'static str) -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join(NAME)).unwrap();
        let last_start = Some(fence(Generation(1)));
        let per_node = PerNodePaths::default();
        Self { name, root, merged: Versions::default(), last_start, per_node }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(NAME).join(path)
    }

    fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), text).unwrap();
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.path(path)).ok()
    }

    fn scan(&self) -> Versions {
        self.scan_with_unreadable().0
    }

    fn scan_with_unreadable(&self) -> (Versions, Vec<PathBuf>) {
        let merged = self.merged.clone();
        let history = History { merged, last_start: self.last_start, node: self.name.into() };
        let records = CopyRecords { name: NAME.into(), history, ..CopyRecords::default() };
        files::scan(self.root.path(), &records).unwrap()
    }

    /// Returns the files that another node offers to readers of version 0.4.
    fn received(&self) -> Vec<PathBuf> {
        let mut versions = self.scan().0;
        versions.retain(|_, version| version.kind.is_file_or_link() && version.holder != self.name);
        versions.keys().map(|path| self.root.path().join(path)).collect()
    }

    /// Returns the number of files that were copied.
    fn update(&mut self, choices: Choices, roots: &[PathBuf], generation: Generation) -> usize {
        let root = self.root.path();
        let mut choices = files::without_skipped(root, Path::new(NAME), choices);
        let own = self.scan();
        let mut changes = versions::changes(&own, self.last_start, &choices);
        self.per_node =
            versions::leave_own_state(self.name, &own, self.last_start, &mut changes, &mut choices);
        fs::create_dir(root.join(INCOMING_DIR)).unwrap();

        let mut staged = Vec::new();
        for change in changes {
            let mut file = None;
            if matches!(change.kind, Kind::File { .. }) {
                let name = PathBuf::from(staged.len().to_string());
                let source = roots[change.source].join(&change.path);
                fs::copy(source, root.join(INCOMING_DIR).join(&name)).unwrap();
                file = Some(name);
            }
            staged.push(Staged { change, file });
        }

        Installation { root, name: Path::new(NAME), claim: None, generation }.run(&staged).unwrap();
        self.merged = files::record(root, choices).unwrap();
        self.last_start = Some(fence(generation));
        staged.iter().filter(|staged| staged.file.is_some()).count()
    }
}

/// Merges before a generation. `left` are nodes outside the gang. Returns the number of files that
/// were copied.
fn restart(generation: Generation, gang: &mut [&mut Node], left: &[&Node]) -> usize {
    let names: Vec<String> = gang.iter().map(|node| node.name.to_owned()).collect();
    let mut scans = Vec::new();
    let mut roots = Vec::new();
    for node in gang.iter().map(|node| &**node).chain(left.iter().copied()) {
        scans.push(node.scan());
        roots.push(node.root.path().to_owned());
    }

    let copies: Vec<&Versions> = scans.iter().collect();
    let mut copied = gang[0].update(versions::choose(&copies, &names), &roots, generation);
    let mut merged = Choices::new();
    for (path, version) in &gang[0].merged.0 {
        merged.insert(path.clone(), Choice { version: version.clone(), source: 0 });
    }
    for node in &mut gang[1..] {
        copied += node.update(merged.clone(), &roots, generation);
    }
    copied
}

#[test]
fn all_nodes_get_the_union_and_nothing_is_copied_twice() {
    let mut first = Node::new("a");
    let mut second = Node::new("b");
    first.write("out/ckpt.pt", "step 5");
    first.write("../beside", "up");
    second.write(".hidden/rank-1.pt", "mine");
    fs::create_dir(first.path("empty")).unwrap();
    symlink("out/ckpt.pt", first.path("relative")).unwrap();
    symlink(first.path("out/ckpt.pt"), first.path("absolute")).unwrap();

    assert_eq!(restart(Generation(2), &mut [&mut first, &mut second], &[]), 3);
    for node in [&first, &second] {
        assert_eq!(node.read("relative").unwrap(), "step 5");
        assert_eq!(fs::read_link(node.path("absolute")).unwrap(), node.path("out/ckpt.pt"));
        assert_eq!(node.read("../beside").unwrap(), "up");
        assert_eq!(node.read(".hidden/rank-1.pt").unwrap(), "mine");
        assert!(node.path("empty").is_dir());
    }
    assert_eq!(restart(Generation(3), &mut [&mut first, &mut second], &[]), 0);
}

#[test]
fn each_node_keeps_the_state_that_it_saved_under_a_common_name() {
    let mut first = Node::new("a");
    let mut second = Node::new("b");
    first.write("state.pt", "a 5");
    second.write("state.pt", "b 5");
    restart(Generation(2), &mut [&mut first, &mut second], &[]);
    assert_eq!(first.read("state.pt").unwrap(), "a 5");
    assert_eq!(second.read("state.pt").unwrap(), "b 5");
    assert_eq!(second.per_node.own, [Path::new(NAME).join("state.pt")]);

    // A kill between the saves of two nodes does not give one the state of the other.
    second.write("state.pt", "b 10");
    restart(Generation(3), &mut [&mut first, &mut second], &[]);
    assert_eq!(first.read("state.pt").unwrap(), "a 5");
    first.write("state.pt", "a 100");
    restart(Generation(4), &mut [&mut first, &mut second], &[]);
    assert_eq!(second.read("state.pt").unwrap(), "b 10");
    assert!(second.received().is_empty());
}

#[test]
fn a_node_without_a_current_state_of_its_own_gets_that_of_another() {
    let mut first = Node::new("a");
    let mut second = Node::new("b");
    let mut third = Node::new("c");
    first.write("state.pt", "a 5");
    second.write("state.pt", "b 5");
    restart(Generation(2), &mut [&mut first, &mut third], &[&second]);
    assert_eq!(third.read("state.pt").unwrap(), "a 5");
    assert_eq!(third.per_node.foreign, [Path::new(NAME).join("state.pt")]);

    first.write("state.pt", "a 10");
    restart(Generation(3), &mut [&mut first, &mut second], &[&third]);
    assert_eq!(second.read("state.pt").unwrap(), "a 10");
    assert_eq!(second.read(".muster-replaced/before-3/state.pt").unwrap(), "b 5");
}

#[test]
fn a_file_that_gives_way_to_a_directory_is_kept() {
    let mut first = Node::new("a");
    let mut second = Node::new("b");
    first.write("out/model", "weights");
    second.write("out", "a file");

    restart(Generation(2), &mut [&mut first, &mut second], &[]);
    assert_eq!(second.read("out/model").unwrap(), "weights");
    assert_eq!(second.read(".muster-replaced/before-2/out").unwrap(), "a file");
    assert!(!first.path(".muster-replaced").exists());
}

#[test]
fn later_writes_and_deletions_win_over_the_first_node() {
    let mut first = Node::new("a");
    let mut second = Node::new("b");
    first.write("last.pt", "5");
    first.write("epoch-5/model", "5");
    restart(Generation(2), &mut [&mut first, &mut second], &[]);

    second.write("last.pt", "10");
    fs::remove_dir_all(second.path("epoch-5")).unwrap();
    restart(Generation(3), &mut [&mut first, &mut second], &[]);
    assert_eq!(first.read("last.pt").unwrap(), "10");
    assert!(!first.path("epoch-5").exists());
    assert!(!first.path(".muster-replaced").exists());
}

#[test]
fn a_node_that_returns_brings_back_nothing_outdated() {
    let mut first = Node::new("a");
    let mut second = Node::new("b");
    let mut third = Node::new("c");
    first.write("last.pt", "5");
    first.write("old.pt", "5");
    restart(Generation(2), &mut [&mut third, &mut second], &[&first]);
    assert_eq!(second.read("last.pt").unwrap(), "5");

    third.write("last.pt", "10");
    fs::remove_file(third.path("old.pt")).unwrap();
    restart(Generation(3), &mut [&mut first, &mut second], &[&third]);
    for node in [&first, &second] {
        assert_eq!(node.read("last.pt").unwrap(), "10");
        assert_eq!(node.read("old.pt"), None);
    }
}

#[test]
fn caches_stay_on_their_node_and_marking_one_deletes_nothing() {
    let mut first = Node::new("a");
    let mut second = Node::new("b");
    first.write("__pycache__/train.pyc", "code");
    first.write("checkpoints/step-00000005-g1/shard", "module");
    first.write("data/rows", "rows");
    assert_eq!(restart(Generation(2), &mut [&mut first, &mut second], &[]), 1);

    first.write("data/CACHEDIR.TAG", "");
    assert_eq!(restart(Generation(3), &mut [&mut first, &mut second], &[]), 0);
    assert_eq!(second.read("data/rows").unwrap(), "rows");
}

#[test]
fn exactly_one_node_offers_a_merged_file_as_an_output() {
    let mut first = Node::new("a");
    let mut second = Node::new("b");
    let left = Node::new("c");
    second.write("rank-1.pt", "1");
    left.write("best.pt", "best");
    restart(Generation(2), &mut [&mut first, &mut second], &[&left]);

    assert_eq!(first.received(), [first.path("rank-1.pt")]);
    assert_eq!(second.received(), [second.path("best.pt")]);
    second.write("best.pt", "better");
    assert!(second.received().is_empty());
}

#[test]
fn a_path_that_leaves_the_copy_is_refused() {
    let node = Node::new("a");
    node.write("file", "");
    let version = node.scan().0.into_values().next().unwrap();
    for (path, is_valid) in [("project/file", true), ("../file", false), ("/file", false)] {
        let versions = Versions([(PathBuf::from(path), version.clone())].into());
        let read = serde_json::from_slice::<Versions>(&serde_json::to_vec(&versions).unwrap());
        assert_eq!(read.ok(), is_valid.then_some(versions), "{path}");
    }
}

#[test]
fn the_nodes_of_the_latest_start_that_do_not_answer_are_named() {
    let start = Start {
        taken_over: Vec::new(),
        fence: fence(Generation(3)),
        node: "b".to_owned(),
        nodes: vec!["a".to_owned(), "b".to_owned()],
        is_merged: true,
    };
    let has_run = |node: &str| (node.to_owned(), Some(start.clone()));
    let is_new = |node: &str| (node.to_owned(), None);

    assert_eq!(
        loss_notice(&[has_run("a"), has_run("b"), is_new("c")].into(), "its folder", false),
        None
    );
    let notice = loss_notice(&[has_run("b"), is_new("c")].into(), "its folder", false).unwrap();
    assert!(notice.contains("on a in generation 3") && notice.contains("rank 0"), "{notice}");
    let notice = loss_notice(&[has_run("a")].into(), "its folder", false).unwrap();
    assert!(notice.contains("on b in generation 3") && !notice.contains("rank 0"), "{notice}");
    assert!(loss_notice(&[is_new("c")].into(), "its folder", false).is_some());

    let complete = [has_run("a"), has_run("b")].into();
    assert!(has_previous_gang(&complete, fence(Generation(4))));
    assert!(!has_previous_gang(&complete, fence(Generation(5))));
    assert!(!has_previous_gang(&[has_run("a"), is_new("b")].into(), fence(Generation(4))));
}

#[test]
fn a_scan_names_the_files_that_it_cannot_read() {
    let node = Node::new("a");
    node.write("open", "");
    node.write("closed", "");
    fs::set_permissions(node.path("closed"), fs::Permissions::from_mode(0o200)).unwrap();
    assert_eq!(node.scan_with_unreadable().1, [Path::new(NAME).join("closed")]);
}
