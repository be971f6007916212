//! The manifest of `muster notebook create`, which follows the rules of `muster run`.

mod resources;

use std::path::Path;

use muster_kinds::notebooks::{DEFAULT_IMAGE, GPU_IMAGE, NotebookRequest};
use muster_model::annotations::{FOLDER, IMAGE};
use muster_model::{MetaField, ObjectMeta};
use serde_json::{Value, json};

pub use self::resources::{ResourceOptions, Resources};
use crate::attachments::Attachments;
use crate::environment::{self, REQUIREMENTS_FILE, ResolvedEnvironment, Shell};
use crate::error::Error;
use crate::local_packages::LocalPackages;
use crate::manifest::{Environment, escape};
use crate::options::Program;
use crate::scheduling::Scheduling;
use crate::selection::Selection;
use crate::shell_variables::Rules;
use crate::training::{Cluster, all_variables, prepare_environment};
use crate::{uv, variables};

/// Tells the notebook's server which folder it has got, so that it copies each one only once.
const FOLDER_VARIABLE: &str = "MUSTER_NOTEBOOK_FOLDER";
/// The image for a file of requirements. Like that of `muster run`, it has PyTorch, and no clients
/// whose own requirements could conflict with the file.
const PYTORCH_IMAGE: &str = "jupyter/pytorch-notebook";
const DEFAULT_CPUS: &str = "500m";
const DEFAULT_MEMORY: &str = "1Gi";

/// What the user asks for.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub name: &'a str,
    pub resources: &'a ResourceOptions,
    /// The options that a notebook shares with a program.
    pub flags: &'a Program,
    pub idle_timeout: Option<&'a str>,
    /// The folder that the notebook gets.
    pub directory: &'a Path,
}

/// A notebook whose folder has not been sent yet.
#[derive(Debug, Clone)]
pub struct NotebookSpec {
    manifest: Value,
    pub attachments: Attachments,
    pub local_packages: LocalPackages,
}

impl NotebookSpec {
    /// Builds the notebook, and reports all problems at once. `notify` gets each message for the
    /// user.
    pub fn build(
        request: Request<'_>,
        cluster: Cluster<'_>,
        notify: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        let Request { name, flags, directory, .. } = request;
        let mut problems = Vec::new();
        let selection = Selection::read(flags, cluster.nodes, cluster.known, &mut problems);
        let scheduling = Scheduling::read(flags, cluster.known, cluster.nodes, &mut problems);
        let resources = Resources::read(request.resources, selection.gpu_vendor, &mut problems);
        let given = variables::read(&flags.env, &flags.env_file, &mut problems);
        let attachments = Attachments::read(flags, None, &mut problems);
        let default_image = if resources.has_gpus() { GPU_IMAGE } else { DEFAULT_IMAGE };
        let found = find_environment(flags, directory, default_image, &mut problems);
        if !problems.is_empty() {
            return Err(Error::InvalidOptions(problems));
        }

        let rules = Rules {
            export: flags.export.unwrap_or_default(),
            directory,
            is_local: false,
            is_own_environment: false,
        };
        let env = all_variables(given, &attachments, None, rules, notify, notify);
        let resolved = prepare_environment(found, flags, directory, false, notify)?;
        notify(&format!("environment: {}", resolved.description));
        if resolved.is_host() {
            return Err(Error::InvalidOptions(vec![
                "the system's Python cannot be copied for a notebook; use a virtual environment, \
                 or --python with a version"
                    .to_owned(),
            ]));
        }

        let Environment { image, annotations } = resolved.environment;
        let base = NotebookRequest {
            name: name.to_owned(),
            gpus: 0,
            cpus: DEFAULT_CPUS.to_owned(),
            memory: DEFAULT_MEMORY.to_owned(),
            image: Some(image),
            packages: None,
            queue: None,
            idle_timeout: request.idle_timeout.map(str::to_owned),
        };
        let mut manifest = base.manifest("", selection.gpu_vendor);
        resources.apply(&mut manifest);

        // A notebook's pod gets the notebook's own metadata.
        let mut pod = json!({
            "metadata": manifest["metadata"].take(),
            "spec": manifest["spec"]["template"]["spec"].take(),
        });
        for (key, value) in annotations {
            pod.set_annotation(key, value);
        }
        for (name, value) in &env {
            add_variable(&mut pod["spec"], name, value);
        }
        selection.add_to(&mut pod);
        attachments.add_to(&mut pod);
        scheduling.add_to_metadata(&mut pod);
        scheduling.add_to_template(&mut pod);

        manifest["metadata"] = pod["metadata"].take();
        manifest["spec"]["template"]["spec"] = pod["spec"].take();
        Ok(Self { manifest, attachments, local_packages: resolved.local_packages })
    }

