use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use muster_model::{Attempt, Fence, Generation, JobId, Rank, ReplicaId, Timestamp};
use muster_outputs::versions::{self, Choice, Choices, History, Kind, Versions};
use muster_privileges::Account;
use muster_tests::until;

use super::record::{self, Start};
use super::{ClaimDirectory, Record};
use crate::merge::files::{self, Staged};

/// A node with its directory of a claim.
struct Node {
    name: &'static str,
    disk: tempfile::TempDir,
}

/// A job on one node, with the records that the agent would keep.
struct Replica<'n> {
    node: &'n Node,
    claim: ClaimDirectory,
    merged: Versions,
    last_start: Option<Fence>,
    conflicts: Vec<PathBuf>,
}

fn fence(generation: u32) -> Fence {
    Fence { attempt: Attempt(1), generation: Generation(generation) }
}

/// Waits until new files get a later time than everything that has happened.
fn tick() {
    let now = SystemTime::now();
    until("the clock of files advances", || (record::file_clock() > now).then_some(()));
}

impl Node {
    fn new(name: &'static str) -> Self {
        let node = Self { name, disk: tempfile::tempdir().unwrap() };
        fs::create_dir(node.path("")).unwrap();
        node
    }

    fn path(&self, path: &str) -> PathBuf {
        self.disk.path().join("claim").join(path)
    }

    fn write(&self, path: &str, text: &str) {
        tick();
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), text).unwrap();
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.path(path)).ok()
    }

    fn start(&self, job: &str, paths: &[&str]) -> Replica<'_> {
        let mut replica = self.place(job, paths);
        replica.begin(1, None);
        replica.last_start = Some(fence(1));
        replica
    }

    fn place(&self, job: &str, paths: &[&str]) -> Replica<'_> {
        let claim = ClaimDirectory {
            name: "claim".into(),
            parent: self.disk.path().to_owned(),
            paths: paths.iter().map(PathBuf::from).collect(),
            is_main: true,
            job: job.into(),
            rights: None,
            owner: None,
            first: None,
            members: Vec::new(),
        };
        let merged = Versions::default();
        Replica { node: self, claim, merged, last_start: None, conflicts: Vec::new() }
    }
}

impl Replica<'_> {
    const ID: ReplicaId = ReplicaId { job: JobId(1), rank: Rank(0) };

    fn all_records(&self) -> PathBuf {
        self.node.disk.path().join("records")
    }

    fn records(&self) -> PathBuf {
        self.all_records().join(&self.claim.job).join("claim")
    }

    fn begin(&self, generation: u32, first_start: Option<Timestamp>) {
        tick();
        let start = Start { key: (Self::ID, fence(generation)), first_start, may_have_files: true };
        record::begin_period(&self.records(), self.claim.clone(), start).unwrap();
    }

    fn end(&self) {
        if let Some(fence) = self.last_start {
            record::end_period(&self.records(), (Self::ID, fence), SystemTime::now()).unwrap();
        }
    }

    fn scan(&self) -> Versions {
        let merged = self.merged.clone();
        let history = History { merged, last_start: self.last_start, node: self.node.name.into() };
        self.claim.scan(&self.records(), history).unwrap().0
    }

    fn files(&self) -> Vec<String> {
        let files = self.scan().0.into_iter().filter(|(_, it)| it.kind.is_file_or_link());
        files.map(|(path, _)| path.display().to_string()).collect()
    }

    fn update(&mut self, own: &Versions, mut choices: Choices, roots: &[PathBuf], generation: u32) {
        let root = &self.claim.path();
        let protection = self.claim.protection(&self.records(), own).unwrap();
        self.conflicts = protection.restrict(&mut choices);
        let mut changes = versions::changes(own, self.last_start, &choices);
        protection.drop_outdated(self.node.name, self.last_start, &mut changes, &mut choices);
        protection.adapt(self.node.name, &mut changes);
        versions::leave_own_state(self.node.name, own, self.last_start, &mut changes, &mut choices);

        let job = Some(self.claim.job.as_str());
        let incoming = root.join(files::incoming_name(job));
        fs::create_dir(&incoming).unwrap();
        let mut staged = Vec::new();
        for change in changes {
            let is_file = matches!(change.kind, Kind::File { .. });
            let file = is_file.then(|| PathBuf::from(staged.len().to_string()));
            if let Some(name) = &file {
                fs::copy(roots[change.source].join(&change.path), incoming.join(name)).unwrap();
            }
            staged.push(Staged { change, file });
        }

        self.claim.announce(&self.all_records(), &incoming, &staged).unwrap();
        let installed = self.claim.install(&protection, Generation(generation), staged).unwrap();
        choices.retain(|path, _| !installed.in_use.contains(path));
        self.merged = self.claim.record(choices).unwrap();
        ClaimDirectory::forget_deliveries(&self.records(), &self.merged).unwrap();
        self.last_start = Some(fence(generation));
    }
}

