//! Resolves what the options of a program say about the runs of Slurm jobs, which the coordinator
//! of the new run does not know.
//!
//! | option | becomes |
//! |---|---|
//! | `--after` | nothing, after the command has waited |
//! | `--volume` | a read-only path: in the run's folder, or a copy |
//! | `--resume` | the run's checkpoint folder |
//! | `--from` | a repetition of the record and the code that the run's coordinator has |

use std::fs;
use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_folders::Digest;
use muster_launch::attachments::Attachments;
use muster_launch::options::Program;
use muster_model::annotations::AUTO_RESUME;
use muster_model::{Dependency, DependencyState, ErrorCode, StorageUri};
use muster_runs::configuration::initial_checkpoints;
use muster_runs::earlier::EarlierRun;
use muster_runs::resumption::Place;

use super::args::Run;
use super::earlier_run;
use crate::args::Global;
use crate::commands::cp;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::{outputs, training};
use crate::output::print_message;
use crate::slurm::choice::{self, Work};
use crate::slurm::ledger::Ledger;
use crate::slurm::login::{Allocations, Route, SlurmRun};
use crate::target::Target;

/// The name of the copy of a whole workspace or checkpoint.
const WHOLE_COPY: &str = "files";

struct Resolver<'a> {
    global: &'a Global,
    allocations: Allocations,
    /// The runs that the coordinator of the new run has itself.
    own: Option<Ledger>,
}

/// Rewrites the options that name runs of Slurm jobs. Returns such a run if `--from` names it.
pub(super) async fn resolve(global: &Global, args: &mut Run) -> Result<Option<SlurmRun>, Failure> {
    let Some(allocations) = Allocations::find(global) else { return Ok(None) };
    let mut resolver = Resolver { global, allocations, own: choice::own_runs(global)? };
    let mut repeated = resolver.resolve(args).await?;

    let work = work(args, repeated.as_ref());
    // The default directory does not have the script's earlier runs either.
    if resolver.own.take().is_some_and(|own| work.need_for_default(&own).is_some()) {
        repeated = resolver.resolve(args).await?;
    }
    Ok(repeated)
}

/// Returns the work of a command. The run of a Slurm job needs nothing that is stored outside it.
pub(super) fn work<'a>(args: &'a Run, repeated: Option<&SlurmRun>) -> Work<'a> {
    match (&args.from, repeated) {
        (Some(run), None) => Work::Repetition(run),
        _ => Work::Program(&args.program),
    }
}

