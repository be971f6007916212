//! `muster env`: the cached environments that images map to.

mod images;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use muster_agent::agent::{NodeCaches, gpu_target, images_folder};
use muster_commands::args::registries::Registries;
use muster_commands::args::{Format, Global, Output};
use muster_commands::connect::local_data_dir;
use muster_commands::exit::{EXIT_INTERRUPTED, Failure};
use muster_commands::interrupts::Interrupts;
use muster_commands::node_paths::{environments_root, private_environments_root};
use muster_commands::output::{
    Spinner, TextTable, elapsed, line, print_message, print_rows, print_value,
};
use muster_commands::runtime;
use muster_disk::human_size;
use muster_environments::{
    BuildContext, EnvironmentRequest, EnvironmentStore, Error, Gpu, ImageMap, PruneRule,
    StoredEnvironment, Target,
};
use muster_machine::{self as machine, Overrides};
use muster_model::ErrorCode;
use muster_model::annotations::PACKAGES;
use serde_json::{Value, json};

use crate::startup::node_options::node_caches;
use crate::startup::node_options::{image_map, registry_config};

const SECONDS_PER_DAY: u64 = 86_400;

/// `muster env`
#[derive(Debug, Args)]
pub(crate) struct Env {
    #[command(subcommand)]
    pub(crate) command: EnvCommand,
}

/// The subcommands of `muster env`.
#[derive(Debug, Subcommand)]
pub(crate) enum EnvCommand {
    /// List the environments.
    List(Output),
    /// List the cached images, from which containers run without Docker or Podman.
    Images(Output),
    /// Fetch an image before a job needs it.
    Pull {
        /// The image to fetch.
        image: String,
        #[command(flatten)]
        registries: Registries,
    },
    /// Delete unused environments and images.
    Prune {
        /// Only delete entries that have not been used for this many days.
        #[arg(long, value_name = "DAYS")]
        older_than: Option<u64>,
        /// Only show what would be deleted.
        #[arg(long)]
        dry_run: bool,
    },
    /// Build the environment of an image before a job needs it.
    Build {
        /// The image whose environment to build.
        image: String,
        /// Additional packages, separated by commas.
        #[arg(long, default_value = "", hide_default_value = true)]
        packages: String,
        /// A YAML file that maps images to environments.
        #[arg(long, value_name = "FILE", env = "MUSTER_IMAGES")]
        images: Option<PathBuf>,
    },
    /// Delete an environment.
    Remove {
        /// The environment's name or key.
        name: String,
    },
}

fn environment_failure(error: impl std::fmt::Display) -> Failure {
    Failure::refused(ErrorCode::ENVIRONMENT_FAILED, error.to_string())
}

pub(super) fn run(global: &Global, command: EnvCommand) -> Result<ExitCode, Failure> {
    let data = local_data_dir(global)?;
    let root = environments_root(&data);
    let of_agent = private_environments_root(&data);
    if of_agent != root && of_agent.is_dir() {
        print_message(format!(
            "warning: the agent of this data directory keeps its environments in {}; set \
             MUSTER_ENVIRONMENTS to that folder to manage them",
            of_agent.display()
        ));
    }
    let store = EnvironmentStore::open(&root).map_err(environment_failure)?;
    let images_root = images_folder(store.root());
    match command {
        EnvCommand::Images(output) => images::list(&images_root, output.output)?,
        EnvCommand::Pull { image, registries } => {
            let environments = store.root().to_owned();
            let caches = NodeCaches { environments, ..node_caches(&data)? };
            images::pull(&caches, &image, registry_config(&registries))?;
        }
        EnvCommand::List(output) => list(&store, output.output)?,
        EnvCommand::Prune { older_than, dry_run } => {
            prune(&store, older_than, dry_run)?;
            let unused_for = older_than.unwrap_or(0).saturating_mul(SECONDS_PER_DAY);
            images::prune(&images_root, Duration::from_secs(unused_for), dry_run)?;
        }
        EnvCommand::Build { image, packages, images } => {
            let map = match image_map(&data, images.as_deref()) {
                Some(path) => ImageMap::load(&path).map_err(environment_failure)?,
                None => ImageMap::builtin(),
            };
            // Build for the same GPU as an agent on this machine would.
            let machine = machine::detect(store.root(), &Overrides::default());
            let gpu = gpu_target(&machine.map_err(environment_failure)?);
            build(&store, &map, gpu, &image, &packages)?;
        }
        EnvCommand::Remove { name } => {
            let removed = store.remove(&name).map_err(environment_failure)?;
            line(format!("{} removed ({})", removed.name, human_size(removed.size)));
        }
    }

    Ok(ExitCode::SUCCESS)
}

