//! Decides whether a container runs from its image or in a host environment, and fetches images.

use std::fs::File;
use std::path::{Path, PathBuf};

use muster_engine::{self as engine, Engine, PullError, login};
use muster_model::annotations::{
    CONTAINERS, ENVIRONMENT, InvalidAnnotation, PodOptions, RUNTIME, RuntimeChoice,
};
use muster_model::{JobOrigin, PullPolicy};
use muster_shim::Failure;
use muster_shim::machine::rights::{check_mounts, how_to_allow_mounts, is_root_of_container};

use super::image_puller::{ImagePuller, RATE_LIMIT_BACKOFF};
use crate::runtime::{ExecutionEnvironment, ImageError, ImageRequest, Source};

/// The label, and its value, of nodes that cannot run containers from their images.
pub(super) const NO_CONTAINERS: (&str, &str) = (CONTAINERS, "false");

/// What a container should run from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunFrom {
    /// The host environment that the image maps to.
    Environment,
    /// The image itself.
    Image,
    /// The image, or the environment that stands for it if the registry is unreachable.
    ImageIfPossible,
}

/// The ways in which this agent can run containers from their images.
#[derive(Debug, Clone)]
pub struct Containers {
    runtime: RuntimeChoice,
    /// Candidate engine sockets, in order of preference.
    sockets: Vec<PathBuf>,
    /// The file that holds registry credentials.
    logins: Option<PathBuf>,
    /// Pulls images when no engine is available.
    puller: Option<ImagePuller>,
}

impl Containers {
    /// Uses the engine at the socket `named`, or else the first well-known socket that accepts
    /// connections. `variables` is the agent's environment.
    pub fn new(
        runtime: RuntimeChoice,
        named: Option<PathBuf>,
        variables: &[(String, String)],
    ) -> Self {
        let sockets = named.map_or_else(|| engine::sockets(variables), |socket| vec![socket]);
        Self { runtime, sockets, logins: login::file(variables), puller: None }
    }

    /// Whether the socket of an engine exists.
    pub(super) fn has_engine(&self) -> bool {
        self.sockets.iter().any(|socket| socket.exists())
    }

    /// Runs containers from the images of `images` when no engine is available, provided that this
    /// process may mount them.
    #[must_use]
    pub fn with_images(self, images: ImagePuller) -> Self {
        Self { puller: check_mounts().is_ok().then_some(images), ..self }
    }

    /// Whether containers can run from their images here.
    pub(super) fn can_run(&self) -> bool {
        self.puller.is_some() || self.engine_socket().is_some()
    }

    /// Returns an instance that runs only host processes.
    pub(super) fn none() -> Self {
        Self { runtime: RuntimeChoice::Process, sockets: Vec::new(), logins: None, puller: None }
    }

    /// Decides what a container runs from. `is_unmapped` is true if the image map has no rule for
    /// the image, and `replaces_image` if the job would get the machine's programs without asking.
    pub(super) fn select_source(
        &self,
        request: &ImageRequest<'_>,
        is_unmapped: bool,
        replaces_image: bool,
    ) -> Result<RunFrom, ImageError> {
        let options = PodOptions::new(request.annotations);
        let invalid = |error: InvalidAnnotation| ImageError::permanent(error.to_string());
        let own = options.runtime().map_err(invalid)?;

        let is_needed = is_unmapped && options.requires_image().map_err(invalid)?;
        Ok(match own.unwrap_or(self.runtime) {
            RuntimeChoice::Process if is_needed => {
                return Err(ImageError::permanent(format!(
                    "image {} is not available: no rule of the image map matches it, and only \
                         processes run here; add a rule, or let containers run (--runtime auto, or \
                         the annotation {RUNTIME})",
                    request.image
                )));
            }
            RuntimeChoice::Auto if is_needed => RunFrom::Image,
            RuntimeChoice::Process => RunFrom::Environment,
            RuntimeChoice::Container => RunFrom::Image,
            RuntimeChoice::Auto
                if !replaces_image && request.has_command && !request.has_script =>
            {
                RunFrom::Environment
            }
            RuntimeChoice::Auto if self.engine_for(request).is_some() => RunFrom::Image,
            RuntimeChoice::Auto if self.puller.is_none() && replaces_image => {
                let reason = format!("this node cannot run containers ({})", how_to_allow_mounts());
                return Err(unavailable(request, &reason));
            }
            RuntimeChoice::Auto if self.puller.is_none() => RunFrom::Environment,
            RuntimeChoice::Auto if request.has_command => RunFrom::ImageIfPossible,
            RuntimeChoice::Auto => RunFrom::Image,
        })
    }

