//! `muster cp`: copies files between this machine and a notebook or a rank.

mod addresses;
mod code;
mod pack;
mod progress;
mod remote;
#[cfg(test)]
mod tests;
mod trees;
mod written;

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use muster_client::{Client, JobPhases as _, api};
use muster_folders::outputs::with_path;
use muster_folders::tree::Summary;
use muster_kinds::Resource;
use muster_model::{ObjectMeta, ReplicaPath, RunNumber, StorageUri, has_scheme};
use serde_json::json;

use self::addresses::Source;
pub(super) use self::addresses::with_scheme;
pub(super) use self::progress::Counter;
use self::remote::Remote;
use self::written::SavedVersions;
pub(super) use self::written::{Coverage, check_destination, directory, download_listing, fetch};
use crate::args::{Format, Global, Output};
use crate::cluster::objects::parse;
use crate::connect::connect;
use crate::exit::{EXIT_INTERRUPTED, Failure};
use crate::interrupts::Interrupts;
use crate::output::{counted, print_message, print_value};
use crate::resolve::{self, Family, Intent};
use crate::target::{Target, get_request};

/// `muster cp`
#[derive(Debug, Args)]
#[command(
    override_usage = "muster cp [OPTIONS] <FROM> [TO]\n       muster cp [OPTIONS] <FROM>... <TO>"
)]
pub(crate) struct Copy {
    /// A local file or directory, NAME:PATH for one in a notebook or a job, or JOB/RANK:PATH. PATH
    /// is relative to the notebook's home or the job's working directory, or is the checkpoint
    /// directory of a PBT trial. It may also be job://JOB for all outputs of a job,
    /// code://NAME@NUMBER for the recorded code of a run, NAME@VERSION for a model, a data set or
    /// an earlier run, or an address with checkpoint://, run://, pvc://, s3://, gs://, hf:// or
    /// https://.
    #[arg(value_name = "FROM")]
    pub(crate) from: OsString,
    /// An existing directory, or the name of the copy. It is NAME:PATH if FROM is on this machine.
    /// With several sources, the last argument is the destination, and must be a directory.
    #[arg(value_name = "TO", default_value = ".")]
    pub(crate) rest: Vec<PathBuf>,
    /// Accepted as in cp and scp. Directories are always copied recursively.
    #[arg(short = 'r', short_alias = 'R', long = "recursive")]
    _recursive: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The files and links of a copy, and their size.
#[derive(Debug, Default)]
pub(super) struct Copied {
    files: usize,
    bytes: u64,
}

impl From<Summary> for Copied {
    fn from(Summary { files, bytes, .. }: Summary) -> Self {
        Self { files: files as usize, bytes }
    }
}

/// `[KIND/]JOB[/RANK]:PATH`
struct Location {
    kind: String,
    job: String,
    replica: String,
    path: String,
}

impl From<ReplicaPath<'_>> for Location {
    fn from(ReplicaPath { kind, name, replica, path }: ReplicaPath<'_>) -> Self {
        let path = if path.is_empty() { "." } else { path };
        let [kind, job, replica, path] = [kind, name, replica, path].map(str::to_owned);
        Self { kind, job, replica, path }
    }
}

fn is_kind(word: &str) -> bool {
    !Resource::named(word).is_empty()
}

impl Location {
    /// Returns `None` for a path of this machine. As for scp, `./` goes before one with a colon.
    fn parse(text: &str) -> Option<Self> {
        ReplicaPath::parse(text, is_kind).map(Self::from)
    }

    async fn resolve(
        &self,
        client: &Client,
        global: &Global,
        intent: Intent,
    ) -> Result<Resolved, Failure> {
        let target = Target { kind: self.kind.clone(), name: self.job.clone() };
        let found = resolve::replica(client, global, target, intent).await?;
        let is_notebook =
            found.is_notebook || is_pod_of_notebook(client, global, &found.job).await?;
        let named = Some(self.replica.clone()).filter(|replica| !replica.is_empty());
        let target = api::ExecTarget {
            kind: found.job.kind,
            namespace: global.namespace.clone(),
            name: found.job.name,
            replica: named.or(found.name).unwrap_or_default(),
            ..api::ExecTarget::default()
        };
        Ok(Resolved { target, is_notebook })
    }
}

async fn is_pod_of_notebook(
    client: &Client,
    global: &Global,
    job: &Target,
) -> Result<bool, Failure> {
    if !job.kind.is_empty() && !Family::Replica.includes(job) {
        return Ok(false);
    }
    let pod = parse(&client.get(get_request(&job.kind, &global.namespace, &job.name)).await?)?;
    Ok(pod.owner().is_some_and(|owner| owner.kind == "Notebook"))
}

/// The replica that a [`Location`] names.
struct Resolved {
    target: api::ExecTarget,
    is_notebook: bool,
}

