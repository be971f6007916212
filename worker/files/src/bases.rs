//! Lets the jobs of a large folder share one unpacked copy of it, the base.
//!
//! While a job has replicas on the node, its copy is an overlay on the base, or a plain copy where
//! the agent cannot mount one. Soon after the last replica has ended, the copy *settles*: it
//! becomes a plain tree whose unchanged files are hard links to the base. So its path always shows
//! the whole workspace, and finished jobs need no mounts. A later start first undoes the links.

mod overlay;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use muster_blobs::Digest;
use muster_folders::base::{self, Base};
use muster_folders::{EntryKind, List, Store};
use muster_model::Uid;
use muster_privileges::{Account, ownership};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_shim::record::EXIT_FILE;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{info, warn};

use self::record::{Layout, Paths, Record};
use super::directory::DataDirectory;
use super::folder::NAME_FILE;
use super::shared::Shared;

const SETTLER: TaskKind = TaskKind { name: "bases", on_stop: OnStop::Wait, on_end: OnEnd::Log };

/// Smaller folders are copied about as fast as an overlay is mounted.
const MIN_BYTES: u64 = 16 << 20;
const MIN_ENTRIES: usize = 1000;

/// How long a job must have had no replicas before its copy settles. Most restarts are quicker.
const IDLE_TIME: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often unused bases are looked for, and failures to settle are retried.
const COLLECT_INTERVAL: Duration = Duration::from_secs(60);
/// How long the latest base is kept for the next job, although no job uses it.
const LATEST_KEPT_FOR: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct Bases {
    /// The jobs whose copies have not settled, and the earliest time at which they may.
    unsettled: Mutex<BTreeMap<Uid, Instant>>,
    /// The base that was used last. It is locked from choosing a base until that is recorded.
    latest: Mutex<Option<(PathBuf, Instant)>>,
    mounts_fail: AtomicBool,
    changed: Notify,
}

impl Bases {
    fn watch(&self, job: &Uid, delay: Duration) {
        self.unsettled.lock().insert(job.clone(), Instant::now() + delay);
        self.changed.notify_one();
    }

    /// Finds or unpacks a base, records it, and returns its name.
    fn choose(
        &self,
        store: &Store,
        wanted: &Base<'_>,
        paths: &Paths,
        layout: fn(PathBuf) -> Layout,
    ) -> io::Result<PathBuf> {
        let mut latest = self.latest.lock();
        muster_disk::create_private_dir(&paths.bases)?;
        let base = wanted.find_or_unpack(store, &paths.bases).map_err(io::Error::other)?;
        let name = PathBuf::from(base.file_name().unwrap_or_default());
        paths.write(wanted.name, layout(name.clone()))?;
        *latest = Some((name.clone(), Instant::now()));
        Ok(name)
    }
}

fn is_large(list: &List) -> bool {
    let sizes = list.entries().iter().map(|entry| match &entry.kind {
        EntryKind::File { content, .. } => content.size(),
        EntryKind::Directory | EntryKind::Link(_) => 0,
    });
    list.entries().len() >= MIN_ENTRIES || sizes.fold(0, u64::saturating_add) >= MIN_BYTES
}

/// Whether it is worth trying to mount an overlay.
pub(crate) fn may_mount(shared: &Shared) -> bool {
    rustix::process::geteuid().is_root()
        && !shared.bases.mounts_fail.load(Ordering::Relaxed)
        && (!shared.sources.has_engine() || overlay::is_seen_by_daemons())
}

/// A job's copy that does not exist yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewCopy<'a> {
    pub(crate) job: &'a Uid,
    /// The name of the folder in the copy.
    pub(crate) name: &'a Path,
    pub(crate) account: Option<&'a Account>,
}

/// Makes a copy an overlay on the base of `folder`. Returns `false` if the folder is small or the
/// node allows no overlay. Blocks.
pub(crate) fn mount_new(
    shared: &Shared,
    new: NewCopy<'_>,
    store: &Store,
    folder: Digest,
) -> io::Result<bool> {
    let list = store.list(folder).map_err(io::Error::other)?;
    let Some(list) = list.filter(is_large) else { return Ok(false) };

    let paths = Paths::of(&shared.data, new.job);
    fs::create_dir(&paths.copy)?;
    // Changing the owner through the overlay would copy every file.
    if let Some(account) = new.account {
        fs::set_permissions(&paths.copy, fs::Permissions::from_mode(0o700))?;
        ownership::give(&paths.copy, account)?;
    }

    let owner = fs::metadata(&paths.copy)?;
    let wanted = Base { folder, list: &list, name: new.name, uid: owner.uid(), gid: owner.gid() };
    let base = shared.bases.choose(store, &wanted, &paths, Layout::Layer)?;
    if let Err(error) = overlay::mount(&paths.copy, &paths.bases.join(base), &paths.work) {
        info!(%error, "no overlay can be mounted, so running jobs get copies of their folders");
        shared.bases.mounts_fail.store(true, Ordering::Relaxed);
        paths.release()?;
        fs::remove_dir(&paths.copy)?;
        return Ok(false);
    }
    shared.bases.watch(new.job, IDLE_TIME);
    Ok(true)
}

