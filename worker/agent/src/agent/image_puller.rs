//! Images for containers that run without an engine. The agent pulls them, and shims mount them as
//! root file systems.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Seek as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_engine::login;
use muster_images::{
    Error, ErrorClass, Image, Login, Progress, Registries, RetryPolicy, Sharing, Source, Store,
};
use muster_model::annotations::PodOptions;
use muster_model::{PullPolicy, StartFailure};
use muster_privileges::{Confinement, untrusted};
use muster_service::Backoff;
use muster_shim::Failure;
use muster_trust::Credentials;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::blobs::other_agent;
use crate::runtime::{ExecutionEnvironment, ImageError, ImageRequest, Source as ProgramSource};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long an optional image is not pulled again after its registry was unreachable.
const UNREACHABLE_RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// The delays between pulls while a registry's limit of pulls is reached.
pub(super) const RATE_LIMIT_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(20), Duration::from_secs(300));

/// Returns the directory of the image store, which is next to that of the environments.
pub fn images_folder(environments: &Path) -> PathBuf {
    environments.with_file_name("images")
}

/// Pulls images into this machine's image store.
#[derive(Debug, Clone)]
pub struct ImagePuller {
    root: PathBuf,
    registries: Registries,
    /// The credentials for fetching blobs from other agents.
    credentials: Option<Credentials>,
    isolates_users: bool,
    failed: Arc<Mutex<BTreeMap<String, Instant>>>,
}

impl ImagePuller {
    /// Uses the store at `root`, which is created on first use.
    pub fn new(root: PathBuf, registries: Registries) -> Self {
        Self { root, registries, credentials: None, isolates_users: false, failed: Arc::default() }
    }

    /// Shares images with the other nodes of a gang.
    #[must_use]
    pub(super) fn sharing(self, credentials: &Credentials) -> Self {
        Self { credentials: Some(credentials.clone()), ..self }
    }

    /// Pulls in confined processes, and keeps private images from jobs that lack their login.
    #[must_use]
    pub(super) fn isolating_users(self, isolates_users: bool) -> Self {
        Self { isolates_users, ..self }
    }

    /// Pulls an image before a job needs it, with the registry credentials that `variables` point
    /// to. The image cannot be evicted until the result is dropped. Blocks.
    ///
    /// # Errors
    /// When the image cannot be pulled.
    pub fn pull(
        &self,
        image: &str,
        variables: &[(String, String)],
        progress: &mut dyn FnMut(String),
    ) -> Result<Option<ExecutionEnvironment>, ImageError> {
        let annotations = BTreeMap::new();
        let current_dir = std::env::current_dir()
            .ok()
            .map(|current_dir| current_dir.to_string_lossy().into_owned());
        let request = ImageRequest {
            directory: current_dir.as_deref(),
            pull: Some(PullPolicy::Always),
            ..ImageRequest::new(image, &annotations)
        };
        let logins = login::all(request.image, request.logins.0, login::file(variables).as_deref());
        self.fetch(&request, &logins, true, progress)
    }