fn list(store: &EnvironmentStore, format: Format) -> Result<(), Failure> {
    let environments = store.list().map_err(environment_failure)?;
    match format {
        Format::Json | Format::Yaml => {
            let values: Vec<Value> = environments.iter().map(to_json).collect();
            print_value(&Value::Array(values), format)?;
        }
        Format::Name => environments.iter().for_each(|stored| line(&stored.name)),
        Format::Table | Format::Wide if environments.is_empty() => {
            print_message(format!("no environments in {}", store.root().display()));
        }
        Format::Table | Format::Wide => {
            let rows = environments.iter().map(|stored| {
                vec![
                    stored.name.clone(),
                    stored.python_version.clone(),
                    human_size(stored.size),
                    ago(stored.last_used),
                    if stored.in_use() { "yes" } else { "no" }.to_owned(),
                    stored.requirements.join(" "),
                ]
            });
            let header = vec!["NAME", "PYTHON", "SIZE", "LAST USED", "IN USE", "PACKAGES"];
            print_rows(&TextTable { header, rows: rows.collect() });
        }
    }
    Ok(())
}

fn ago(time: std::time::SystemTime) -> String {
    time.elapsed().map_or_else(|_| "now".into(), elapsed)
}

fn to_json(stored: &StoredEnvironment) -> Value {
    json!({
        "name": stored.name,
        "key": stored.key.to_string(),
        "path": stored.path,
        "python": stored.python_version,
        "size": stored.size,
        "requirements": stored.requirements,
        "packages": stored.packages,
        "inUse": stored.in_use(),
    })
}

/// Removes unused environments; `older_than` is in days.
fn prune(store: &EnvironmentStore, older_than: Option<u64>, dry_run: bool) -> Result<(), Failure> {
    let rule = match older_than {
        Some(days) => {
            PruneRule::UnusedFor(Duration::from_secs(days.saturating_mul(SECONDS_PER_DAY)))
        }
        None => PruneRule::AllUnused,
    };
    let pruned = store.prune(rule, dry_run).map_err(environment_failure)?;
    let verb = if dry_run { "would be removed" } else { "removed" };
    for stored in &pruned.removed {
        line(format!("{} {verb} ({})", stored.name, human_size(stored.size)));
    }
    for leftover in &pruned.leftovers {
        line(format!("{} {verb} (not finished)", leftover.display()));
    }
    for stored in &pruned.in_use {
        print_message(format!("{} is in use and was kept", stored.name));
    }
    let total: u64 = pruned.removed.iter().map(|stored| stored.size).sum();
    print_message(format!("{} {verb}, {}", pruned.removed.len(), human_size(total)));
    Ok(())
}

fn build(
    store: &EnvironmentStore,
    map: &ImageMap,
    gpu: Gpu,
    image: &str,
    packages: &str,
) -> Result<(), Failure> {
    let mut annotations = BTreeMap::new();
    if !packages.is_empty() {
        annotations.insert(PACKAGES.to_owned(), packages.to_owned());
    }

    let options =
        EnvironmentRequest::from_annotations(&annotations, Some(&std::env::current_dir()?))
            .map_err(environment_failure)?;
    let resolved = map.resolve(image, &options).map_err(environment_failure)?;
    if let Some(warning) = &resolved.warning {
        print_message(format!("warning: {warning}"));
    }

    let Target::Environment(spec) = resolved.target else {
        line(format!("{image} runs in the machine's own environment ({})", resolved.origin));
        return Ok(());
    };

    let spinner = Spinner::start(&format!("environment of {image}"));
    // This also builds the older packages that jobs with GPUs may need.
    let context = BuildContext { gpu, uses_gpus: true, ..BuildContext::default() };
    let cancel = context.cancel.clone();

    // uv and pip do not receive Ctrl-C, so cancel the build explicitly.
    std::thread::spawn(move || {
        runtime::client(async move {
            Interrupts::listen()?.reached(1).await;
            cancel.cancel();
            Ok(ExitCode::SUCCESS)
        })
    });

    let built = store
        .ensure(&spec, &context, &mut |progress| spinner.set_message(&progress.phase.to_string()))
        .map_err(|error| match error {
            Error::Cancelled => environment_failure(error).with_exit(EXIT_INTERRUPTED),
            error => environment_failure(error),
        })?;
    spinner.finish(&format!("environment of {image} is ready ({})", human_size(built.size)));
    line(built.path.display().to_string());
    Ok(())
}