pub(super) async fn run(global: &Global, args: &Copy) -> Result<ExitCode, Failure> {
    let (to, others) = args.rest.split_last().expect("the argument has a default");
    let (Copied { files, bytes }, destination) = if others.is_empty() {
        Box::pin(copy_one(global, &args.from, to)).await?
    } else {
        let sources = [&[PathBuf::from(&args.from)][..], others].concat();
        (copy_several(global, &sources, to).await?, to.display().to_string())
    };

    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            print_value(&json!({"to": destination, "files": files, "bytes": bytes}), format)?;
        }
        _ => print_message(format!("{} copied to {destination}", counted(files, "file"))),
    }
    Ok(ExitCode::SUCCESS)
}

async fn copy_several(global: &Global, sources: &[PathBuf], to: &Path) -> Result<Copied, Failure> {
    let mut directory = to.to_owned();
    if let Some(remote) = to.to_str().and_then(Location::parse) {
        if let Some(missing) = sources.iter().find(|source| !source.exists()) {
            let message = format!("{} does not exist on this machine", missing.display());
            return Err(Failure::usage(message));
        }
        // With a final slash, the replica refuses anything but a directory.
        if remote.path != "." {
            directory.push("");
        }
    } else if !to.is_dir() {
        let message = format!("with several sources, {} must be a directory", to.display());
        return Err(Failure::usage(message));
    }

    let mut total = Copied::default();
    for source in sources {
        let (copied, _) = Box::pin(copy_one(global, source.as_os_str(), &directory)).await?;
        total.files += copied.files;
        total.bytes += copied.bytes;
    }
    Ok(total)
}

/// Returns what was copied, and where to.
pub(super) async fn copy_one(
    global: &Global,
    argument: &OsStr,
    target: &Path,
) -> Result<(Copied, String), Failure> {
    let remote_destination = target.to_str().and_then(Location::parse);
    let mut destination = target.display().to_string();
    let mut from = argument.to_string_lossy();
    if let Some((run, path)) = code::parse(&from) {
        let to = local_destination(Path::new(path), run, target)?;
        let copied = until_interrupted(code::download(global, run, path, &to)).await?;
        return Ok((copied, to.display().to_string()));
    }
    if remote_destination.is_none() {
        from = with_scheme(global, &from).await?.into();
    }
    let source = Source::parse(&from, remote_destination.is_some())?;
    if remote_destination.is_some() && !matches!(source, Source::Local) {
        print_message(format!("warning: {destination} is taken as a path of this machine"));
    }

    let copied = match (source, remote_destination) {
        (Source::Outputs(job), _) => {
            download_outputs(global, job, target, SavedVersions::Copied).await?
        }
        (Source::InReplica(source), _) => {
            let path = exact_path(argument, &source.path);
            let to = local_destination(path, &source.job, target)?;
            destination = to.display().to_string();
            let copied = download(global, &source, path, &to).await;
            copied.map_err(|failure| code::advise_on_number(&from, failure))?
        }
        (Source::Claim { name, path }, _) => {
            let path = exact_path(argument, path);
            let to = local_destination(path, name, target)?;
            destination = to.display().to_string();
            let client = connect(global)?;
            let copy = written::download_claim(&client, &global.namespace, name, path, &to);
            until_interrupted(copy).await?
        }
        (Source::Stored(address), _) => {
            as_text(argument)?;
            let to = local_destination(Path::new(address.path()), address.title(), target)?;
            destination = to.display().to_string();
            until_interrupted(address.download(global, &to)).await?
        }
        (Source::Local, _)
            if has_scheme(&destination) && StorageUri::parse(&destination).is_ok() =>
        {
            return Err(Failure::usage(format!(
                "{destination} can only be read; files are copied to NAME:PATH, and `muster model \
                 add` stores a version"
            )));
        }
        (Source::Local, Some(to)) => upload(global, Path::new(argument), &to).await?,
        (Source::Local, None) => {
            return Err(Failure::usage(format!(
                "both {argument:?} and {destination:?} are paths of this machine; write NAME:PATH \
                 for a notebook or a job, JOB/RANK:PATH for a replica, or pvc://CLAIM/PATH to copy \
                 from a volume"
            )));
        }
    };
    Ok((copied, destination))
}

/// Returns the bytes of `argument` that `path`, the end of its lossy text, stands for.
fn exact_path<'a>(argument: &'a OsStr, path: &'a str) -> &'a Path {
    let Some(in_path) = path.find(char::REPLACEMENT_CHARACTER) else { return Path::new(path) };
    let in_argument = argument.to_string_lossy().find(char::REPLACEMENT_CHARACTER);
    let start = in_argument.and_then(|offset| offset.checked_sub(in_path));
    start.map_or(Path::new(path), |start| {
        Path::new(OsStr::from_bytes(&argument.as_bytes()[start..]))
    })
}

/// For the ways of copying that name a path by text.
fn as_text(path: &OsStr) -> Result<&str, Failure> {
    path.to_str().ok_or_else(|| {
        Failure::usage(format!(
            "{} is not UTF-8, so it cannot be named here; copy the directory that contains it",
            path.display()
        ))
    })
}