    /// Finds an image, and pulls it if its pull policy requires that. `logins` holds credentials in
    /// the format of [`login`]. Returns `None` if the image is optional and its registry has never
    /// been reachable from this node, as in an air-gapped network. Blocks.
    pub(super) fn fetch(
        &self,
        request: &ImageRequest<'_>,
        logins: &[String],
        is_needed: bool,
        progress: &mut dyn FnMut(String),
    ) -> Result<Option<ExecutionEnvironment>, ImageError> {
        let registry = match request.image.parse() {
            Ok(Source::Registry(reference)) => Some(reference.registry().to_owned()),
            _ => None,
        };
        let marker = registry.map(|registry| self.root.join(format!("answered-{registry}")));
        let is_air_gapped = || !is_needed && marker.as_ref().is_some_and(|marker| !marker.exists());
        let retry_fully = !is_air_gapped();
        if !retry_fully && self.has_failed_recently(request.image) {
            return Ok(None);
        }

        let mut backoff = RATE_LIMIT_BACKOFF;
        let found = loop {
            let found = self.find_or_pull(request, logins, retry_fully, progress);
            // A replica waits for the limit to pass, as on Kubernetes, and does not use up
            // restarts.
            match &found {
                Err(error)
                    if error.class() == ErrorClass::RateLimited && request.cancel.is_some() =>
                {
                    progress(format!("waiting for image {}: {error}", request.image));
                }
                _ => break found,
            }

            let pause =
                async { tokio::time::timeout(backoff.next_delay(), request.cancelled()).await };
            if !matches!(muster_service::block_on(pause), Ok(Err(_))) {
                break Err(Error::Cancelled);
            }
        };

        match &found {
            Err(error) if error.class() == ErrorClass::Unreachable => {
                if is_air_gapped() {
                    self.record_failure(request.image);
                    return Ok(None);
                }
            }
            Err(Error::Cancelled) => {}
            // Record that the registry has replied, so that a later outage is not mistaken for an
            // air gap.
            _ => drop(marker.map(|marker| std::fs::write(marker, ""))),
        }

        let advice = PodOptions::new(request.annotations).origin().choose(
            "set the annotation muster.dev/environment: host on the pod template",
            "leave out --image",
        );
        let found = found.map_err(|error| ImageError {
            reason: format!(
                "image {} cannot be pulled: {error}. To run the command with the node's own \
                 programs, {advice}",
                request.image
            ),
            permanent: error.is_permanent(),
            cause: (error.class() == ErrorClass::LoginRefused)
                .then_some(StartFailure::LoginRefused),
        })?;

        found.map(Some).ok_or_else(|| {
            ImageError::permanent(format!(
                "image {} is not on this node, and its imagePullPolicy is Never",
                request.image
            ))
        })
    }

