//! Sets up a container of the built-in server for the model that it got.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use muster_blobs::Digest;
use muster_model::annotations::{PACKAGES, PROCESS_PACKAGES, RUNTIME, WARM, WarmStart};
use muster_model::{ContainerSpec, EnvSource, EnvVar, MODEL_SERVER_IMAGE, PodSpec};
use muster_pickles::package_name;

use crate::format::Format;
use crate::inspect::Inspection;
use crate::language::{Engine, VLLM_CUDA, argument_for_vllm, names_file_in};
use crate::predictor;
use crate::provide::Error;
use crate::store::Store;

/// The prefix of the names under which the image map has an environment for each format.
const ENVIRONMENT_PREFIX: &str = "muster.dev/servers";
const SERVER_PACKAGE: &str = "muster_serving";
const SERVER_MODULES: &str =
    "argparse, asyncio, concurrent.futures.thread, http, httptools, numpy, orjson, uvloop";

macro_rules! sources {
    ($($name:literal),*) => {
        &[$(($name, include_str!(concat!("../../../python/muster_serving/", $name)))),*]
    };
}

const SERVER_SOURCES: &[(&str, &str)] = sources![
    "__init__.py",
    "__main__.py",
    "api.py",
    "arguments.py",
    "categories.py",
    "column_transformer.py",
    "column_types.py",
    "estimator.py",
    "estimator_schema.py",
    "explainer.py",
    "grpc_api.py",
    "http1.py",
    "http2.py",
    "json_body.py",
    "kserve_predictor.py",
    "language.py",
    "language_adapter.py",
    "listener.py",
    "mlflow_model.py",
    "model.py",
    "model_version.py",
    "onnx_model.py",
    "openai_api.py",
    "penalties.py",
    "pipeline_model.py",
    "plain_predictor.py",
    "predictor.py",
    "protobuf.py",
    "runner.py",
    "sentence_model.py",
    "table.py",
    "tabular.py",
    "tensorflow_model.py",
    "tensors.py",
    "text_model.py",
    "torch_model.py",
    "transformers_folder.py",
    "transformers_model.py",
    "transformers_serve.py",
    "user_code.py",
    "v1.py",
    "v2.py",
    "vllm_command.py",
    "vllm_options.txt",
    "whole_numbers.py"
];

static SERVER_VERSION: LazyLock<Digest> = LazyLock::new(|| {
    Digest::of(SERVER_SOURCES.iter().map(|(_, text)| *text).collect::<String>().as_bytes())
});

pub(crate) fn package_folder(store: &Store) -> PathBuf {
    store.path("servers").join(SERVER_VERSION.short())
}

/// Writes the server's package unless it is there, and returns the folder for `PYTHONPATH`.
pub(crate) fn install(store: &Store) -> io::Result<PathBuf> {
    let folder = package_folder(store);
    if folder.exists() {
        return Ok(folder);
    }
    let staging = store.stage(*SERVER_VERSION)?;
    if !folder.exists() {
        let files = staging.empty_folder()?;
        fs::create_dir(files.join(SERVER_PACKAGE))?;
        for (name, text) in SERVER_SOURCES {
            let path = files.join(SERVER_PACKAGE).join(name);
            fs::write(&path, text)?;
            fs::set_permissions(path, Permissions::from_mode(0o644))?;
        }
        for path in [files.join(SERVER_PACKAGE), files.clone()] {
            fs::set_permissions(path, Permissions::from_mode(0o755))?;
        }
        muster_disk::create_private_dir(&store.path("servers"))?;
        muster_disk::sync_file_system(&files)?;
        fs::rename(files, &folder)?;
    }
    Ok(folder)
}

/// Whether a container asks for the built-in server, and has not got an environment yet.
pub(crate) fn is_unconfigured(container: &ContainerSpec) -> bool {
    container.image.starts_with(MODEL_SERVER_IMAGE)
}

