//! This machine's history of runs whose jobs were replaced or deleted. The data directory holds a
//! record of each. It may also hold logs and files that were copied from the nodes.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use muster_client::{Client, api};
use muster_model::RunNumber;
use muster_model::run_summary::RunSummary;
use muster_model::secrets::{asterisks, without_secrets};
use muster_runs::listing::StoredRun;

use crate::args::Global;
use crate::cluster::objects::optional;
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::output::print_message;
use crate::target::get_request;

/// How many runs of each name are kept.
const MAX_RUNS_KEPT: usize = 10;

/// The earlier runs of one job name.
pub(crate) struct RunHistory {
    folder: PathBuf,
}

impl RunHistory {
    /// Returns the folder with the histories of all namespaces.
    pub(crate) fn root(global: &Global) -> Result<PathBuf, Failure> {
        Ok(data_dir(global)?.join("runs"))
    }

    /// Returns the history of a job name.
    pub(crate) fn of(global: &Global, namespace: &str, name: &str) -> Result<Self, Failure> {
        let (name, _) = RunNumber::split(name);
        Ok(Self { folder: Self::root(global)?.join(namespace).join(name) })
    }

    /// Returns the earlier runs of all names in a namespace.
    pub(crate) fn all(global: &Global, namespace: &str) -> Result<Vec<StoredRun>, Failure> {
        let folders = entries(&Self::root(global)?.join(namespace))?;
        let mut runs = Vec::new();
        for folder in folders.into_iter().filter(|folder| folder.is_dir()) {
            runs.extend(Self { folder }.runs()?);
        }
        Ok(runs)
    }

    /// Returns the runs of this name, the oldest first.
    pub(crate) fn runs(&self) -> io::Result<Vec<StoredRun>> {
        let mut runs = Vec::new();
        for (file, mut run) in self.records()? {
            run.command = without_secrets(&run.command, asterisks);
            let log = Some(file.with_extension("log")).filter(|log| log.exists());
            runs.push(StoredRun { run, log });
        }
        Ok(runs)
    }

    fn records(&self) -> io::Result<Vec<(PathBuf, RunSummary)>> {
        let mut records = Vec::new();
        for file in files(&self.folder, "json")? {
            match muster_disk::parse_optional(&file, |bytes| serde_json::from_slice(bytes)) {
                Ok(record) => records.extend(record.map(|record| (file, record))),
                Err(error) => print_message(format!("warning: a run is left out: {error}")),
            }
        }
        Ok(records)
    }

    /// Removes the record and the log of an earlier run that the user has deleted. The copies of
    /// its files stay.
    pub(crate) fn forget(global: &Global, job: &api::Ref) -> Result<(), Failure> {
        if !super::is_earlier_run(job) || job.uid.is_empty() {
            return Ok(());
        }
        for (file, record) in Self::of(global, &job.namespace, &job.name)?.records()? {
            if record.uid == job.uid {
                for path in [file.with_extension("log"), file].iter().filter(|path| path.exists()) {
                    fs::remove_file(path)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the file with the output of the most recent earlier run.
    pub(crate) fn last(&self) -> io::Result<Option<PathBuf>> {
        Ok(files(&self.folder, "log")?.pop())
    }

    /// Returns the files with the records and those with the logs, each with the oldest first.
    pub(crate) fn records_and_logs(&self) -> io::Result<[Vec<PathBuf>; 2]> {
        Ok([files(&self.folder, "json")?, files(&self.folder, "log")?])
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the folder for the files that replaced runs wrote on their nodes.
    pub(crate) fn files_folder(&self) -> PathBuf {
        self.folder.join("files")
    }

    /// Returns a new path in [`Self::files_folder`] for one run.
    pub(crate) fn new_files_folder(&self) -> PathBuf {
        self.files_folder().join(now())
    }

    /// Saves the results of an experiment that is about to be replaced, and returns their file.
    pub(crate) fn save_results(&self, csv: &str) -> io::Result<PathBuf> {
        fs::create_dir_all(&self.folder)?;
        for old in files(&self.folder, "csv")?.iter().rev().skip(MAX_RUNS_KEPT - 1) {
            fs::remove_file(old)?;
        }
        let file = self.folder.join(format!("{}.csv", now()));
        create_private(&file)?.write_all(csv.as_bytes())?;
        Ok(file)
    }

    /// Saves the record of a job's run, unless that was created from a manifest.
    pub(crate) async fn save_record(&self, client: &Client, job: &api::Ref) -> Result<(), Failure> {
        let request = get_request(&job.kind, &job.namespace, &job.name);
        let Some(object) = optional(client.get(request).await)? else { return Ok(()) };
        let run = super::of_job(client, &object).await?;
        let Some(run) = run.filter(|run| run.program.is_some()) else { return Ok(()) };

        fs::create_dir_all(&self.folder)?;
        let text = serde_json::to_vec(&run).map_err(io::Error::other)?;
        create_private(&self.folder.join(format!("{}.json", now())))?.write_all(&text)?;
        for old in files(&self.folder, "json")?.iter().rev().skip(MAX_RUNS_KEPT) {
            fs::remove_file(old)?;
        }
        Ok(())
    }
}

fn now() -> String {
    jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3f").to_string()
}

/// Creates a file that only its owner can read, because a program's output and arguments may be
/// secret.
fn create_private(path: &Path) -> io::Result<fs::File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// Lists the files with an extension, oldest first.
fn files(folder: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let mut files = entries(folder)?;
    files.retain(|file| file.extension() == Some(OsStr::new(extension)));
    files.sort();
    Ok(files)
}

fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(muster_disk::entries(folder)?.iter().map(fs::DirEntry::path).collect())
}