    /// Returns `None` if the image is not in the store and the pull policy is `Never`.
    fn find_or_pull(
        &self,
        request: &ImageRequest<'_>,
        logins: &[String],
        retry_fully: bool,
        progress: &mut dyn FnMut(String),
    ) -> Result<Option<ExecutionEnvironment>, Error> {
        let mut store = Store::open(&self.root)?;
        let source = request
            .image
            .parse::<Source>()?
            .resolve_relative_to(request.directory.map(Path::new))?;

        // This comes first, because a neighbour's archive may be in the store.
        if let (Source::Archive { path, .. }, Some(rights)) = (&source, request.rights) {
            store = store.with_archive(open_archive(path, rights)?);
        }

        let login = logins.iter().find_map(|text| login::for_image(text, request.image));
        let login = login.and_then(|login| match (login.username, login.password) {
            (Some(user), Some(password)) => Some(Login::Password { user, password }),
            _ => login.identitytoken.map(Login::IdentityToken),
        });
        if self.isolates_users {
            store = store.with_workers();
            if let Some(login) = &login {
                store = store.private_to(login);
            }
        }

        let cached = store.find(&source)?;
        let policy = request.pull.unwrap_or_else(|| PullPolicy::default_for(request.image));
        let always_pull = policy == PullPolicy::Always;
        let cached = match cached {
            Some(image) if !always_pull => return Ok(Some(environment(image, None))),
            None if request.pull == Some(PullPolicy::Never) => return Ok(None),
            cached => cached,
        };

        let patience = if retry_fully {
            RetryPolicy::default()
        } else {
            RetryPolicy {
                max_attempts: 2,
                idle_timeout: Duration::from_secs(5),
                ..RetryPolicy::default()
            }
        };

        let sharing = request.gang.zip(self.credentials.as_ref());
        let sharing = sharing.map(|(gang, credentials)| Sharing {
            group: gang.id.to_owned(),
            neighbour: gang.fetch_from.map(|address| other_agent(address, credentials)),
        });
        let registries = Registries { retry_policy: patience, sharing, ..self.registries.clone() };
        match (
            pull_with_progress(request, &store, &source, &registries, login.as_ref(), progress),
            cached,
        ) {
            (Ok(image), _) => Ok(Some(environment(image, None))),
            // The pull policy is only a default, so the cached image is acceptable.
            (Err(error), Some(image)) if request.pull.is_none() => {
                let warning = format!("{error}; the one on the node is used");
                Ok(Some(environment(image, Some(warning))))
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Finds the image that an engine calls `id`, or else adds the archive that `export` writes.
    /// Blocks.
    pub(super) fn import(
        &self,
        request: &ImageRequest<'_>,
        id: &str,
        export: impl FnOnce(&mut File) -> Result<(), Failure>,
        progress: &mut dyn FnMut(String),
    ) -> Result<ExecutionEnvironment, ImageError> {
        let failed = |error: &dyn std::fmt::Display| {
            ImageError::transient(format!(
                "image {} cannot be copied from the engine: {error}",
                request.image
            ))
        };
        let store = Store::open(&self.root).map_err(|error| failed(&error))?;
        // The path only names the image in the store.
        let source = Source::Archive { path: Path::new("/engine").join(id), name: None };
        if let Some(image) = store.find(&source).map_err(|error| failed(&error))? {
            return Ok(environment(image, None));
        }
        progress(format!("copying image {} from the engine", request.image));
        let mut archive = tempfile::tempfile_in(&self.root).map_err(|error| failed(&error))?;
        export(&mut archive).map_err(|failure| failed(&failure.reason))?;
        archive.rewind().map_err(|error| failed(&error))?;
        let store = store.with_archive(archive);
        let store = if self.isolates_users { store.with_workers() } else { store };
        let pulled = pull_with_progress(request, &store, &source, &self.registries, None, progress);
        pulled.map(|image| environment(image, None)).map_err(|error| failed(&error))
    }

    fn has_failed_recently(&self, image: &str) -> bool {
        let failed = self.failed.lock();
        failed.get(image).is_some_and(|at| at.elapsed() < UNREACHABLE_RETRY_INTERVAL)
    }

    fn record_failure(&self, image: &str) {
        let mut failed = self.failed.lock();
        failed.retain(|_, at| at.elapsed() < UNREACHABLE_RETRY_INTERVAL);
        failed.insert(image.to_owned(), Instant::now());
    }
}

/// Opens an archive with the rights of the job that names it.
fn open_archive(path: &Path, rights: &Confinement) -> Result<File, Error> {
    let opened = rights.access_files(|| untrusted::open(&std::fs::canonicalize(path)?));
    opened.flatten().map_err(|error| Error::Archive {
        path: path.to_owned(),
        problem: format!(
            "{} cannot open it ({error}); a node that isolates users needs a tar file that the \
             job's account may read",
            rights.account.name
        ),
    })
}

fn pull_with_progress(
    request: &ImageRequest<'_>,
    store: &Store,
    source: &Source,
    registries: &Registries,
    login: Option<&Login>,
    report_progress: &mut dyn FnMut(String),
) -> Result<Image, Error> {
    let runtime = muster_service::current_thread_runtime();
    let runtime = runtime.map_err(|source| Error::Io {
        action: "start a runtime for",
        path: PathBuf::from("images"),
        source,
    })?;

    let (progress, latest_progress) = watch::channel(Progress::default());
    let pulled = runtime.block_on(async {
        let mut pulled = std::pin::pin!(store.pull(source, registries, login, &progress));
        let mut cancelled = std::pin::pin!(request.cancelled());
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        loop {
            tokio::select! {
                pulled = &mut pulled => return pulled,
                () = &mut cancelled => return Err(Error::Cancelled),
                _ = ticks.tick() => {
                    let Progress { done, total, retry_reason: trouble } =
                        latest_progress.borrow().clone();
                    report_progress(match trouble {
                        Some(trouble) => format!("fetching image {source}: {trouble}"),
                        None if total > 0 => {
                            format!("fetching image {source}: {} of {} MB", done >> 20, total >> 20)
                        }
                        None => format!("fetching image {source}"),
                    });
                }
            }
        }
    });

    // A DNS lookup may still be blocking, so do not wait for it.
    runtime.shutdown_background();
    pulled
}

fn environment(image: Image, warning: Option<String>) -> ExecutionEnvironment {
    ExecutionEnvironment {
        description: format!("image {}", image.digest),
        source: ProgramSource::Image(Arc::new(image)),
        warning,
    }
}