impl Resolver<'_> {
    async fn find(&self, name: &str) -> Result<Option<SlurmRun>, Failure> {
        if self.own.as_ref().is_some_and(|own| own.has_run(name)) {
            return Ok(None);
        }
        self.allocations.slurm_run(self.global, name).await
    }

    async fn resolve(&self, args: &mut Run) -> Result<Option<SlurmRun>, Failure> {
        let has_program = !args.program.command.is_empty() || args.program.module.is_some();
        if !args.program.dry_run && (has_program || args.from.is_some()) {
            self.wait_for_dependencies(&mut args.program).await?;
            for volume in &mut args.program.volume {
                Box::pin(self.resolve_volume(volume)).await?;
            }
            Box::pin(self.resolve_resumed(args)).await?;
        }
        match &args.from {
            Some(run) => self.find(&Target::parse(run).name).await,
            None => Ok(None),
        }
    }

    async fn wait_for_dependencies(&self, flags: &mut Program) -> Result<(), Failure> {
        for text in std::mem::take(&mut flags.after) {
            // A dependency cannot have the name of a Slurm job.
            let without_job = text.split_once('@').map_or(&*text, |(start, _)| start);
            let name = text.rsplit([':', '/']).next().unwrap_or(&text);
            let dependency = without_job.parse::<Dependency>().ok();
            let Some(dependency) = dependency.filter(|it| it.object_resource().is_none()) else {
                flags.after.push(text);
                continue;
            };
            let Some(run) = self.find(name).await? else {
                flags.after.push(text);
                continue;
            };

            let state = run.wait().await?;
            if !dependency.is_met_by(state) {
                let result = match state {
                    DependencyState::Succeeded => "has succeeded",
                    DependencyState::Failed => "has failed",
                    _ => "was stopped before its end",
                };
                let message = format!(
                    "--after {text}: {} {result}, so nothing is submitted; `--after any:{name}` \
                     accepts every result",
                    run.label()
                );
                return Err(Failure::refused(ErrorCode::JOB_ENDED, message));
            }
        }
        Ok(())
    }

    async fn resolve_volume(&self, volume: &mut String) -> Result<(), Failure> {
        let Some(address) = Attachments::address_of(volume) else { return Ok(()) };
        let (name, path) = match StorageUri::parse(&address) {
            Ok(StorageUri::JobFile { job, path }) => (job, Some(Path::new(path))),
            Ok(StorageUri::Checkpoint { job, .. }) => (job, None),
            _ => return Ok(()),
        };
        let Some(run) = self.find(name).await? else { return Ok(()) };
        let route = run.open(self.global)?;
        let client = connect(&route.global)?;
        let earlier = fetch(&client, &run).await?;
        if earlier.is_active() && path.is_some() {
            print_message(format!(
                "warning: {0} has not ended, so its mounted files may be incomplete; to wait for \
                 it, use `--after {0}`",
                run.label()
            ));
        }

        let is_in_place =
            run.is_newest() && run.summary().program.is_some() && !earlier.has_sent_folder();
        let folder = Path::new(&run.summary().directory);
        let source = match path.filter(|path| is_in_place && folder.join(path).exists()) {
            Some(path) if path.as_os_str().is_empty() => folder.to_owned(),
            Some(path) => {
                outputs::check_own_files(&client, &earlier.job, &run.label(), path).await?;
                folder.join(path)
            }
            None => {
                let inner =
                    address.replacen(&format!("://{name}"), &format!("://{}", earlier.job.name), 1);
                copy(&route, &run, &inner).await?
            }
        };

        let target = volume.strip_suffix(":ro").unwrap_or(volume).rsplit(':').next();
        let mut target = PathBuf::from_iter(target);
        if source.is_file() {
            target.extend(source.file_name());
        }
        *volume = format!("{}:{}:ro", source.display(), target.display());
        Ok(())
    }

    async fn resolve_resumed(&self, args: &mut Run) -> Result<(), Failure> {
        let Some(word) = &args.resume else { return Ok(()) };
        let word = word.as_deref().or(args.program.name.as_deref());
        let Some((Place::Run(name), checkpoint)) = word.and_then(Place::parse) else {
            return Ok(());
        };
        let Some(run) = self.find(name).await? else { return Ok(()) };
        let label = run.label();
        let route = run.open(self.global)?;
        let client = connect(&route.global)?;
        let earlier = fetch(&client, &run).await?;
        if earlier.is_active() {
            let message = format!(
                "{label} is still running; follow it with `muster logs -f {label}`, or stop it \
                 with `muster suspend {label}`"
            );
            return Err(Failure::refused(ErrorCode::ALREADY_EXISTS, message));
        }

        let status = training::status(&client, &earlier.job).await?;
        let folder = match &status {
            Some(status) if earlier.latest.is_some() => Some(status.folder.clone()),
            _ => initial_checkpoints(&earlier.manifest).and_then(|mut paths| paths.pop()),
        };
        let has_own_checkpoints = checkpoint.is_none()
            && !earlier.has_sent_folder()
            && !status.is_some_and(|status| status.uses_module());
        args.resume = match folder {
            Some(folder) => {
                let selection = checkpoint.map(|word| format!(":{word}")).unwrap_or_default();
                Some(Some(format!("{}{selection}", folder.display())))
            }
            None if has_own_checkpoints && is_working_directory(args, &run)? => {
                print_message(format!(
                    "Muster knows no checkpoint of {label}, so the program has to find its own"
                ));
                None
            }
            None => {
                let message = format!(
                    "--resume: {label} has no checkpoint that Muster knows; `--volume \
                     job://{label}:/in` gives its files to a new run, and a run without --resume \
                     starts from the beginning"
                );
                return Err(Failure::not_found(message));
            }
        };
        args.program.name.get_or_insert_with(|| run.summary().name.clone());
        // Without it, the program would not find the checkpoint.
        args.program.auto_resume |= earlier.has_annotation(AUTO_RESUME);
        Ok(())
    }
}

fn is_working_directory(args: &Run, run: &SlurmRun) -> Result<bool, Failure> {
    let directory = fs::canonicalize(args.workdir.as_deref().unwrap_or(Path::new(".")))?;
    Ok(directory == Path::new(&run.summary().directory))
}

async fn fetch(client: &Client, run: &SlurmRun) -> Result<EarlierRun, Failure> {
    earlier_run::fetch(client, run.job())
        .await?
        .ok_or_else(|| Failure::not_found(format!("{} has been deleted", run.label())))
}

/// Returns a copy of the file or folder that `address` names. The runs and services that read the
/// same files of an ended run share it.
pub(in crate::commands) async fn copy(
    route: &Route,
    run: &SlurmRun,
    address: &str,
) -> Result<PathBuf, Failure> {
    let version = match run.summary().ended_ms {
        Some(ended) => ended.to_string(),
        None => uuid::Uuid::new_v4().to_string(),
    };
    let parent = run.copies_folder();
    let name = Digest::of(format!("{address} {version}").as_bytes()).digits();
    let folder = parent.join(&name[..16]);
    let kept = folder.join(match StorageUri::parse(address) {
        Ok(StorageUri::JobFile { path, .. } | StorageUri::Checkpoint { path, .. }) => {
            Path::new(path).file_name().unwrap_or(WHOLE_COPY.as_ref())
        }
        _ => WHOLE_COPY.as_ref(),
    });
    if kept.exists() {
        return Ok(kept);
    }

    fs::create_dir_all(&folder)?;
    let staging = tempfile::tempdir_in(&parent)?;
    let (_, copy) = Box::pin(cp::copy_one(&route.global, address.as_ref(), staging.path())).await?;
    match fs::rename(copy, &kept) {
        // Another command has been faster.
        Err(_) if kept.exists() => {}
        renamed => renamed?,
    }
    print_message(format!(
        "the files of {} are copied to {}, and deleted with that run",
        run.label(),
        kept.display()
    ));
    Ok(kept)
}