/// Returns the last value of an option, as the server's parser does.
pub(crate) fn option<'a>(container: &'a ContainerSpec, name: &str) -> Option<&'a str> {
    let args = &container.args;
    let value = |index: usize| match args[index].strip_prefix(name)? {
        "" => args.get(index + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    };
    (0..args.len()).rev().find_map(value)
}

/// What a container of the built-in server asks for.
pub(crate) struct Request {
    container: usize,
    volume: String,
    /// The part of the volume that `--model_dir` names.
    pub(crate) inside: PathBuf,
    /// `None` lets the files decide.
    pub(crate) format: Option<Format>,
    has_gpu: bool,
}

impl Request {
    /// Returns the request of the container that serves the model in `volume`, if there is one.
    pub(crate) fn of(pod: &PodSpec, volume: &str) -> Result<Option<Self>, Error> {
        let serves = |index: usize| {
            let container = &pod.containers[index];
            let folder = Path::new(option(container, "--model_dir")?);
            let mount = container.mounts.iter().find(|mount| mount.volume == volume)?;
            let inside = match folder.strip_prefix(&mount.path) {
                Ok(inside) => inside.to_owned(),
                Err(_) => Path::new(&mount.path).starts_with(folder).then(PathBuf::new)?,
            };
            is_unconfigured(container).then_some((index, inside))
        };
        let Some((index, inside)) = (0..pod.containers.len()).find_map(serves) else {
            return Ok(None);
        };
        let container = &pod.containers[index];
        let name = option(container, "--format").unwrap_or_default().to_lowercase();
        let format = match name.as_str() {
            "" | "auto" | "triton" => None,
            "vllm" => Some(Format::HuggingFace),
            _ => {
                let known = Format::ALL.into_iter().find(|format| format.name() == name);
                Some(known.ok_or_else(|| Error::UnknownFormat(name.clone()))?)
            }
        };
        let has_gpu = pod.gpu_share.is_some()
            || container.limits.iter().any(|(name, amount)| name.is_nvidia_device() && amount > 0);

        let volume = volume.to_owned();
        Ok(Some(Self { container: index, volume, inside, format, has_gpu }))
    }

    pub(crate) fn may_use_transformers(&self) -> bool {
        self.format.is_none_or(|format| format == Format::HuggingFace)
    }

    /// Chooses the server. Returns a warning with it if the node is too old for vLLM, which is
    /// what `cuda` tells.
    pub(crate) fn engine(
        &self,
        pod: &PodSpec,
        model: &Inspection,
        cuda: Option<u32>,
    ) -> Result<(Engine, Option<String>), Error> {
        let container = &pod.containers[self.container];
        let choose = |vllm| Engine::choose(&model.libraries.transformers, container, vllm);
        let options = pod.options();
        let mut packages = options.packages().into_iter().flat_map(|all| all.split([',', '\n']));
        let has_own_vllm =
            options.environment().is_some() || packages.any(|text| package_name(text) == "vllm");

        match (choose(self.has_gpu), cuda) {
            (Engine::Vllm, Some(cuda)) if cuda < VLLM_CUDA && !has_own_vllm => {
                if let Some(argument) = argument_for_vllm(container) {
                    return Err(Error::NoVllm { argument, cuda });
                }
                let warning = format!(
                    "the model runs in transformers, which is slower than vLLM: vLLM needs CUDA \
                     {VLLM_CUDA}, and the GPUs of this node run only CUDA {cuda}. Update the \
                     driver, or choose with --backend=vllm or --backend=huggingface"
                );
                Ok((choose(false), Some(warning)))
            }
            (engine, _) => Ok((engine, None)),
        }
    }

    /// Returns the ONNX Runtime that a model needs in place of the one for the node's `cuda`.
    pub(crate) fn onnx_runtime(&self, model: &Inspection, cuda: Option<u32>) -> Option<String> {
        // Without a GPU, it gets the usual release on any node.
        if self.has_gpu { model.libraries.onnx?.requirement(cuda?) } else { None }
    }

