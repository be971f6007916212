//! Images that containers run from without an engine: the agent pulls them, and shims make them root file systems.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_engine::login;
use muster_images::{Error, Image, Login, Patience, Progress, Registries, Sharing, Source, Store};
use muster_model::PullPolicy;
use muster_model::annotations::PodOptions;
use muster_trust::Credentials;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::blobs::other_agent;
use crate::runtime::{ExecutionEnvironment, ImageError, ImageRequest, Source as Programs};

/// How often progress is told.
const TICK: Duration = Duration::from_secs(1);
/// A registry that could not be reached for an image that can be done without is left alone for so long.
const LEFT_ALONE: Duration = Duration::from_secs(300);

/// Where images lie on a machine with its environments in this folder.
#[must_use]
pub fn images_folder(environments: &Path) -> PathBuf {
    environments.with_file_name("images")
}

/// Whether this process may mount images: as root with the right to it, or in user namespaces.
pub(super) fn can_mount() -> bool {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    if !rustix::process::geteuid().is_root() {
        let is = |path: &str, value: &str| read(path).trim() == value;
        return !is("/proc/sys/user/max_user_namespaces", "0")
            && !is("/proc/sys/kernel/unprivileged_userns_clone", "0")
            && !is("/proc/sys/kernel/apparmor_restrict_unprivileged_userns", "1");
    }
    let status = read("/proc/self/status");
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
    effective.is_some_and(|rights| rights & CAP_SYS_ADMIN != 0)
}

/// The right to mount, as a bit of `CapEff` (capabilities(7)).
const CAP_SYS_ADMIN: u64 = 1 << 21;

/// The images of this machine.
#[derive(Debug, Clone)]
pub struct OwnImages {
    root: PathBuf,
    registries: Registries,
    /// What the agent shows other agents.
    pass: Option<Credentials>,
    failed: Arc<Mutex<BTreeMap<String, Instant>>>,
}

impl OwnImages {
    /// Those in a folder, which is made if it is not there.
    #[must_use]
    pub fn new(root: PathBuf, registries: Registries) -> Self {
        Self { root, registries, pass: None, failed: Arc::default() }
    }

    /// Shares images with the other nodes of a gang.
    #[must_use]
    pub(super) fn sharing(self, pass: &Credentials) -> Self {
        Self { pass: Some(pass.clone()), ..self }
    }

    /// Fetches an image before a job needs it, with the logins that `variables` lead to. The image is held as long as the
    /// result. Blocks.
    ///
    /// # Errors
    /// When it cannot be fetched.
    pub fn pull(
        &self,
        image: &str,
        variables: &[(String, String)],
        progress: &mut dyn FnMut(String),
    ) -> Result<Option<ExecutionEnvironment>, ImageError> {
        let annotations = BTreeMap::new();
        let here = std::env::current_dir().ok().map(|here| here.to_string_lossy().into_owned());
        let request = ImageRequest {
            directory: here.as_deref(),
            pull: Some(PullPolicy::Always),
            ..ImageRequest::new(image, &annotations)
        };
        let logins = login::all(request.image, request.logins.0, login::file(variables).as_deref());
        self.fetch(&request, &logins, true, progress)
    }

