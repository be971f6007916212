//! The settings of a stored service that the command does not name. A canary keeps them, so that
//! both versions answer alike. Any other new version drops them, and says so.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_client::Client;
use muster_environments::Requirement;
use muster_kinds::serving::{SERVICES, VARIABLES_LABEL};
use muster_model::annotations::{FOLDER, IMAGE, PACKAGES, RUNTIME, SUBMIT_DIR};
use muster_model::secrets::{asterisks, without_secrets};
use muster_model::{GpuVendor, MetaField, ObjectMeta};
use serde_json::{Value, json};

use super::args::Serve;
use super::manifest::{PYTHON_FORMAT, REQUESTED_AT, STORAGE_SECRET, TAG_ROUTING};
use super::predictor::{IMAGE_ARGUMENT, OWN_ARGUMENTS};
use crate::cluster::objects::find_in;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::secrets::LAST_APPLIED;
use crate::output::{print_message, printable};
use crate::target::get_request;

const ANNOTATIONS: &[&str] = &["metadata", "annotations"];
const PREDICTOR: &[&str] = &["spec", "predictor"];
const POD_ANNOTATIONS: &[&str] = &["spec", "predictor", "annotations"];
const MODEL: &[&str] = &["spec", "predictor", "model"];

/// These fields describe one version or its rollout, and are no settings.
const OF_VERSION: [(&[&str], &[&str]); 4] = [
    (ANNOTATIONS, &[LAST_APPLIED, SUBMIT_DIR, TAG_ROUTING, "serving.kserve.io/stop"]),
    (PREDICTOR, &["canaryTrafficPercent"]),
    (POD_ANNOTATIONS, &[FOLDER, REQUESTED_AT, SUBMIT_DIR]),
    (MODEL, &["name", "storageUri", "storage"]),
];
/// These fields of the model suit only the server that they were written for.
const OF_SERVER: [&str; 6] =
    ["runtime", "runtimeVersion", "protocolVersion", "image", "command", "args"];

/// A service as the coordinator has it.
pub(super) struct Stored {
    pub(super) service: Value,
    /// The variables in each Secret that `--secret` has created for it.
    variables: BTreeMap<String, Vec<String>>,
}

/// The settings that the command does not name, as parts of a manifest.
#[derive(Debug, Default)]
pub(super) struct Unnamed {
    /// Those that the new version can have.
    usable: Value,
    /// Those that belong to another server or environment.
    unusable: Value,
    /// The image and the packages that a canary loses through its new environment.
    replaced: BTreeSet<String>,
    /// A canary's minimum of replicas, if the stored one exceeds the new maximum.
    min_replicas: Option<u32>,
    /// Whether neither the service nor the command has a maximum of replicas.
    is_unbounded: bool,
    variables: BTreeMap<String, Vec<String>>,
    /// Whether the format chooses the runtime, whose results differ from those of the command's.
    has_default_runtime: bool,
    is_canary: bool,
}

/// What has become of these settings, each as the option or the field that sets it.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) kept: BTreeSet<String>,
    pub(super) dropped: BTreeSet<String>,
    /// The range of replicas, if naming one end of it has moved the other.
    replicas: Option<String>,
}