    /// Returns the manifest. `folder` is the digest of the folder that was sent.
    pub fn manifest(&self, namespace: &str, folder: Option<&str>) -> Value {
        let mut manifest = self.manifest.clone();
        manifest.set_meta(MetaField::Namespace, namespace);
        if let Some(folder) = folder {
            manifest.set_annotation(FOLDER, folder);
            add_variable(&mut manifest["spec"]["template"]["spec"], FOLDER_VARIABLE, folder);
        }
        manifest
    }
}

fn add_variable(pod: &mut Value, name: &str, value: &str) {
    let variable = json!({"name": name, "value": escape(value)});
    match &mut pod["containers"][0]["env"] {
        Value::Array(variables) => variables.push(variable),
        none => *none = json!([variable]),
    }
}

/// Chooses the environment as for a program, but from the images of notebooks.
fn find_environment(
    flags: &Program,
    directory: &Path,
    default_image: &str,
    problems: &mut Vec<String>,
) -> ResolvedEnvironment {
    let is_explicit =
        flags.image.is_some() || !flags.packages.is_empty() || !flags.requirements.is_empty();
    let has_own = !environment::virtual_environment().is_empty()
        || uv::Project::containing(directory).is_some();
    if flags.python.is_some() || has_own && !is_explicit {
        return environment::find(flags, Shell::default(), directory, false, problems);
    }

    let mut flags = flags.clone();
    let file = directory.join(REQUIREMENTS_FILE);
    let uses_file = !is_explicit && file.is_file();
    if uses_file {
        flags.requirements.push(file);
    }
    let image = if flags.requirements.is_empty() { default_image } else { PYTORCH_IMAGE };
    flags.image.get_or_insert_with(|| image.to_owned());

    let known_problems = problems.len();
    let mut resolved = environment::find(&flags, Shell::default(), directory, false, problems);
    if uses_file && problems.len() > known_problems {
        problems.push(format!(
            "{REQUIREMENTS_FILE} cannot be installed; install it in a virtual environment and \
             activate that, or choose with --packages or --image"
        ));
    }

    // A notebook retries, and shows why it is not ready.
    resolved.environment.annotations.retain(|(key, _)| *key != IMAGE);
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Export;
    use crate::scheduling::KnownNames;

    fn build(flags: &Program, resources: &ResourceOptions) -> Result<NotebookSpec, Error> {
        let folder = tempfile::tempdir().unwrap();
        let request =
            Request { name: "lab", resources, flags, idle_timeout: None, directory: folder.path() };
        let cluster = Cluster { nodes: &[], known: &KnownNames::default(), is_shared: false };
        NotebookSpec::build(request, cluster, &|_| {})
    }

    #[test]
    fn the_options_of_a_program_reach_the_notebook() {
        let flags = Program {
            packages: vec!["six".into()],
            env: vec!["A=$(B)".into()],
            export: Some(Export::None),
            volume: vec!["sets:/data:ro".into()],
            secret: vec!["hub".into()],
            node_selector: vec!["zone=a".into()],
            queue: Some("gpus".into()),
            ..Program::default()
        };
        let resources = ResourceOptions { gpus: Some("2".into()), ..ResourceOptions::default() };

        let manifest = build(&flags, &resources).unwrap().manifest("team", Some("sha256:1"));

        let annotations = json!({"muster.dev/packages": "six", FOLDER: "sha256:1"});
        assert_eq!(manifest["metadata"]["annotations"], annotations);
        assert_eq!(manifest["metadata"]["labels"][muster_kinds::QUEUE_LABEL], "gpus");
        let pod = &manifest["spec"]["template"]["spec"];
        assert_eq!(pod["nodeSelector"], json!({"zone": "a"}));
        let container = &pod["containers"][0];
        assert_eq!(container["image"], GPU_IMAGE);
        assert_eq!(container["env"][0], json!({"name": "A", "value": "$$(B)"}));
        assert_eq!(container["envFrom"][0]["secretRef"]["name"], "hub");
        assert_eq!(container["volumeMounts"][0]["mountPath"], "/data");
        assert_eq!(container["resources"]["limits"], json!({"nvidia.com/gpu": 2}));
    }

    #[test]
    fn mistakes_are_reported_together() {
        let flags = Program {
            image: Some("python".into()),
            env: vec!["1=2".into()],
            volume: vec!["sets".into()],
            ..Program::default()
        };
        let resources =
            ResourceOptions { memory: Some("much".into()), ..ResourceOptions::default() };

        let Err(Error::InvalidOptions(problems)) = build(&flags, &resources) else { panic!() };
        assert_eq!(problems.len(), 3, "{problems:?}");
    }
}