/// As with cp, the copy goes into `to` if that is a directory, and otherwise gets it as its name.
fn local_destination(source: &Path, title: &str, to: &Path) -> Result<PathBuf, Failure> {
    let name = source.file_name().filter(|name| *name != "~");
    let name = name.unwrap_or(OsStr::new(title));
    let path = std::path::absolute(if to.is_dir() { to.join(name) } else { to.to_owned() })?;
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => Ok(parent.join(name)),
        _ => Err(Failure::usage(format!("{} cannot be written", to.display()))),
    }
}

async fn download(
    global: &Global,
    source: &Location,
    path: &Path,
    to: &Path,
) -> Result<Copied, Failure> {
    let client = connect(global)?;
    let Resolved { target, is_notebook } = source.resolve(&client, global, Intent::Use).await?;
    if is_notebook {
        let counter = Counter::default();
        let staging = counter.staging(to)?;
        let remote = Remote { client: &client, target, path: as_text(path.as_os_str())? };
        counter.show_copy(to, remote.download(staging.receiver())).await?;
        return Ok(staging.merge()?.into());
    }

    // The nodes themselves read a job's files, also when the job has ended.
    let (job, replica) = job_of(target);
    until_interrupted(async {
        let download = Box::pin(written::download_path(&client, &job, &replica, path, to));
        if RunNumber::split(&source.job).1.is_none() {
            return download.await;
        }
        code::download_input_or(&client, global, &job, path, to, download).await
    })
    .await
}

/// Copies all that a job has written into the directory `to`.
async fn download_outputs(
    global: &Global,
    job: &str,
    to: &Path,
    saved: SavedVersions,
) -> Result<Copied, Failure> {
    let client = connect(global)?;
    let [kind, job, replica, path] = ["", job, "", ""].map(str::to_owned);
    let source = Location { kind, job, replica, path };
    let (job, _) = job_of(source.resolve(&client, global, Intent::Use).await?.target);
    let tmp = written::TmpOfShared::Required;
    let in_place = written::FilesInPlace::Copied;
    let download = written::download_outputs(&client, &job, to, tmp, in_place, saved);
    let (copied, _) = until_interrupted(download).await?;
    copied.ok_or_else(|| {
        Failure::usage(format!(
            "no node lists outputs of {0}. If it ran in place, `muster cp {0}:PATH` copies a file \
             or a folder; {1}",
            job.name,
            written::VOLUME_ADVICE
        ))
    })
}

/// Copies a path of a job, or the current versions of all its outputs if that is empty. Warns if
/// the job may still write.
pub(super) async fn download_from_job(
    client: &Client,
    global: &Global,
    name: &str,
    path: &str,
    to: &Path,
) -> Result<(), Failure> {
    let source = Location::from(ReplicaPath { kind: "", name, replica: "", path });
    let (job, _) = job_of(source.resolve(client, global, Intent::Use).await?.target);
    let object = client.get(get_request(&job.kind, &job.namespace, &job.name)).await?;
    if object.summary.is_some_and(|summary| !summary.is_finished()) {
        print_message(format!("warning: {name} has not ended, so it may be writing these files"));
    }

    if path.is_empty() {
        download_outputs(global, name, to, SavedVersions::Skipped).await.map(drop)
    } else {
        download(global, &source, Path::new(path), to).await.map(drop)
    }
}

fn job_of(target: api::ExecTarget) -> (api::Ref, String) {
    let api::ExecTarget { kind, namespace, name, replica, .. } = target;
    (api::Ref { kind, namespace, name, ..api::Ref::default() }, replica)
}

/// Ends a copy at Ctrl-C, so that it deletes what it has staged.
pub(super) async fn until_interrupted<T>(
    copy: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let interrupts = Interrupts::listen()?;
    tokio::select! {
        copied = Box::pin(copy) => copied,
        () = interrupts.reached(1) => {
            Err(Failure::usage("the copy was interrupted").with_exit(EXIT_INTERRUPTED))
        }
    }
}

async fn upload(global: &Global, source: &Path, to: &Location) -> Result<Copied, Failure> {
    let unreadable = |error| Failure::usage(format!("{}: {error}", source.display()));
    let metadata = source.metadata().map_err(unreadable)?;
    if !metadata.is_file() && !metadata.is_dir() {
        return Err(unreadable(io::Error::other("it is neither a file nor a directory")));
    }
    // As with cp, `.` and `DIRECTORY/.` stand for the entries of the directory.
    let name = match source.file_name() {
        Some(name) if !source.to_string_lossy().ends_with("/.") => as_text(name)?,
        _ => ".",
    };

    let client = connect(global)?;
    let Resolved { target, .. } = to.resolve(&client, global, Intent::Connect).await?;
    let remote = Remote { client: &client, target, path: &to.path };
    let counter = Counter::default();
    let message = format!("copying {}", source.display());
    counter.show_during(&message, remote.upload(source, name, &counter)).await
}