/// Notes that a new plain copy of `folder` is to settle later. Blocks.
pub(crate) fn add_plain(shared: &Shared, new: NewCopy<'_>, folder: &str) -> io::Result<()> {
    if shared.sources.sent_files(folder).is_some_and(|list| is_large(&list)) {
        Paths::of(&shared.data, new.job).write(new.name, Layout::Own)?;
        shared.bases.watch(new.job, IDLE_TIME);
    }
    Ok(())
}

/// Makes a job's copy writable, if it has one. The caller holds the job's lock. Blocks.
pub(crate) fn reopen(shared: &Shared, job: &Uid) -> io::Result<()> {
    let paths = Paths::of(&shared.data, job);
    let Some(Record { name, layout }) = paths.read()? else { return Ok(()) };
    if !fs::exists(shared.data.folder_of(job).join(NAME_FILE))? || !fs::exists(&paths.copy)? {
        // The copy is incomplete, and will be replaced.
        return paths.release();
    }

    shared.bases.watch(job, IDLE_TIME);
    let base = match layout {
        Layout::Own => return Ok(()),
        Layout::Layer(_) if overlay::is_mounted(&paths.copy) => return Ok(()),
        Layout::Layer(base) => {
            return overlay::mount(&paths.copy, &paths.bases.join(base), &paths.work);
        }
        Layout::Filling(base) => {
            flatten(&paths, &name, &base)?;
            base
        }
        Layout::Linked(base) => base,
    };
    base::remove_whiteouts(&paths.copy)?;
    base::unlink_from_base(&paths.copy, &paths.bases.join(base), &paths.scratch)?;
    paths.write(&name, Layout::Own)
}

/// Prepares the deletion of a job's copy. Blocks.
pub fn release(data: &Path, job: &Uid) -> io::Result<()> {
    Paths::of(&DataDirectory::at(data), job).release()
}

/// Replaces a job's overlay, if it has one, by a plain tree. Blocks.
pub(crate) fn remove_overlay(data: &DataDirectory, job: &Uid) -> io::Result<()> {
    let paths = Paths::of(data, job);
    match paths.read()? {
        Some(Record { name, layout: Layout::Layer(base) | Layout::Filling(base) }) => {
            flatten(&paths, &name, &base)
        }
        _ => Ok(()),
    }
}

/// Completes the upper layer before the overlay goes, so that readers never miss a file.
fn flatten(paths: &Paths, name: &Path, base: &Path) -> io::Result<()> {
    paths.write(name, Layout::Filling(base.to_owned()))?;
    overlay::beneath(&paths.copy, || base::fill_layer(&paths.copy, &paths.bases.join(base)))?;
    overlay::unmount(&paths.copy)?;
    paths.write(name, Layout::Linked(base.to_owned()))?;
    base::remove_whiteouts(&paths.copy)?;
    muster_disk::remove_tree(&paths.work)
}

fn settle(shared: &Shared, job: &Uid) -> io::Result<()> {
    let paths = Paths::of(&shared.data, job);
    let Some(Record { name, layout: Layout::Own }) = paths.read()? else {
        return remove_overlay(&shared.data, job);
    };

    let sent = muster_disk::read_text_optional(&shared.data.folder_of(job).join(NAME_FILE))?;
    let Some(folder) = sent.and_then(|sent| sent.parse().ok()) else { return Ok(()) };
    let Some(store) = shared.sources.folder_store() else { return Ok(()) };
    let _lease = store.lease().map_err(io::Error::other)?;
    // The copy of a folder that was evicted keeps its own files.
    let Some(list) = store.list(folder).map_err(io::Error::other)? else { return Ok(()) };

    let owner = fs::metadata(&paths.copy)?;
    let wanted = Base { folder, list: &list, name: &name, uid: owner.uid(), gid: owner.gid() };
    let base = shared.bases.choose(&store, &wanted, &paths, Layout::Linked)?;
    base::link_unchanged(&paths.copy, &wanted, &paths.bases.join(base), &paths.scratch)
}

/// Whether a replica or standby of the job is being prepared, or may have processes.
pub(crate) fn is_in_use(shared: &Shared, job: &Uid) -> bool {
    let prefix = format!("{job}-");
    let is_its =
        |path: &Path| path.file_name().is_some_and(|it| it.to_string_lossy().starts_with(&prefix));
    if shared.replicas.directories().iter().any(|(_, path)| is_its(path)) {
        return true;
    }

    let Ok(replicas) = muster_disk::entries(&shared.data.replicas()) else { return true };
    let mut replicas = replicas.iter().map(fs::DirEntry::path);
    replicas.any(|path| is_its(&path) && !path.join(EXIT_FILE).exists())
}