    /// Points the container to its model and to the environment that suits it. Returns a warning
    /// if its `runtimeVersion` has no effect.
    pub(crate) fn configure(
        &self,
        pod: &mut PodSpec,
        model: &Inspection,
        engine: Engine,
        package: &Path,
    ) -> Option<String> {
        let container = &mut pod.containers[self.container];
        let (name, tag) = container.image.split_once(':').unwrap_or((container.image.as_str(), ""));
        let is_version = |text: &&str| {
            text.split('.').all(|part| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit()))
        };
        let tag = tag.trim_end_matches("-gpu");
        let requested = (name.ends_with("/tensorflow") && is_version(&tag)).then_some(tag);
        let version = requested.or(model.libraries.version.as_deref().filter(is_version));

        let warning = (requested.is_none() && !["", "latest"].contains(&tag)).then(|| {
            format!(
                "runtimeVersion {tag} is ignored, because it does not name a version of the \
                 model's library. The environment follows the model; the annotation {PACKAGES} \
                 changes it."
            )
        });

        let transformers = &model.libraries.transformers;
        let (environment, server) = match engine {
            Engine::Vllm => ("vllm", "vllm"),
            Engine::Transformers => (model.format.name(), "transformers"),
            Engine::BuiltIn => (model.format.name(), model.format.name()),
        };
        container.image =
            format!("{ENVIRONMENT_PREFIX}/{environment}:{}", version.unwrap_or("latest"));

        // With the node's own path, the server also runs where mounts are not permitted.
        let mut mounts = std::mem::take(&mut container.mounts);
        mounts.retain(|mount| mount.volume != self.volume || names_file_in(container, &mount.path));
        container.mounts = mounts;
        let literal = |path: &Path| path.display().to_string().replace('$', "$$");
        container.args.push(format!("--format={server}"));
        container.args.push(format!("--model_dir={}", literal(&model.path)));
        if let Some(base) = &transformers.base {
            container.args.push(format!("--base_model_dir={}", literal(base)));
        }

        // For MLflow it is the version of Python.
        let saved_with =
            if model.format != Format::Mlflow { model.libraries.version.as_ref() } else { None };
        container.args.extend(saved_with.map(|version| format!("--saved_with={version}")));
        let has_path = container.env.iter().any(|variable| variable.name == "PYTHONPATH");
        let path = format!("{}{}", if has_path { "$(PYTHONPATH):" } else { "" }, literal(package));
        container.env.push(EnvVar { name: "PYTHONPATH".into(), source: EnvSource::Value(path) });
        if model.format == Format::Python {
            predictor::configure(pod, self.container, &self.volume);
        }
        annotate(pod, model);
        warning
    }
}

fn annotate(pod: &mut PodSpec, model: &Inspection) {
    if pod.options().warm_start() == Some(WarmStart::DefaultModules) {
        let modules = model.format.preloaded_modules();
        let warm = modules.map_or("false".into(), |modules| format!("{SERVER_MODULES}, {modules}"));
        pod.annotations.insert(WARM.into(), warm);
    }
    if pod.containers.len() == 1 && pod.init_containers.is_empty() {
        // No registry has the image.
        pod.annotations.insert(RUNTIME.into(), "process".into());
    }
    let own = pod.options().packages().map(str::to_owned);
    let own_names: Vec<String> =
        own.iter().flat_map(|own| own.split([',', '\n'])).map(package_name).collect();
    let needed =
        model.libraries.packages.iter().filter(|new| !own_names.contains(&package_name(new)));
    let mut packages: Vec<String> = needed.cloned().collect();
    if !packages.is_empty() {
        let key = if own.is_some() { PACKAGES } else { PROCESS_PACKAGES };
        packages.extend(own);
        pod.annotations.insert(key.into(), packages.join(", "));
    }
}

#[cfg(test)]
mod tests {
    use muster_model::VolumeMount;

    use super::*;
    use crate::inspect::Libraries;

