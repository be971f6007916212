//! Which images a container engine runs itself, and which stand for environments of this machine.

use std::path::{Path, PathBuf};

use muster_engine::{self as engine, Engine, login};
use muster_model::annotations::{
    CONTAINERS, InvalidAnnotation, PodOptions, RUNTIME, RuntimeChoice,
};
use muster_shim::Failure;

use super::own_images::{OwnImages, can_mount};
use crate::runtime::{ExecutionEnvironment, ImageError, ImageRequest, Source};

/// The label, and its value, of nodes that cannot run containers from their images.
pub(super) const NO_CONTAINERS: (&str, &str) = (CONTAINERS, "false");

/// What a container shall run from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wish {
    /// What the image stands for on this machine.
    Environment,
    /// The image.
    Image,
    /// The image, or the same as above where no registry can be reached.
    ImageIfPossible,
}

/// What an agent knows of container engines.
#[derive(Debug, Clone)]
pub struct Containers {
    runtime: RuntimeChoice,
    /// Where an engine may listen, the first choice first.
    sockets: Vec<PathBuf>,
    /// Where logins at registries are noted.
    logins: Option<PathBuf>,
    /// What runs images without an engine.
    own: Option<OwnImages>,
}

impl Containers {
    /// The engine at `named`, or the first that listens at one of the usual places. `variables` are the agent's own.
    #[must_use]
    pub fn new(
        runtime: RuntimeChoice,
        named: Option<PathBuf>,
        variables: &[(String, String)],
    ) -> Self {
        let sockets = named.map_or_else(|| engine::sockets(variables), |socket| vec![socket]);
        Self { runtime, sockets, logins: login::file(variables), own: None }
    }

    /// Where no engine listens, containers run from these images, if this process may mount them.
    #[must_use]
    pub fn with_images(self, images: OwnImages) -> Self {
        Self { own: can_mount().then_some(images), ..self }
    }

    /// Whether containers can run from their images here.
    pub(super) fn can_run(&self) -> bool {
        self.own.is_some() || self.listening().is_some()
    }

    /// No engine.
    pub(super) fn none() -> Self {
        Self { runtime: RuntimeChoice::Process, sockets: Vec::new(), logins: None, own: None }
    }

    /// Whether the image itself shall run. `is_guess` says that no environment is meant for it.
    pub(super) fn wants(
        &self,
        request: &ImageRequest<'_>,
        is_guess: bool,
    ) -> Result<Wish, ImageError> {
        let options = PodOptions::new(request.annotations);
        let invalid =
            |error: InvalidAnnotation| ImageError { why: error.to_string(), permanent: true };
        let own = options.runtime().map_err(invalid)?;
        let is_needed = is_guess && options.requires_image().map_err(invalid)?;
        Ok(match own.unwrap_or(self.runtime) {
            RuntimeChoice::Process if is_needed => {
                return Err(ImageError {
                    why: format!(
                        "image {} cannot be had: no rule of the image map is for it, and only processes run here; add a rule, \
                         or let containers run (--runtime auto, or the annotation {RUNTIME})",
                        request.image
                    ),
                    permanent: true,
                });
            }
            RuntimeChoice::Auto if is_needed => Wish::Image,
            RuntimeChoice::Process => Wish::Environment,
            RuntimeChoice::Container => Wish::Image,
            RuntimeChoice::Auto if !is_guess && request.has_command && !request.has_script => {
                Wish::Environment
            }
            RuntimeChoice::Auto if self.listening().is_some() => Wish::Image,
            RuntimeChoice::Auto if self.own.is_none() => Wish::Environment,
            RuntimeChoice::Auto if request.has_command => Wish::ImageIfPossible,
            RuntimeChoice::Auto => Wish::Image,
        })
    }

    fn listening(&self) -> Option<&Path> {
        self.sockets.iter().map(PathBuf::as_path).find(|socket| engine::listens(socket))
    }

    /// Finds or fetches the image. `None`: it is not needed, and no registry can be reached. Blocks.
    pub(super) fn fetch(
        &self,
        request: &ImageRequest<'_>,
        is_needed: bool,
        progress: &mut dyn FnMut(String),
    ) -> Result<Option<ExecutionEnvironment>, ImageError> {
        let logins = || login::all(request.image, request.logins.0, self.logins.as_deref());
        let Some(socket) = self.listening() else {
            if let Some(own) = &self.own {
                return own.fetch(request, &logins(), is_needed, progress);
            }
            let looked: Vec<String> =
                self.sockets.iter().map(|socket| socket.display().to_string()).collect();
            return Err(ImageError {
                why: format!(
                    "image {} is to run in a container, and no engine listens on this node; install Podman and start it \
                     with systemctl enable --now podman.socket, or name the socket of an engine with --engine (looked \
                     at {})",
                    request.image,
                    looked.join(", ")
                ),
                permanent: true,
            });
        };
        let found = muster_service::block_on(async {
            let found = async {
                let engine = Engine::connect(socket).await?;
                engine.image(request.image, request.pull, &logins, progress).await
            };
            tokio::select! {
                found = found => found,
                () = request.given_up() => Err(Failure::passing("nobody waits for it".to_owned())),
            }
        });
        let found = found.map_err(|error| Failure::passing(error.to_string())).flatten();
        let image =
            found.map_err(|Failure { why, permanent, .. }| ImageError { why, permanent })?;
        Ok(Some(ExecutionEnvironment {
            description: format!("container image {}", image.id),
            source: Source::Engine { socket: socket.to_owned(), image: image.id },
            warning: image.warning,
        }))
    }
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
        let wants = |node, own: Option<&str>, (is_guess, has_command, has_script)| {
            let own = own.map(|own| (RUNTIME.to_owned(), own.to_owned()));
            let annotations: BTreeMap<String, String> = own.into_iter().collect();
            let request =
                ImageRequest { has_command, has_script, ..ImageRequest::new("a", &annotations) };
            let containers = Containers::new(node, Some(socket.clone()), &[]);
            let wish = containers.wants(&request, is_guess).map_err(|error| error.permanent)?;
            Ok(wish == Wish::Image)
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
            assert_eq!(wants(node, own, facts), expected, "{node:?} {own:?} {facts:?}");
        }
        drop(listener);
        // A process that another test is just starting may still have a copy of the socket.
        until("nobody listens", || {
            (wants(Auto, None, (true, false, false)) == Ok(false)).then_some(())
        });
    }
}