/// Settles the copies of the idle jobs that are due at `time`. Blocks.
fn settle_idle(shared: &Shared, time: Instant) {
    let unsettled = shared.bases.unsettled.lock().clone();
    for (job, due) in unsettled {
        // A new replica becomes known before it takes this lock.
        let lock = shared.locks.get(&job.0, &BTreeMap::new());
        let Ok(_guard) = lock.lock.try_lock() else { continue };
        if is_in_use(shared, &job) {
            shared.bases.unsettled.lock().insert(job, Instant::now() + IDLE_TIME);
            continue;
        }
        if time < due {
            continue;
        }

        shared.bases.unsettled.lock().remove(&job);
        if let Err(error) = settle(shared, &job) {
            warn!(%job, %error, "the job's copy of its folder cannot share files with others");
            if overlay::is_mounted(&shared.data.copies_of(&job)) {
                shared.bases.watch(&job, COLLECT_INTERVAL);
            }
        }
    }
}

fn users(data: &DataDirectory) -> io::Result<Vec<Uid>> {
    let entries = muster_disk::entries(&data.base_users())?.into_iter();
    Ok(entries.filter_map(|entry| entry.file_name().into_string().ok()).map(Uid).collect())
}

/// Deletes the bases that no job uses. Blocks.
fn collect(shared: &Shared) -> io::Result<()> {
    let Some(latest) = shared.bases.latest.try_lock() else { return Ok(()) };
    let recent = latest.iter().filter(|(_, used)| used.elapsed() < LATEST_KEPT_FOR);
    let mut used: BTreeSet<PathBuf> = recent.map(|(base, _)| base.clone()).collect();
    for job in users(&shared.data)? {
        let paths = Paths::of(&shared.data, &job);
        if !fs::exists(shared.data.folder_of(&job))? {
            paths.release()?;
        }
        used.extend(paths.read()?.and_then(|record| record.layout.base().map(Path::to_owned)));
    }

    for base in muster_disk::entries(&shared.data.bases())? {
        if !used.contains(Path::new(&base.file_name())) {
            muster_disk::remove_tree(&base.path())?;
        }
    }
    Ok(())
}

/// Brings back the whole view of a copy after the machine or the agent has restarted. Blocks.
fn recover(shared: &Shared, job: &Uid) -> io::Result<()> {
    match Paths::of(&shared.data, job).read()?.map(|record| record.layout) {
        Some(Layout::Own | Layout::Layer(_)) => reopen(shared, job),
        Some(Layout::Filling(_)) => remove_overlay(&shared.data, job),
        Some(Layout::Linked(_)) | None => Ok(()),
    }
}

/// Recovers the copies that an earlier agent has left.
pub(crate) async fn recover_all(shared: &Arc<Shared>) {
    in_background(shared, |shared| {
        for job in users(&shared.data)? {
            if let Err(error) = recover(shared, &job) {
                warn!(%job, %error, "the job's folder shows only the files that the job wrote");
            }
        }
        Ok(())
    })
    .await;
}

/// Starts to settle the copies of idle jobs. Call it only after the replicas are adopted: until
/// then, running jobs look idle.
pub(crate) fn start_settling(shared: &Arc<Shared>) {
    shared.tasks.spawn(SETTLER, settle_continually(Arc::clone(shared)));
}

async fn settle_continually(shared: Arc<Shared>) -> Result<(), Infallible> {
    let stop = shared.tasks.token();
    let mut collected = Instant::now();
    while !stop.is_cancelled() {
        let has_work = !shared.bases.unsettled.lock().is_empty();
        tokio::select! {
            () = tokio::time::sleep(if has_work { CHECK_INTERVAL } else { COLLECT_INTERVAL }) => {}
            () = shared.bases.changed.notified(), if !has_work => {}
            () = stop.cancelled() => {}
        }

        // A stopping agent leaves only the mounts of running jobs behind.
        let head_start = if stop.is_cancelled() { COLLECT_INTERVAL } else { Duration::ZERO };
        in_background(&shared, move |shared| {
            settle_idle(shared, Instant::now() + head_start);
            Ok(())
        })
        .await;

        if collected.elapsed() >= COLLECT_INTERVAL {
            collected = Instant::now();
            in_background(&shared, collect).await;
        }
    }
    Ok(())
}

async fn in_background(
    shared: &Arc<Shared>,
    work: impl FnOnce(&Shared) -> io::Result<()> + Send + 'static,
) {
    let shared = Arc::clone(shared);
    let result = tokio::task::spawn_blocking(move || work(&shared)).await;
    if let Err(error) = result.map_err(io::Error::other).flatten() {
        warn!(%error, "cannot maintain the unpacked folders that jobs share");
    }
}
