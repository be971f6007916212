//! Saves the files that a job has written before its program starts again, because the program may
//! start from the beginning and overwrite them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use muster_folders::outputs::RESTART_COPIES;
use muster_model::annotations::RESTART_ARGS;
use muster_model::{Fence, LaunchSpec, SetAside, Uid};
use muster_outputs::in_place::FILE_CLOCK_LAG_NS;
use muster_privileges::{Confinement, access_files, ownership};
use muster_shim::{Failure, OrFailure};
use parking_lot::Mutex;

use crate::names::{namespace_option, some_names};
use crate::rights::ReplicaAccount;
use crate::saved::budget::{self, Purpose};
use crate::saved::{self, KEPT_DIR, Staging, Version};
use crate::search::{HiddenDirectories, Search};
use crate::shared::{Key, Shared};
use crate::{folder, observed_run, rights};

/// The names of the directories of saved versions begin with this.
const PREFIX: &str = "before-";
const STAGING_DIR: &str = "incomplete";

/// The latest start of each job before which this agent has saved its private workspace.
#[derive(Default)]
pub(crate) struct SavedWorkspaces(Mutex<BTreeMap<Uid, Fence>>);

impl SavedWorkspaces {
    pub(crate) fn forget(&self, job: &Uid) {
        self.0.lock().remove(job);
    }
}

/// Why a job's files are not saved.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("they take {} MB, and its node has room for {} MB", .bytes.div_ceil(1_000_000), .room / 1_000_000)]
    NoRoom { bytes: u64, room: u64 },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A directory of saved versions.
struct Saved {
    /// Its path in an address.
    path: PathBuf,
    /// The largest come first.
    files: Vec<PathBuf>,
    is_in_workspace: bool,
}

/// Saves the job's files if the coordinator has ordered that. The copies belong to the `chosen`
/// account, if there is one.
pub(crate) async fn save_files(
    shared: &Arc<Shared>,
    key: Key,
    mut spec: LaunchSpec,
    chosen: Option<&ReplicaAccount>,
) -> Result<LaunchSpec, Failure> {
    let order = SetAside::take_from(&mut spec.role.pod.annotations)
        .or_permanent("the order to save the job's files is invalid")?;
    let (Some(order), Some(_)) = (order, &spec.submit_dir) else { return Ok(spec) };

    shared.replicas.report_progress(key, "saving the files that the job has written".to_owned());
    let guard = shared.locks.get(&spec.job_uid.0, &BTreeMap::new()).lock.lock_owned().await;
    let task = Task {
        shared: Arc::clone(shared),
        spec: spec.clone(),
        chosen: chosen.cloned(),
        // A file that is missed here would be lost, so the lag of the clock counts twice.
        since_ns: order.since.0.cast_signed().saturating_mul(1_000_000) - 2 * FILE_CLOCK_LAG_NS,
    };
    // The lock moves along because this work continues if the replica is stopped.
    let saving = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        Ok([task.save_outputs()?, task.save_workspace()?])
    });

    let notices = match saving.await.map_err(|panic| io::Error::other(panic).into()).flatten() {
        Ok(_) if order.is_resumed => Vec::new(),
        Ok(all) => all.iter().flatten().map(|saved| saved.notice(&spec)).collect(),
        Err(error) if order.is_required => return Err(refusal(&spec, &error)),
        Err(error) => vec![format!("the files that the job wrote are not saved first: {error}")],
    };
    for text in notices {
        shared.notify(key, text).await;
    }
    Ok(spec)
}

fn refusal(spec: &LaunchSpec, error: &Error) -> Failure {
    let setting = spec.role.pod.options().origin().choose(RESTART_ARGS, "--restart-args");
    Failure::permanent(format!(
        "Muster knows no checkpoint, so the program may overwrite the files that it wrote, and \
         they cannot be saved first: {error}. They are unchanged. `muster resume {}{}` starts the \
         program anyway, and {setting} makes a program resume from its own files",
        namespace_option(spec),
        spec.job.name
    ))
}

/// The work before one start of a replica. Its methods block.
struct Task {
    shared: Arc<Shared>,
    spec: LaunchSpec,
    chosen: Option<ReplicaAccount>,
    /// When the job first started.
    since_ns: i64,
}

impl Task {
    fn rights(&self) -> Option<Confinement> {
        let account = self.chosen.as_ref()?.account.clone();
        Some(rights::file_rights(&self.shared.data, &self.spec.job_uid, account))
    }

    /// Saves what the run has written in the user's folders.
    fn save_outputs(&self) -> Result<Option<Saved>, Error> {
        if !self.spec.is_first_of_run() {
            return Ok(None);
        }
        let logs = self.shared.data.logs_of(&self.spec.job_uid);
        let rights = self.rights();
        let versions = observed_run::versions_at_risk(
            &self.shared,
            &self.spec,
            rights.as_ref(),
            self.since_ns,
        )?;
        // The job may have moved to this node.
        match &self.chosen {
            _ if versions.is_empty() => {}
            Some(chosen) => ownership::create_sticky(&logs, chosen.namespace_group)?,
            None => muster_disk::create_private_dir(&logs)?,
        }
        self.save(&logs, versions, false)
    }