impl Stored {
    pub(super) async fn fetch(
        client: &Client,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Self>, Failure> {
        let found = find_in::<Value>(client, SERVICES, namespace, name).await?;
        let Some(service) = found else { return Ok(None) };

        let mut variables = BTreeMap::new();
        for name in items(&at(&service, MODEL)["envFrom"]).iter().filter_map(secret_name) {
            // A Secret that the user may not read is kept and listed under its own name.
            let Ok(secret) = client.get(get_request("secrets", namespace, name)).await else {
                continue;
            };
            let secret: Value = decode(&secret.json)?;
            if secret.label(VARIABLES_LABEL) == Some("true") {
                let keys = secret["data"].as_object().into_iter().flat_map(|data| data.keys());
                variables.insert(name.to_owned(), keys.cloned().collect());
            }
        }
        Ok(Some(Self { service, variables }))
    }

    /// `plain` is the manifest that the options describe by themselves.
    pub(super) fn unnamed(&self, plain: &Value, args: &Serve) -> Unnamed {
        let labels = self.service.meta(MetaField::Labels);
        let annotations = self.service.meta(MetaField::Annotations);
        let usable = json!({
            "metadata": {"labels": labels, "annotations": annotations},
            "spec": self.service["spec"],
        });
        let mut unnamed = Unnamed {
            usable,
            unusable: Value::Null,
            replaced: BTreeSet::new(),
            min_replicas: None,
            is_unbounded: false,
            variables: self.variables.clone(),
            has_default_runtime: false,
            is_canary: args.canary.is_some(),
        };
        for (parent, names) in OF_VERSION {
            for name in names {
                take(&mut unnamed.usable, parent, name);
            }
        }
        // Named canaries cannot be combined with a percentage.
        unnamed.set_aside(&["spec"], "canary");

        unnamed.select_arguments(plain, args);
        unnamed.match_server(plain, args);
        unnamed.remove_named(plain, args);
        if unnamed.is_canary {
            unnamed.replaced = self.replaced_by(&unnamed.complete(plain.clone()), args);
        }
        unnamed
    }

    /// Lists the parts of the stored environment that are missing from a new one in `manifest`.
    fn replaced_by(&self, manifest: &Value, args: &Serve) -> BTreeSet<String> {
        let mut replaced = BTreeSet::new();
        if let Some((old, new)) = image_of(&self.service).zip(image_of(manifest))
            && old != new
            && args.image.is_none()
        {
            replaced.insert(format!("--image {old}"));
        }

        let [old, new] =
            [&self.service, manifest].map(|it| at(it, POD_ANNOTATIONS)[PACKAGES].as_str());
        let Some((old, new)) = old.zip(new).filter(|(old, new)| old != new) else {
            return replaced;
        };
        // Only names are shown, because an address may contain a password.
        let names = |list: &str, directory: Option<&Path>| -> Option<BTreeSet<String>> {
            let packages = Requirement::parse_list(list, directory).ok()?;
            Some(packages.iter().map(|package| package.name().to_owned()).collect())
        };
        // The files that the stored list names are on the nodes.
        let directory = std::env::current_dir().ok();
        match names(old, None).zip(names(new, directory.as_deref())) {
            Some((old, new)) => {
                replaced.extend(old.difference(&new).map(|name| format!("--packages {name}")));
            }
            None => replaced.extend(["the earlier list of packages".to_owned()]),
        }
        replaced
    }
}

impl Unnamed {
    fn set_aside(&mut self, parent: &[&str], name: &str) {
        if let Some(value) = take(&mut self.usable, parent, name) {
            at_mut(&mut self.unusable, parent)[name] = value;
        }
    }

    /// Keeps the user's arguments unless there are new ones, and a predictor's image unless the
    /// command has chosen one.
    fn select_arguments(&mut self, plain: &Value, args: &Serve) {
        let annotations = at(plain, POD_ANNOTATIONS);
        let has_packages = !annotations[PACKAGES].is_null();
        let names_packages = !args.packages.is_empty() || !args.requirements.is_empty();
        // Packages that no option names are those of a virtual environment, with its Python.
        let has_own_image =
            args.image.is_some() || args.python.is_some() || has_packages && !names_packages;
        if has_own_image && format_of(plain) == PYTHON_FORMAT {
            for name in [IMAGE, RUNTIME].into_iter().filter(|name| annotations[name].is_null()) {
                self.set_aside(POD_ANNOTATIONS, name);
            }
        }

        let Some(Value::Array(mut arguments)) = take(&mut self.usable, MODEL, "args") else {
            return;
        };
        arguments.retain(|argument| {
            let text = argument.as_str().unwrap_or_default();
            if text.starts_with(IMAGE_ARGUMENT) {
                return !has_own_image && !items(&at(plain, MODEL)["args"]).contains(argument);
            }
            args.server_arguments.is_empty() && !OWN_ARGUMENTS.iter().any(|it| text.starts_with(it))
        });
        if !arguments.is_empty() {
            at_mut(&mut self.usable, MODEL)["args"] = arguments.into();
        }
    }

    /// Sets aside the settings of the stored server, if the new version has another one.
    fn match_server(&mut self, plain: &Value, args: &Serve) {
        let old = format_of(&self.usable);
        let new = format_of(plain);
        let is_custom = old.is_empty();
        let is_other_sort = (old == PYTHON_FORMAT) != (new == PYTHON_FORMAT);
        let is_other_format = args.format.is_some() && old != new && old != "auto";
        if is_custom {
            self.set_aside(PREDICTOR, "containers");
        }
        if is_other_sort {
            for name in [PACKAGES, IMAGE, RUNTIME] {
                if at(plain, POD_ANNOTATIONS)[name].is_null() {
                    self.set_aside(POD_ANNOTATIONS, name);
                }
            }
        }
        if is_other_sort || is_other_format {
            take(&mut self.usable, MODEL, "modelFormat");
            for name in OF_SERVER {
                self.set_aside(MODEL, name);
            }
        } else {
            self.has_default_runtime = !is_custom && at(&self.usable, MODEL)["runtime"].is_null();
        }
    }