    /// Finds an image, and pulls it if its policy says so. `logins` are texts of [`login`]. `None`: it is not needed, and its
    /// registry has never answered here, as in a closed network. Blocks.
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
        let note = registry.map(|registry| self.root.join(format!("answered-{registry}")));
        let is_closed = || !is_needed && note.as_ref().is_some_and(|note| !note.exists());
        let is_patient = !is_closed();
        if !is_patient && self.has_failed_lately(request.image) {
            return Ok(None);
        }
        let found = self.find_or_pull(request, logins, is_patient, progress);
        match &found {
            Err(Error::Unreachable { .. }) if is_closed() => {
                self.remember(request.image);
                return Ok(None);
            }
            Err(Error::Unreachable { .. } | Error::GivenUp) => {}
            // Without the note, a registry that is away for a moment would count as one that is not there.
            _ => drop(note.map(|note| std::fs::write(note, ""))),
        }
        let advice = PodOptions::new(request.annotations).origin().choose(
            "set the annotation muster.dev/environment: host on the pod template",
            "leave out --image",
        );
        let found = found.map_err(|error| ImageError {
            why: format!(
                "image {} cannot be had: {error}. To run the command with the node's own programs, {advice}",
                request.image
            ),
            permanent: error.is_permanent(),
        })?;
        found.map(Some).ok_or_else(|| ImageError {
            why: format!(
                "image {} is not on this node, and its imagePullPolicy is Never",
                request.image
            ),
            permanent: true,
        })
    }

    /// `None`: it is not here, and must not be pulled.
    fn find_or_pull(
        &self,
        request: &ImageRequest<'_>,
        logins: &[String],
        is_patient: bool,
        progress: &mut dyn FnMut(String),
    ) -> Result<Option<ExecutionEnvironment>, Error> {
        let store = Store::open(&self.root)?;
        let source = request.image.parse::<Source>()?.within(request.directory.map(Path::new))?;
        let here = store.find(&source)?;
        let asked = request.pull.unwrap_or_else(|| PullPolicy::default_for(request.image));
        let wanted = asked == PullPolicy::Always;
        let here = match here {
            Some(image) if !wanted => return Ok(Some(environment(image, None))),
            None if request.pull == Some(PullPolicy::Never) => return Ok(None),
            here => here,
        };
        let login = logins.iter().find_map(|text| login::for_image(text, request.image));
        let login = login.and_then(|login| match (login.username, login.password) {
            (Some(user), Some(password)) => Some(Login::Password { user, password }),
            _ => login.identitytoken.map(Login::IdentityToken),
        });
        let patience = match is_patient {
            true => Patience::default(),
            false => Patience { tries: 2, silence: Duration::from_secs(5), ..Patience::default() },
        };
        let sharing = request.gang.zip(self.pass.as_ref());
        let sharing = sharing.map(|(gang, pass)| Sharing {
            group: gang.id.to_owned(),
            neighbour: gang.fetch_from.map(|address| other_agent(address, pass)),
        });
        let registries = Registries { patience, sharing, ..self.registries.clone() };
        match (ask(request, &store, &source, &registries, login.as_ref(), progress), here) {
            (Ok(image), _) => Ok(Some(environment(image, None))),
            // Nobody has asked for the newest in so many words.
            (Err(error), Some(image)) if request.pull.is_none() => {
                let warning = format!("{error}; the one on the node is used");
                Ok(Some(environment(image, Some(warning))))
            }
            (Err(error), _) => Err(error),
        }
    }

    fn has_failed_lately(&self, image: &str) -> bool {
        let failed = self.failed.lock();
        failed.get(image).is_some_and(|at| at.elapsed() < LEFT_ALONE)
    }

    fn remember(&self, image: &str) {
        let mut failed = self.failed.lock();
        failed.retain(|_, at| at.elapsed() < LEFT_ALONE);
        failed.insert(image.to_owned(), Instant::now());
    }
}

fn ask(
    request: &ImageRequest<'_>,
    store: &Store,
    source: &Source,
    registries: &Registries,
    login: Option<&Login>,
    tell: &mut dyn FnMut(String),
) -> Result<Image, Error> {
    let runtime = muster_service::current_thread_runtime();
    let runtime = runtime.map_err(|source| Error::Io {
        action: "start a runtime for",
        path: PathBuf::from("images"),
        source,
    })?;
    let (progress, seen) = watch::channel(Progress::default());
    let pulled = runtime.block_on(async {
        let mut pulled = std::pin::pin!(store.pull(source, registries, login, &progress));
        let mut given_up = std::pin::pin!(request.given_up());
        let mut ticks = tokio::time::interval(TICK);
        loop {
            tokio::select! {
                pulled = &mut pulled => return pulled,
                () = &mut given_up => return Err(Error::GivenUp),
                _ = ticks.tick() => {
                    let Progress { done, total, trouble } = seen.borrow().clone();
                    tell(match trouble {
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
    // Looking for the address of a registry may take longer than anybody waits for it.
    runtime.shutdown_background();
    pulled
}

fn environment(image: Image, warning: Option<String>) -> ExecutionEnvironment {
    ExecutionEnvironment {
        description: format!("image {}", image.digest),
        source: Programs::Image(Arc::new(image)),
        warning,
    }
}