    /// Saves what the job has written in its private workspace, unless another replica has.
    fn save_workspace(&self) -> Result<Option<Saved>, Error> {
        let Self { shared, spec, since_ns, .. } = self;
        let submitted = Path::new(spec.submit_dir.as_deref().unwrap_or_default());
        let workspace = folder::working_folder(&shared.data, &spec.job_uid, submitted)?;
        let Some(sent) = &workspace.sent else { return Ok(None) };
        if shared.saved_workspaces.0.lock().get(&spec.job_uid) == Some(&spec.fence) {
            return Ok(None);
        }

        let sent = shared.sources.sent_files(sent);
        let search = Search {
            folder: &workspace.path,
            since_ns: *since_ns,
            hidden: HiddenDirectories::Entered,
            excluded: shared.data.path(),
            max_entries: usize::MAX,
        };
        let versions = access_files(self.rights().as_ref(), || {
            let written = search.run()?.files.into_iter().filter_map(|path| {
                let file = workspace.path.join(&path);
                let was_sent = sent.as_ref().is_some_and(|sent| sent.has(&path, &file));
                if was_sent { None } else { Version::of_file(file, path) }
            });
            io::Result::Ok(written.collect())
        })??;
        let saved = self.save(&workspace.path, versions, true)?;
        shared.saved_workspaces.0.lock().insert(spec.job_uid.clone(), spec.fence);
        Ok(saved)
    }

    /// Puts the versions into a new directory below `root`, unless the latest one has them all.
    fn save(
        &self,
        root: &Path,
        mut versions: Vec<Version>,
        is_in_workspace: bool,
    ) -> Result<Option<Saved>, Error> {
        if versions.is_empty() {
            return Ok(None);
        }
        versions.sort_by_key(|version| std::cmp::Reverse(version.size));
        let files = versions.iter().map(|version| version.place.clone()).collect();
        let saved = |name: &str| {
            Some(Saved { path: Path::new(RESTART_COPIES).join(name), files, is_in_workspace })
        };

        let rights = self.rights();
        let rights = rights.as_ref();
        let parent = root.join(RESTART_COPIES);
        let names = access_files(rights, || directories(&parent))??;
        let mut earlier = Vec::from_iter(names.last().map(|name| parent.join(name)));
        if let (Some(name), Some(latest)) = (names.last(), earlier.first())
            && access_files(rights, || versions.iter().all(|version| version.is_in(latest)))?
        {
            return Ok(saved(name));
        }
        earlier.extend((!is_in_workspace).then(|| root.join(KEPT_DIR)));

        // A coordinator that was restored from a backup counts generations again.
        let mut name = format!("{PREFIX}{}", self.spec.fence.generation);
        if !is_in_workspace && self.spec.role.pod.options().folder().is_some() {
            name.push_str("-outside");
        }
        while names.contains(&name) {
            name.push_str("-again");
        }
        let bytes_missing = |directories: &[PathBuf]| {
            let is_new = |it: &&Version| !directories.iter().any(|earlier| it.is_in(earlier));
            access_files(rights, || versions.iter().filter(is_new).map(|it| it.size).sum::<u64>())
        };
        let room = budget::room(&self.shared.data, Purpose::Restart(&name))?;
        let bytes = bytes_missing(&earlier)?;
        if bytes > room {
            return Err(Error::NoRoom { bytes, room });
        }

        // What it shares with the end of the run is its own once that is replaced.
        let own_bytes = bytes_missing(&earlier[..names.len().min(1)])?;
        access_files(rights, || write(&parent, &name, &versions, &earlier))??;
        budget::record(&self.shared.data, &self.spec.job_uid, Purpose::Restart(&name), own_bytes)?;
        Ok(saved(&name))
    }
}

/// Returns the names of the directories of saved versions in `parent`, the latest last.
pub(crate) fn directories(parent: &Path) -> io::Result<Vec<String>> {
    let mut dated = Vec::new();
    for entry in muster_disk::entries(parent)? {
        let metadata = entry.metadata()?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if metadata.is_dir() && name.starts_with(PREFIX) {
            dated.push((metadata.modified()?, name));
        }
    }
    dated.sort();
    Ok(dated.into_iter().map(|(_, name)| name).collect())
}

fn write(parent: &Path, name: &str, versions: &[Version], earlier: &[PathBuf]) -> io::Result<()> {
    if parent.is_symlink() {
        return Err(io::Error::other(format!("{} is a link; remove it", parent.display())));
    }
    muster_disk::create_private_dir(parent)?;
    // A download of the job's outputs has this directory.
    fs::write(parent.join(".gitignore"), "*\n")?;

    let directory = parent.join(STAGING_DIR);
    muster_disk::remove_tree(&directory)?;
    let mut staging = Staging::open(directory.clone(), earlier)?;
    for version in versions {
        match staging.add(version) {
            // The job has no processes, so another program writes this file, such as `tee`.
            Ok(()) | Err(saved::Error::Changed(_)) => {}
            Err(saved::Error::Io(error)) => {
                return muster_disk::remove_tree(&directory).and(Err(error));
            }
        }
    }
    staging.publish(&parent.join(name))
}

impl Saved {
    fn notice(&self, spec: &LaunchSpec) -> String {
        let when = if self.is_in_workspace { "" } else { "once the job has stopped, " };
        let replica =
            if self.is_in_workspace { format!("/{}", spec.short_name) } else { String::new() };
        format!(
            "the program may overwrite the files that it wrote ({}), so its node has saved them; \
             {when}fetch them with `muster cp {}{}{replica}:{} .`",
            some_names(&self.files),
            namespace_option(spec),
            spec.job.name,
            self.path.display()
        )
    }
}