    fn remove_named(&mut self, plain: &Value, args: &Serve) {
        let mut named = plain.clone();
        take(&mut named, MODEL, "args");
        take(&mut named, MODEL, "runtime");
        if args.format.is_none() {
            take(&mut named, MODEL, "modelFormat");
        }
        // The range must contain the end of it that is named.
        let [min, max] =
            ["minReplicas", "maxReplicas"].map(|end| at(&self.usable, PREDICTOR)[end].as_u64());
        if args.max_replicas.is_none() {
            if max.is_none() {
                self.is_unbounded = true;
            } else if args.min_replicas.is_none_or(|new| Some(new.into()) <= max) {
                take(&mut named, PREDICTOR, "maxReplicas");
            } else if self.is_canary {
                self.set_aside(PREDICTOR, "maxReplicas");
            }
        }
        if args.min_replicas.is_none() {
            take(&mut named, PREDICTOR, "minReplicas");
            if args.max_replicas.is_some_and(|new| Some(new.into()) < min) {
                self.set_aside(PREDICTOR, "minReplicas");
                self.min_replicas = args.max_replicas;
            }
        }

        if args.gpus.is_some() {
            for side in ["requests", "limits"] {
                for vendor in [GpuVendor::Nvidia, GpuVendor::Amd] {
                    let parent = [MODEL, &["resources", side]].concat();
                    take(&mut self.usable, &parent, &vendor.resource().0);
                }
            }
        }
        self.remove_renewed_secrets(args);
        subtract(&mut self.usable, &named);
    }

    /// Removes the earlier values of the variables that `--secret` names.
    fn remove_renewed_secrets(&mut self, args: &Serve) {
        let is_renewed = |secret: &str| {
            let variables = self.variables.get(secret);
            variables.is_some_and(|names| names.iter().all(|name| args.secret.contains(name)))
        };
        let model = at_mut(&mut self.usable, MODEL);
        if let Some(Value::Array(sources)) = model.get_mut("envFrom") {
            sources.retain(|source| !secret_name(source).is_some_and(is_renewed));
        }
        // A plain variable would take precedence over the Secret.
        if let Some(Value::Array(variables)) = model.get_mut("env") {
            variables.retain(|variable| args.secret.iter().all(|name| variable["name"] != **name));
        }
    }

    /// Adds the settings to the manifest of a canary.
    pub(super) fn complete(&self, mut manifest: Value) -> Value {
        if self.is_canary {
            add(&mut manifest, &self.usable, "");
            if let Some(min) = self.min_replicas {
                at_mut(&mut manifest, PREDICTOR)["minReplicas"] = min.into();
            }
            if self.is_unbounded {
                take(&mut manifest, PREDICTOR, "maxReplicas");
            }
            if self.has_default_runtime {
                take(&mut manifest, MODEL, "runtime");
            }
        }
        manifest
    }

    /// Compares the settings with those that the service has as a `result`. The defaults in `plain`
    /// are not worth a mention.
    pub(super) fn changes(&self, plain: &Value, result: &Value) -> Changes {
        let missing_in = |manifest: &Value| {
            let mut found = BTreeSet::new();
            for settings in [&self.usable, &self.unusable] {
                self.list_missing(settings, manifest, &[], &mut found);
            }
            found
        };
        let mut dropped = missing_in(result);
        if self.has_default_runtime && !at(result, MODEL)["runtime"].is_null() {
            dropped.insert("the default runtime of its format".to_owned());
        }
        dropped.extend(self.replaced.iter().cloned());

        let ends = ["minReplicas", "maxReplicas"];
        let has_moved = ends.iter().any(|end| !at(&self.unusable, PREDICTOR)[end].is_null());
        let [min, max] = ends.map(|end| &at(result, PREDICTOR)[end]);
        let replicas = has_moved.then(|| format!("--min-replicas {min} --max-replicas {max}"));
        Changes { kept: &missing_in(plain) - &dropped, dropped, replicas }
    }

    fn list_missing(
        &self,
        settings: &Value,
        manifest: &Value,
        path: &[&str],
        found: &mut BTreeSet<String>,
    ) {
        match (settings, path.last()) {
            (Value::Null, _) => {}
            (Value::Object(fields), _) => {
                for (name, field) in fields {
                    let path = [path, &[name.as_str()]].concat();
                    self.list_missing(field, &manifest[name], &path, found);
                }
            }
            (Value::Array(all), Some(&("env" | "envFrom"))) => {
                let missing = all.iter().filter(|item| !items(manifest).contains(item));
                found.extend(missing.map(|item| self.describe(path, item)));
            }
            (Value::Array(all), _) if all.iter().all(|item| items(manifest).contains(item)) => {}
            (value, _) if value == manifest => {}
            (value, _) => found.extend([self.describe(path, value)]),
        }
    }

