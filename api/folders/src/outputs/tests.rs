use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use muster_outputs::versions::History;
use muster_proto::v1 as wire;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

/// A node with a copy of the folder `project`.
struct Local {
    root: TempDir,
    name: &'static str,
    /// After this many bytes of an answer, the node dies.
    life: AtomicUsize,
}

impl Holder for Local {
    fn ask(&self, question: wire::OutputsQuestion) -> Answer {
        let history = History { node: self.name.into(), ..History::default() };
        let copy = Some(CopyRecords { name: "project".into(), history, ..CopyRecords::default() });
        let workspace = Workspace { folder: self.path(""), copy, tmp: None };
        let mut bytes = Vec::new();
        answer(&workspace, question, &mut bytes).unwrap();

        let life = self.life.load(Ordering::Relaxed);
        let death = (bytes.len() > life).then(|| Err(io::Error::other("the node has died")));
        bytes.truncate(life);
        stream::iter([Ok(bytes.into())]).chain(stream::iter(death)).boxed()
    }
}

impl Local {
    fn new(name: &'static str, files: &[(&str, &[u8])]) -> Arc<Self> {
        let node = Self { root: tempfile::tempdir().unwrap(), name, life: usize::MAX.into() };
        fs::create_dir(node.path("")).unwrap();
        for (path, content) in files {
            fs::create_dir_all(node.path(path).parent().unwrap()).unwrap();
            fs::write(node.path(path), content).unwrap();
        }
        Arc::new(node)
    }

    fn path(&self, path: &str) -> PathBuf {
        join(&self.root.path().join("project"), Path::new(path))
    }
}

fn job(nodes: &[&Arc<Local>]) -> JobNodes {
    let node = |local: &&Arc<Local>| {
        let name = local.name.to_owned();
        let record =
            wire::OutputsNode { replica: name.clone(), name, generation: 1, must_have_copy: true };
        Node { record, holder: Arc::<Local>::clone(local) }
    };
    JobNodes {
        nodes: nodes.iter().map(node).collect(),
        has_copies: true,
        removed_nodes: 0,
        max_entries: 100,
    }
}

fn download(to: &Path) -> Download {
    Download { to: to.to_owned(), rivals: Rivals::Keep, on_bytes: Arc::new(drop) }
}

#[tokio::test]
async fn equal_files_are_transferred_once_and_never_again() {
    let first = Local::new("a", &[("checkpoint", b"0123456789"), ("__pycache__/code", b"code")]);
    let second = Local::new("b", &[("checkpoint", b"0123456789"), ("../beside", b"up")]);
    let job = job(&[&first, &second]);
    let to = tempfile::tempdir().unwrap();

    let downloaded = download(to.path()).run(job.list().await).await.unwrap();
    assert_eq!((downloaded.files, downloaded.transferred_bytes), (2, 12));

    fs::write(second.path("../beside"), "on").unwrap();
    let repeated = download(to.path()).run(job.list().await).await.unwrap();
    assert_eq!((repeated.files, repeated.transferred_bytes), (2, 2));
    assert_eq!(fs::read(to.path().join("parent-folder/beside")).unwrap(), b"on");
}

#[tokio::test]
async fn a_node_that_dies_during_a_transfer_is_named_and_nothing_is_replaced() {
    let first = Local::new("a", &[("small", b"new")]);
    let second = Local::new("b", &[("large", &[1; 100_000])]);
    let listing = job(&[&first, &second]).list().await;
    let to = tempfile::tempdir().unwrap();
    fs::write(to.path().join("small"), "earlier").unwrap();

    second.life.store(50_000, Ordering::Relaxed);
    let error = download(to.path()).run(listing.clone()).await.unwrap_err();
    assert!(error.to_string().contains("on node b cannot be read: the node has died"), "{error}");
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 1);
    assert_eq!(fs::read(to.path().join("small")).unwrap(), b"earlier");

    let archive = listing.into_tree(Rivals::Keep);
    assert!(archive.try_collect::<Vec<_>>().await.is_err());
}

#[tokio::test]
async fn only_the_users_own_links_are_followed_and_holes_stay_holes() {
    let node = Local::new("a", &[("out/model", &vec![0; 4 << 20])]);
    let to = tempfile::tempdir().unwrap();
    let outside = tempfile::tempdir().unwrap();
    let earlier = Local::new("a", &[("log", b"")]);
    symlink(outside.path(), earlier.path("out")).unwrap();
    download(to.path()).run(job(&[&earlier]).list().await).await.unwrap();

    let listing = job(&[&node]).list().await;
    download(to.path()).run(listing.clone()).await.unwrap_err();
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);

    // The user's link leads to the job's.
    fs::rename(to.path().join("out"), to.path().join("latest")).unwrap();
    symlink("latest", to.path().join("out")).unwrap();
    download(to.path()).run(listing.clone()).await.unwrap_err();
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);

    // Versions before 0.5 unpacked archives.
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Symlink);
    header.set_size(0);
    header.set_mtime(1_700_000_000);
    archive.append_link(&mut header, "out", outside.path()).unwrap();
    tar::Archive::new(&archive.into_inner().unwrap()[..]).unpack(to.path()).unwrap();
    download(to.path()).run(listing.clone()).await.unwrap_err();
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);

    fs::remove_file(to.path().join("out")).unwrap();
    symlink(outside.path(), to.path().join("out")).unwrap();
    download(to.path()).run(listing).await.unwrap();
    let model = fs::metadata(outside.path().join("model")).unwrap();
    assert!(model.len() == 4 << 20 && model.blocks() * 512 < 1 << 20, "{model:?}");
}