    /// Whether an image may run in place of the environment that it maps to.
    pub(super) fn may_prefer_image(&self, request: &ImageRequest<'_>) -> bool {
        let own = PodOptions::new(request.annotations).runtime().ok().flatten();
        own.unwrap_or(self.runtime) == RuntimeChoice::Auto
            && (self.puller.is_some() || self.engine_for(request).is_some())
    }

    fn engine_for(&self, request: &ImageRequest<'_>) -> Option<&Path> {
        request.allows_engine.then(|| self.engine_socket()).flatten()
    }

    fn engine_socket(&self) -> Option<&Path> {
        self.sockets.iter().map(PathBuf::as_path).find(|socket| engine::is_listening(socket))
    }

    /// Finds or pulls the image. Returns `None` if the image is optional and its registry is
    /// unreachable. Blocks.
    pub(super) fn fetch(
        &self,
        request: &ImageRequest<'_>,
        is_needed: bool,
        progress: &mut dyn FnMut(String),
    ) -> Result<Option<ExecutionEnvironment>, ImageError> {
        let logins = || login::all(request.image, request.logins.0, self.logins.as_deref());
        if request.is_service {
            return self.fetch_for_service(request, &logins(), is_needed, progress);
        }

        let Some(socket) = self.engine_for(request) else {
            if let Some(puller) = &self.puller {
                return puller.fetch(request, &logins(), is_needed, progress);
            }
            if is_root_of_container() {
                let reason = format!(
                    "image {} cannot run on this node, which is itself a container; use the \
                     programs that it has, name packages to install, or {}",
                    request.image,
                    how_to_allow_mounts()
                );
                return Err(ImageError::permanent(reason));
            }
            let tried: Vec<String> =
                self.sockets.iter().map(|socket| socket.display().to_string()).collect();
            return Err(ImageError::permanent(format!(
                "image {} is to run in a container, and no engine listens on this node; \
                     install Podman and start it with systemctl enable --now podman.socket, or \
                     name the socket of an engine with --engine (looked at {})",
                request.image,
                tried.join(", ")
            )));
        };

        let found = muster_service::block_on(async {
            let found = async {
                let mut backoff = RATE_LIMIT_BACKOFF;
                loop {
                    let engine = Engine::connect(socket).await?;
                    match engine.image(request.image, request.pull, &logins, &mut *progress).await {
                        Ok(image) => return Ok(image),
                        // A replica waits for the limit to pass, and does not use up restarts.
                        Err(PullError::RateLimited(reason)) if request.cancel.is_some() => {
                            progress(format!("waiting: {reason}"));
                            backoff.wait().await;
                        }
                        Err(PullError::RateLimited(reason)) => {
                            return Err(Failure::transient(reason));
                        }
                        Err(PullError::Failed(failure)) => return Err(failure),
                    }
                }
            };

            tokio::select! {
                found = found => found,
                () = request.cancelled() => {
                    Err(Failure::transient("the pull was cancelled".to_owned()))
                }
            }
        });

        let found = found.map_err(|error| Failure::transient(error.to_string())).flatten();
        let image = found.map_err(|Failure { reason: why, permanent, cause }| ImageError {
            reason: why,
            permanent,
            cause,
        })?;
        Ok(Some(ExecutionEnvironment {
            description: format!("container image {}", image.id),
            source: Source::Engine { socket: socket.to_owned(), image: image.id },
            warning: image.warning,
        }))
    }