/// A moment of a merge at which another job writes.
#[derive(Clone, Copy)]
enum Moment {
    FirstListing,
    SecondListing,
    Installation,
}

fn restart(generation: u32, gang: &mut [Replica<'_>]) {
    restart_during(generation, gang, false, |_| {});
}

/// The other nodes list their own files before the first one asks them, unless they `are_late`.
fn restart_during(
    generation: u32,
    gang: &mut [Replica<'_>],
    are_late: bool,
    other_job: impl Fn(Moment),
) {
    for replica in &*gang {
        replica.end();
        replica.begin(generation, Some(Timestamp(u64::MAX >> 20)));
    }
    let names: Vec<String> = gang.iter().map(|replica| replica.node.name.to_owned()).collect();
    let roots: Vec<PathBuf> = gang.iter().map(|replica| replica.claim.path()).collect();
    let mut own: Vec<Versions> = gang.iter().map(Replica::scan).collect();
    other_job(Moment::FirstListing);
    let scans: Vec<Versions> = gang.iter().map(Replica::scan).collect();
    let copies: Vec<&Versions> = scans.iter().collect();
    gang[0].update(&scans[0], versions::choose(&copies, &names), &roots, generation);
    other_job(Moment::SecondListing);
    if are_late {
        own = gang.iter().map(Replica::scan).collect();
    }
    other_job(Moment::Installation);

    let choice = |(path, version)| (path, Choice { version, source: 0 });
    let merged: Choices = gang[0].merged.0.clone().into_iter().map(choice).collect();
    for (replica, own) in gang.iter_mut().zip(&own).skip(1) {
        replica.update(own, merged.clone(), &roots, generation);
    }
}

#[test]
fn only_what_was_written_below_the_mounts_while_the_job_ran_is_its_own() {
    let node = Node::new("a");
    for path in ["run/before", "run/rewritten", "run/opened"] {
        node.write(path, "old");
    }
    symlink("run", node.path("link")).unwrap();
    let replica = node.start("train", &["link", "run/inner", "missing"]);

    node.write("run/rewritten", "new");
    node.write("run/inner/new", "new");
    node.write("beside", "of another job");
    node.write("run/unpacked", "with an old time");
    fs::File::open(node.path("run/unpacked")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    fs::set_permissions(node.path("run/opened"), fs::Permissions::from_mode(0o666)).unwrap();
    replica.end();
    node.write("run/after", "of another job");

    assert_eq!(replica.files(), ["run/inner/new", "run/rewritten", "run/unpacked"]);
}

#[test]
fn files_of_other_jobs_are_not_copied_or_deleted_and_are_kept_if_replaced() {
    let nodes = [Node::new("a"), Node::new("b")];
    let [first, second] = &nodes;
    for node in &nodes {
        node.write("last.pt", node.name);
        node.write("old.pt", node.name);
    }
    first.write("data/rows", "rows");
    let mut gang = nodes.each_ref().map(|node| node.start("train", &[""]));

    first.write("last.pt", "epoch 3");
    first.write("data/epoch-3", "3");
    fs::remove_file(second.path("old.pt")).unwrap();
    restart(2, &mut gang);
    assert_eq!(second.read("last.pt").unwrap(), "epoch 3");
    assert_eq!(second.read(".muster-replaced/originals/train/before-2/last.pt").unwrap(), "b");
    assert_eq!(second.read("data/epoch-3").unwrap(), "3");
    assert_eq!(second.read("data/rows"), None);
    assert_eq!(first.read("old.pt").unwrap(), "a");

    fs::rename(first.path("data/epoch-3"), first.path("data/best")).unwrap();
    restart(3, &mut gang);
    assert_eq!(second.read("data/best").unwrap(), "3");
    assert_eq!(second.read("data/epoch-3"), None);
}

#[test]
fn a_directory_does_not_replace_the_file_of_another_job_or_the_reverse() {
    let nodes = [Node::new("a"), Node::new("b")];
    let [first, second] = &nodes;
    first.write("data/rows", "rows");
    first.write("notes", "notes");
    let mut gang = nodes.each_ref().map(|node| node.start("train", &[""]));

    second.write("data", "a file");
    second.write("notes/today", "in a directory");
    restart(2, &mut gang);
    assert_eq!(first.read("data/rows").unwrap(), "rows");
    assert_eq!(first.read("notes").unwrap(), "notes");
    assert_eq!(gang[0].conflicts, ["data", "notes"].map(PathBuf::from));
}

#[test]
fn a_copy_that_the_restart_of_another_job_has_brought_is_no_state_of_its_node() {
    let nodes = [Node::new("a"), Node::new("b")];
    let [first, second] = &nodes;
    let mut one = nodes.each_ref().map(|node| node.start("one", &[""]));
    let mut other = nodes.each_ref().map(|node| node.start("other", &[""]));

    for generation in [2, 3] {
        first.write("other/last.pt", "outdated");
        restart(generation, &mut one);
        first.write("other/last.pt", &format!("before {generation}"));
        restart(generation, &mut other);
        assert_eq!(second.read("other/last.pt").unwrap(), format!("before {generation}"));
    }
    assert!(!second.path(".muster-replaced").exists());
}

#[test]
fn the_files_of_a_replaced_directory_do_not_count_as_deleted() {
    let node = Node::new("a");
    let replica = node.start("train", &[""]);
    assert!(Record::read(&replica.records()).unwrap().is_some());

    fs::rename(node.disk.path().join("claim"), node.disk.path().join("trash")).unwrap();
    assert!(Record::read(&replica.records()).unwrap().is_none());
    node.write("new", "");
    assert!(Record::read(&replica.records()).unwrap().is_none());
}

#[test]
fn without_a_record_the_times_of_the_files_tell_which_are_the_job_s() {
    let node = Node::new("a");
    node.write("data", "rows");
    fs::File::open(node.path("data")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    node.write("last.pt", "epoch 3");

    let replica = node.place("train", &[""]);
    replica.begin(2, Some(Timestamp(1000)));
    assert_eq!(replica.files(), ["last.pt"]);
}

#[test]
fn a_claim_keeps_the_replaced_files_of_ten_jobs() {
    let nodes = [Node::new("a"), Node::new("b")];
    let [first, second] = &nodes;
    for job in 0..12 {
        let mut gang = nodes.each_ref().map(|node| node.start(&format!("job-{job}"), &[""]));
        second.write("last.pt", "early");
        restart(2, &mut gang);
        first.write("last.pt", "late");
        restart(3, &mut gang);
    }
    assert!(!second.path(".muster-replaced/job-1").exists());
    assert_eq!(second.read(".muster-replaced/job-2/before-3/last.pt").unwrap(), "early");
}

#[test]
fn an_original_outlasts_the_kept_files_of_later_jobs_and_restarts() {
    let nodes = [Node::new("a"), Node::new("b")];
    let [first, second] = &nodes;
    first.write("vocab", "the user's");
    let mut gang = nodes.each_ref().map(|node| node.start("train", &[""]));
    second.write("vocab", "rebuilt");
    for job in 0..12 {
        first.write(&format!(".muster-replaced/job-{job}/before-2/file"), "");
    }
    for generation in 2..26 {
        nodes[generation as usize % 2].write("last.pt", &generation.to_string());
        restart(generation, &mut gang);
    }
    assert!(!first.path(".muster-replaced/train/before-3").exists());
    let original = first.read(".muster-replaced/originals/train/before-2/vocab");
    assert_eq!(original.unwrap(), "the user's");
}

#[test]
fn what_another_job_does_to_its_files_during_a_merge_is_not_undone() {
    let nodes = [Node::new("a"), Node::new("b")];
    let [first, second] = &nodes;
    let mut gang = nodes.each_ref().map(|node| node.start("train", &[""]));
    for path in ["grows", "renamed"] {
        second.write(path, "1");
    }
    first.write("last.pt", "epoch 3");

    restart_during(2, &mut gang, false, |moment| match moment {
        Moment::FirstListing => {
            for path in ["grows", "new", "renamed"] {
                second.write(path, "12");
            }
        }
        Moment::SecondListing => {}
        Moment::Installation => {
            second.write("grows", "123");
            second.write("new", "123");
            fs::rename(second.path("renamed"), second.path("final")).unwrap();
        }
    });
    assert_eq!(second.read("grows").unwrap(), "123");
    assert_eq!(second.read("new").unwrap(), "123");
    assert_eq!(second.read("renamed"), None);
    assert_eq!(second.read("last.pt").unwrap(), "epoch 3");

    restart(3, &mut gang);
    for node in &nodes {
        assert_eq!(node.read("grows").unwrap(), "123");
        assert_eq!(node.read("final").unwrap(), "12");
        assert_eq!(node.read("renamed"), None);
    }
}

#[test]
fn the_version_of_another_node_does_not_replace_a_file_that_is_being_written() {
    for are_late in [false, true] {
        let nodes = [Node::new("a"), Node::new("b")];
        let [first, second] = &nodes;
        let mut gang = nodes.each_ref().map(|node| node.start("train", &[""]));
        first.write("changed", "old");
        first.write("deleted", "old");
        restart(2, &mut gang);
        first.write("changed", "of a");
        first.write("created", "of a");
        fs::remove_file(first.path("deleted")).unwrap();

        let paths = ["changed", "created", "deleted"];
        restart_during(3, &mut gang, are_late, |moment| {
            if matches!(moment, Moment::SecondListing) {
                for path in paths {
                    second.write(path, "live on b");
                }
            }
        });
        for path in paths {
            assert_eq!(second.read(path).unwrap(), "live on b", "{path}, {are_late}");
        }
    }
}

#[test]
fn confined_jobs_can_keep_files_where_a_job_of_root_has() {
    let nodes = [Node::new("a"), Node::new("b")];
    let [first, second] = &nodes;
    second.write("last.pt", "old");
    let mut gang = nodes.each_ref().map(|node| node.start("train", &[""]));
    let uid = rustix::process::geteuid().as_raw();
    let gid = if uid == 0 { 54321 } else { rustix::process::getegid().as_raw() };
    gang[1].claim.owner = Some(Account { uid, gid, ..Account::anonymous() });
    first.write("last.pt", "new");
    restart(2, &mut gang);

    for path in [".muster-replaced", ".muster-replaced/originals"] {
        let found = fs::metadata(second.path(path)).unwrap();
        assert_eq!((found.gid(), found.mode() & 0o7777), (gid, 0o2770));
    }
}