#[tokio::test]
async fn a_file_that_is_deleted_after_the_listing_is_named() {
    let node = Local::new("a", &[("step-1/shard-0", b"0"), ("step-1/shard-1", b"1")]);
    let to = tempfile::tempdir().unwrap();
    let listing = job(&[&node]).list().await;
    fs::remove_file(node.path("step-1/shard-1")).unwrap();

    let downloaded = download(to.path()).run(listing).await.unwrap();

    assert_eq!((downloaded.files, downloaded.gaps.len()), (1, 1));
    assert!(downloaded.gaps[0].to_string().contains("step-1/shard-1"), "{downloaded:?}");
}

#[tokio::test]
async fn a_name_that_is_not_utf8_arrives_unchanged() {
    let name = std::ffi::OsStr::from_bytes(b"model-\xff");
    let node = Local::new("a", &[]);
    fs::write(node.path("").join(name), "weights").unwrap();
    let [to, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());

    download(to.path()).run(job(&[&node]).list().await).await.unwrap();
    assert_eq!(fs::read(to.path().join(name)).unwrap(), b"weights");

    let chunks: Vec<_> = node.ask(read_all(Path::new("."))).try_collect().await.unwrap();
    let staging = tree::Staging::for_download(other.path(), Arc::new(drop)).unwrap();
    staging.receiver().read(&mut &chunks.concat()[..]).unwrap();
    staging.merge().unwrap();
    assert_eq!(fs::read(other.path().join(name)).unwrap(), b"weights");
}

#[tokio::test]
async fn a_download_fails_if_another_takes_its_hidden_directory_for_abandoned() {
    let node = Local::new("a", &[("model", b"weights")]);
    let to = tempfile::tempdir().unwrap();
    let destination = to.path().to_owned();
    let on_bytes = Arc::new(move |_: usize| {
        let hidden = fs::read_dir(&destination).unwrap().next().unwrap().unwrap().path();
        fs::rename(&hidden, hidden.with_extension("old")).unwrap();
    });

    let download = Download { on_bytes, ..download(to.path()) };
    let error = download.run(job(&[&node]).list().await).await.unwrap_err().to_string();
    assert!(error.contains("was deleted during the copy"), "{error}");
}

/// A node whose run has lost a file.
struct WithLoss(Arc<Local>);

impl Holder for WithLoss {
    fn ask(&self, question: wire::OutputsQuestion) -> Answer {
        let workspace = Workspace { folder: self.0.path(""), copy: None, tmp: None };
        let run = RunFiles {
            in_place: [("out/log".into(), self.0.path("log"))].into(),
            header: wire::OutputsHeader { lost: vec!["out/best.pt".into()], ..Default::default() },
            ..RunFiles::default()
        };
        let mut bytes = Vec::new();
        answer_for_run(&workspace, question, run, &mut bytes).unwrap();
        stream::iter([Ok(bytes.into())]).boxed()
    }
}

#[tokio::test]
async fn a_lost_file_is_a_gap_and_the_others_arrive() {
    let node = Local::new("a", &[("log", b"text")]);
    let mut job = job(&[&node]);
    job.nodes[0].record.must_have_copy = false;
    job.nodes[0].holder = Arc::new(WithLoss(node));
    let to = tempfile::tempdir().unwrap();

    let downloaded = download(to.path()).run(job.list().await).await.unwrap();

    assert_eq!(fs::read(to.path().join("out/log")).unwrap(), b"text");
    assert!(matches!(&downloaded.gaps[..], [Gap::File { path, .. }] if path == "out/best.pt"));
}

#[tokio::test]
async fn a_node_with_too_many_entries_is_a_gap() {
    let node = Local::new("a", &[("one", b"1"), ("two", b"2"), ("three", b"3")]);

    let listing = JobNodes { max_entries: 2, ..job(&[&node]) }.list().await;

    let error = listing.require_complete().unwrap_err().to_string();
    assert!(error.contains("more than 2"), "{error}");

    // A reader could do without this node if it were silent.
    let mut job = JobNodes { max_entries: 2, ..job(&[&Local::new("b", &[]), &node]) };
    job.nodes[1].record.generation = 0;
    assert!(job.list().await.require_complete().is_err());
}

#[tokio::test]
async fn an_archive_has_the_files_of_all_nodes() {
    let first = Local::new("a", &[("model/0", b"0")]);
    let second = Local::new("b", &[("model/1", b"1")]);
    let listing = job(&[&first, &second]).list_path(Path::new("./model/")).await.unwrap();
    let (archive, _) = tree::for_browser(listing.into_tree(Rivals::Skip), "m".into());
    let chunks: Vec<_> = archive.try_collect().await.unwrap();

    let to = tempfile::tempdir().unwrap();
    tar::Archive::new(&chunks.concat()[..]).unpack(to.path()).unwrap();
    assert_eq!(["m/0", "m/1"].map(|path| fs::read(to.path().join(path)).unwrap()), [b"0", b"1"]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_listed_path_leads_out_of_a_download(path in "[./a]{0,8}") {
        let location = wire::OutputsLocation { area: 0, path: path.into() };
        if let Ok(location) = super::wire::decode_location(location) {
            let shown = location.shown();
            prop_assert!(shown.is_relative() && shown.iter().all(|name| name != ".."));
        }
    }
}