    /// Like [`Self::fetch`], but always into the node's own store. An image that the engine has is
    /// copied from there, because it may have been built on this node.
    fn fetch_for_service(
        &self,
        request: &ImageRequest<'_>,
        logins: &[String],
        is_needed: bool,
        progress: &mut dyn FnMut(String),
    ) -> Result<Option<ExecutionEnvironment>, ImageError> {
        let puller = self.puller.as_ref().ok_or_else(|| {
            ImageError::permanent(format!(
                "image {} cannot be served on this node: an engine would leave its ports open to \
                 everybody, and the agent may not mount images itself; {}",
                request.image,
                how_to_allow_mounts()
            ))
        })?;

        let socket =
            if request.pull != Some(PullPolicy::Always) { self.engine_for(request) } else { None };
        let find = |socket| {
            let found = async {
                let engine = Engine::connect(socket).await.ok()?;
                engine.local_image(request.image).await.ok()?
            };
            Some((socket, muster_service::block_on(found).ok()??))
        };

        let Some((socket, id)) = socket.and_then(find) else {
            return puller.fetch(request, logins, is_needed, progress);
        };
        let export = |archive: &mut File| {
            let exported = async { Engine::connect(socket).await?.export(&id, archive).await };
            let exported = muster_service::block_on(exported);
            exported.map_err(|error| Failure::transient(error.to_string())).flatten()
        };

        puller.import(request, &id, export, progress).map(Some)
    }
}

/// Returns the refusal to run the machine's programs in place of an image.
pub(super) fn unavailable(request: &ImageRequest<'_>, reason: &str) -> ImageError {
    let advice = match PodOptions::new(request.annotations).origin() {
        JobOrigin::CommandLine => "leave out --image".to_owned(),
        JobOrigin::Manifest => format!("give the pod template the annotation {ENVIRONMENT}: host"),
    };
    let reason = format!(
        "image {} cannot run, because {reason}; to use the machine's own programs instead, \
         {advice}, or start the agent with --runtime process",
        request.image
    );
    // A job that has run before may find another node.
    let permanent = !request.history.is_some_and(|history| history.has_run);
    ImageError { reason, permanent, cause: None }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use muster_tests::until;

    use super::*;

    #[test]
    fn a_job_chooses_before_its_node_does() {
        let folder = tempfile::tempdir().expect("a folder");
        let socket = folder.path().join("engine.sock");
        let listener = std::os::unix::net::UnixListener::bind(&socket).expect("a socket");
        let runs_image = |node, own: Option<&str>, (is_unmapped, has_command, has_script)| {
            let own = own.map(|own| (RUNTIME.to_owned(), own.to_owned()));
            let annotations: BTreeMap<String, String> = own.into_iter().collect();
            let request =
                ImageRequest { has_command, has_script, ..ImageRequest::new("a", &annotations) };
            let containers = Containers::new(node, Some(socket.clone()), &[]);
            let selected = containers
                .select_source(&request, is_unmapped, is_unmapped)
                .map_err(|error| error.permanent)?;
            Ok(selected == RunFrom::Image)
        };

        use RuntimeChoice::{Auto, Container, Process};
        for (node, own, facts, expected) in [
            (Auto, None, (false, true, false), Ok(false)),
            (Auto, None, (true, true, false), Ok(true)),
            (Auto, None, (false, true, true), Ok(true)),
            (Process, None, (false, true, true), Ok(false)),
            (Auto, None, (false, false, false), Ok(true)),
            (Process, None, (true, false, false), Ok(false)),
            (Process, Some("container"), (false, true, false), Ok(true)),
            (Container, Some("process"), (true, true, false), Ok(false)),
            (Container, Some("auto"), (false, true, false), Ok(false)),
            (Container, Some("docker"), (false, true, false), Err(true)),
        ] {
            assert_eq!(runs_image(node, own, facts), expected, "{node:?} {own:?} {facts:?}");
        }

        drop(listener);
        // A process that another test is spawning may briefly hold a copy of the socket.
        until("nobody listens", || {
            (runs_image(Auto, None, (true, false, false)) == Err(true)).then_some(())
        });
    }
}