    /// Returns the option that sets a field, or else its path. It has no values of variables.
    fn describe(&self, path: &[&str], value: &Value) -> String {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let secret = |name: &str| match self.variables.get(name) {
            Some(variables) => format!("--secret {}", variables.join(",")),
            None => format!("--secret {name}"),
        };
        let option = match (path.strip_prefix(PREDICTOR).unwrap_or(path), secret_name(value)) {
            (["model", "env"], _) => return format!("--env {}", text(&value["name"])),
            (["model", "envFrom"], Some(name)) => return secret(name),
            (["metadata", "annotations", STORAGE_SECRET], _) => return secret(&text(value)),
            (["model", "args"], _) => {
                let words = without_secrets(items(value).iter().map(text), asterisks);
                return format!("-- {}", words.join(" "));
            }
            (["annotations", PACKAGES], _) => return "--packages".to_owned(),
            (["annotations", IMAGE], _) => return "--image".to_owned(),
            (["minReplicas"], _) => "--min-replicas",
            (["maxReplicas"], _) => "--max-replicas",
            (["model", "modelFormat", "name"], _) => "--format",
            (["model", "resources", _, "cpu"], _) => "--cpus",
            (["model", "resources", _, "memory"], _) => "--memory",
            (["model", "resources", _, name], _) if name.ends_with("/gpu") => "--gpus",
            _ => return path.join("."),
        };
        format!("{option} {}", text(value))
    }
}

impl Changes {
    pub(super) fn announce(&self, service: &str, args: &Serve) {
        let list = |settings: &BTreeSet<String>| {
            printable(&settings.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
        };
        if !self.kept.is_empty() {
            print_message(format!("{service} keeps {}", list(&self.kept)));
        }
        if !self.dropped.is_empty() {
            let advice = match args.canary {
                Some(_) => "the two versions may behave differently",
                None => "name them again to have them; only a version with --canary keeps them",
            };
            print_message(format!(
                "warning: the new version of {service} drops these settings: {}; {advice}",
                list(&self.dropped)
            ));
        }
        if let Some(replicas) = &self.replicas {
            print_message(format!("{service} now has {replicas}"));
        }
    }
}

/// Removes the settings that `named` has too.
fn subtract(settings: &mut Value, named: &Value) {
    let Some((fields, named)) = settings.as_object_mut().zip(named.as_object()) else { return };
    for (name, new) in named {
        match (name.as_str(), fields.get_mut(name)) {
            ("env", Some(Value::Array(variables))) => {
                variables.retain(|old| items(new).iter().all(|new| new["name"] != old["name"]));
            }
            ("envFrom", Some(Value::Array(sources))) => {
                sources.retain(|old| !items(new).contains(old));
            }
            (_, Some(old @ Value::Object(_))) => subtract(old, new),
            _ => drop(fields.shift_remove(name)),
        }
    }
}

/// Adds settings to the field `name` of a manifest, in place of its defaults.
fn add(field: &mut Value, settings: &Value, name: &str) {
    match (settings, field) {
        (Value::Null, _) => {}
        (Value::Object(settings), field @ Value::Object(_)) => {
            for (name, value) in settings.iter().filter(|(_, value)| !value.is_null()) {
                add(&mut field[name], value, name);
            }
        }
        (Value::Array(old), Value::Array(new)) if name == "args" => {
            let is_image =
                |it: &Value| it.as_str().is_some_and(|it| it.starts_with(IMAGE_ARGUMENT));
            if old.iter().any(is_image) {
                new.retain(|argument| !is_image(argument));
            }
            new.extend_from_slice(old);
        }
        // Later variables take precedence, and may refer to earlier ones.
        (Value::Array(old), Value::Array(new)) => *new = [&old[..], &new[..]].concat(),
        (value, field) => value.clone_into(field),
    }
}

fn at<'v>(value: &'v Value, path: &[&str]) -> &'v Value {
    path.iter().fold(value, |value, name| &value[name])
}

fn at_mut<'v>(value: &'v mut Value, path: &[&str]) -> &'v mut Value {
    path.iter().fold(value, |value, name| &mut value[name])
}

fn take(value: &mut Value, parent: &[&str], name: &str) -> Option<Value> {
    let parent = parent.iter().try_fold(value, |value, name| value.get_mut(name))?;
    parent.as_object_mut()?.shift_remove(name)
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn secret_name(source: &Value) -> Option<&str> {
    source["secretRef"]["name"].as_str()
}

/// Returns the image on which the environment of a predictor is based.
pub(super) fn image_of(service: &Value) -> Option<&str> {
    let mut arguments = items(&at(service, MODEL)["args"]).iter();
    arguments.find_map(|argument| argument.as_str()?.strip_prefix(IMAGE_ARGUMENT))
}

/// Returns the name of the model's format, which is empty for a service with its own containers.
fn format_of(service: &Value) -> &str {
    at(service, MODEL)["modelFormat"]["name"].as_str().unwrap_or_default()
}