    fn configured(image: &str, format: Format, own_packages: &str) -> (PodSpec, Option<String>) {
        let mount = VolumeMount { volume: "v".into(), path: "/m".into(), ..VolumeMount::default() };
        let container = ContainerSpec {
            image: format!("{MODEL_SERVER_IMAGE}{image}"),
            args: vec!["--format=auto".into(), "--model_dir".into(), "/m".into()],
            mounts: vec![mount],
            ..ContainerSpec::default()
        };
        let mut pod = PodSpec { containers: vec![container], ..PodSpec::default() };
        pod.annotations.insert(PACKAGES.into(), own_packages.into());
        let packages = vec!["xgboost==2.0.0".into(), "lz4".into()];
        let libraries = Libraries { version: Some("1.5".into()), packages, ..Libraries::default() };
        let model = Inspection { format, path: "/cache/model".into(), libraries };
        let request = Request::of(&pod, "v").unwrap().unwrap();
        let warning = request.configure(&mut pod, &model, Engine::BuiltIn, Path::new("/server"));
        (pod, warning)
    }

    #[test]
    fn vllm_is_chosen_only_if_the_node_runs_it() {
        let choose = |cuda: Option<u32>, argument: &str, packages: &str| {
            let mount =
                VolumeMount { volume: "v".into(), path: "/m".into(), ..VolumeMount::default() };
            let container = ContainerSpec {
                image: MODEL_SERVER_IMAGE.into(),
                args: vec!["--model_dir=/m".into(), argument.into()],
                mounts: vec![mount],
                ..ContainerSpec::default()
            };
            let mut pod =
                PodSpec { containers: vec![container], gpu_share: Some(500), ..PodSpec::default() };
            pod.annotations.insert(PACKAGES.into(), packages.into());
            let mut libraries = Libraries::default();
            libraries.transformers.is_decoder = true;
            let model = Inspection { format: Format::HuggingFace, path: "/m".into(), libraries };
            let chosen = Request::of(&pod, "v").unwrap().unwrap().engine(&pod, &model, cuda);
            chosen.map(|(engine, warning)| (engine, warning.is_some())).map_err(|it| it.cause())
        };

        let moves = Err(Some(muster_model::StartFailure::NeedsCuda(13)));
        for (cuda, argument, packages, expected) in [
            (Some(13), "--dtype=half", "six", Ok((Engine::Vllm, false))),
            (None, "--dtype=half", "six", Ok((Engine::Vllm, false))),
            (Some(12), "--dtype=half", "six", Ok((Engine::Transformers, true))),
            (Some(12), "--backend=huggingface", "six", Ok((Engine::Transformers, false))),
            (Some(12), "--dtype=half", "six, vllm==0.11.0", Ok((Engine::Vllm, false))),
            (Some(12), "--backend=vllm", "six", moves.clone()),
            (Some(12), "--hf_overrides.rope_theta=1", "six", moves),
        ] {
            assert_eq!(choose(cuda, argument, packages), expected, "{cuda:?} {argument}");
        }
    }

    #[test]
    fn every_module_of_the_server_is_embedded() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../python/muster_serving");
        let mut modules = Vec::new();
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "py" || extension == "txt") {
                modules.push(path.file_name().unwrap().to_str().unwrap().to_owned());
            }
        }
        modules.sort();

        let embedded: Vec<&str> = SERVER_SOURCES.iter().map(|(name, _)| *name).collect();
        assert_eq!(embedded, modules);
    }

    #[test]
    fn the_environment_follows_the_model_unless_the_manifest_names_a_version() {
        let (pod, warning) = configured(":v0.15.0", Format::Sklearn, "XGBoost<2");
        assert_eq!(pod.containers[0].image, "muster.dev/servers/sklearn:1.5");
        assert_eq!(option(&pod.containers[0], "--model_dir"), Some("/cache/model"));
        assert_eq!(pod.annotations[PACKAGES], "lz4, XGBoost<2");
        assert!(warning.unwrap().starts_with("runtimeVersion v0.15.0 is ignored"));

        let (pod, warning) = configured("/tensorflow:2.13.0-gpu", Format::TensorFlow, "a");
        assert_eq!(pod.containers[0].image, "muster.dev/servers/tensorflow:2.13.0");
        assert_eq!(warning, None);
    }
}
