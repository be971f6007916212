//! `list` and `show` of `muster model` and `muster data`.

use muster_client::{Client, api};
use muster_disk::human_size;
use muster_kinds::models::{
    Catalog, CopyState, DataSetStatus, ModelCopies, ModelSpec, ModelVersion, NodeCopy,
    VersionMetric, VersionOrigin,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::args::{Format, Global};
use crate::cluster::objects;
use crate::cluster::objects::find_in;
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{TextTable, line, print_field, print_message, print_rows, print_value};

/// How many metrics a row of the table has, unless it is wide.
const MAX_METRICS_SHOWN: usize = 3;

/// A model or a data set as the API shows it.
#[derive(Deserialize)]
pub(crate) struct StoredModel {
    kind: Catalog,
    metadata: Metadata,
    pub(crate) spec: ModelSpec,
    #[serde(default)]
    status: Status,
}

#[derive(Default, Deserialize)]
struct Status {
    #[serde(flatten)]
    model: ModelCopies,
    #[serde(flatten)]
    data_set: DataSetStatus,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
    #[serde(default)]
    namespace: String,
}

impl StoredModel {
    pub(crate) fn version(&self, wanted: &str) -> Result<&ModelVersion, Failure> {
        let name = &self.metadata.name;
        self.spec.find(wanted).ok_or_else(|| {
            let message = format!(
                "{name}@{wanted} does not exist; `muster {} list {name}` shows what does",
                self.kind.command()
            );
            Failure::not_found(message)
        })
    }

    pub(super) fn copy(&self, version: &ModelVersion) -> Option<&NodeCopy> {
        self.status.model.copies.get(&version.digest)
    }

    /// Returns the kept copies of a data set's version, unless it is too new for the status.
    pub(crate) fn copies(&self, version: &ModelVersion) -> Option<&[NodeCopy]> {
        let status = &self.status.data_set;
        let copies = status.nodes.get(&version.digest)?;
        (version.number <= status.last_number).then_some(copies)
    }

    /// Whether the machines that provide a version lack its files.
    fn is_missing(&self, version: &ModelVersion) -> bool {
        let is_complete = |copy: &NodeCopy| copy.state == CopyState::Complete;
        match self.kind {
            Catalog::Models => self.status.model.missing.contains(&version.digest),
            Catalog::DataSets => {
                self.copies(version).is_some_and(|all| !all.iter().any(is_complete))
            }
        }
    }

    /// Returns the numbers of the missing versions that have the files of `digest`.
    pub(super) fn missing_with(&self, digest: &str) -> Vec<u32> {
        let same = self.spec.versions.iter().filter(|version| version.digest == digest);
        same.filter(|version| self.is_missing(version)).map(|version| version.number).collect()
    }

    /// Records that the coordinator has just stored these files. Its status follows later.
    pub(super) fn mark_stored(&mut self, digest: &str) {
        self.status.model.missing.remove(digest);
    }

    /// Says which machines have the files of a version.
    pub(crate) fn places(&self, version: &ModelVersion) -> String {
        if self.kind == Catalog::DataSets {
            return self
                .copies(version)
                .map_or("nodes that are being chosen".into(), describe_copies);
        }

        if self.is_missing(version) {
            return match self.copy(version) {
                Some(NodeCopy { node, state: CopyState::Complete, .. }) => {
                    format!("only {node}; the coordinator takes it back once it reaches that node")
                }
                _ => "no machine that answers; add the same files again to restore it".to_owned(),
            };
        }

        let Some(NodeCopy { node, state, message }) = self.copy(version) else {
            return "the coordinator only".to_owned();
        };
        match state {
            CopyState::Complete => format!("the coordinator and {node}"),
            CopyState::Copying => format!("the coordinator; {node} is fetching a copy"),
            CopyState::Failed => format!("the coordinator; the copy on {node} fails: {message}"),
        }
    }

    pub(crate) fn to_json(&self, version: &ModelVersion) -> Value {
        let name = &self.metadata.name;
        let mut item = json!(ModelVersion { request: String::new(), ..version.clone() });
        item[self.kind.command()] = json!(name);
        item["namespace"] = json!(self.metadata.namespace);
        item["uri"] = json!(format!("{}://{name}@{}", self.kind.command(), version.number));
        item["aliases"] = json!(self.spec.aliases_of(version.number));
        item["missing"] = json!(self.is_missing(version));
        match self.kind {
            Catalog::Models => item["copy"] = json!(self.copy(version)),
            Catalog::DataSets => item["copies"] = json!(self.copies(version)),
        }
        item
    }

    fn row(&self, version: &ModelVersion, is_wide: bool) -> Vec<String> {
        let origin = &version.origin;
        let count = if is_wide { usize::MAX } else { MAX_METRICS_SHOWN };
        let metrics = origin.metrics.iter().take(count);
        let metrics: Vec<_> = metrics.map(|(name, it)| format!("{name}={}", it.value)).collect();
        let label = if has_reported_values(origin) { "reported: " } else { "" };
        let mut row = vec![
            format!("{}@{}", self.metadata.name, version.number),
            self.spec.aliases_of(version.number).join(","),
            if self.is_missing(version) { "missing".into() } else { human_size(version.bytes) },
            version.added.clone(),
            origin.source.clone(),
            match self.kind {
                Catalog::Models => format!("{label}{}", metrics.join(" ")),
                Catalog::DataSets => version.files.to_string(),
            },
        ];
        if is_wide {
            let copies = self.copies(version).into_iter().flatten().chain(self.copy(version));
            let complete = copies.filter(|copy| copy.state == CopyState::Complete);
            row.push(origin.commit.clone().unwrap_or_default());
            row.push(complete.map(|copy| copy.node.as_str()).collect::<Vec<_>>().join(","));
            row.push(version.digest.clone());
        }
        row
    }
}

fn describe_copies(copies: &[NodeCopy]) -> String {
    if copies.is_empty() {
        return "no node; add the same files again to restore it".to_owned();
    }
    let describe = |NodeCopy { node, state, message }: &NodeCopy| match state {
        CopyState::Complete => node.clone(),
        CopyState::Copying => format!("{node} (fetching)"),
        CopyState::Failed => format!("not {node} ({message})"),
    };
    copies.iter().map(describe).collect::<Vec<_>>().join(" and ")
}

/// Returns a model, if it exists.
pub(crate) async fn find(
    client: &Client,
    catalog: Catalog,
    namespace: &str,
    name: &str,
) -> Result<Option<StoredModel>, Failure> {
    find_in(client, catalog.resource(), namespace, name).await
}

pub(crate) async fn fetch(
    client: &Client,
    global: &Global,
    catalog: Catalog,
    name: &str,
) -> Result<StoredModel, Failure> {
    let namespace = &global.namespace;
    find(client, catalog, namespace, name).await?.ok_or_else(|| {
        let message = format!(
            "namespace {namespace} has no {catalog} {name}; `muster {} list` shows its {catalog}s",
            catalog.command()
        );
        Failure::not_found(message)
    })
}

pub(crate) async fn list(
    global: &Global,
    catalog: Catalog,
    name: Option<&str>,
    all_namespaces: bool,
    format: Format,
) -> Result<(), Failure> {
    let client = connect(global)?;
    let models = match name {
        Some(name) => vec![fetch(&client, global, catalog, name).await?],
        None => {
            let namespace = if all_namespaces { "" } else { &global.namespace };
            let objects = objects::list(&client, catalog.resource(), namespace).await?;
            let parse = |object: &api::Object| decode(&object.json);
            objects.iter().map(parse).collect::<Result<_, _>>()?
        }
    };
    let mut versions = Vec::new();
    for model in &models {
        versions.extend(model.spec.versions.iter().map(|version| (model, version)));
    }

    match format {
        Format::Json | Format::Yaml => {
            let items: Value = versions.iter().map(|(model, it)| model.to_json(it)).collect();
            print_value(&json!({"kind": "List", "items": items}), format)?;
        }
        Format::Name => {
            for (model, version) in versions {
                line(format!("{}@{}", model.metadata.name, version.number));
            }
        }
        _ if versions.is_empty() => {
            print_message(format!("no versions; `muster {} add` stores one", catalog.command()))
        }
        Format::Table | Format::Wide => {
            let is_wide = format == Format::Wide;
            let last = if catalog == Catalog::Models { "metrics" } else { "files" };
            let mut header = vec!["version", "aliases", "size", "added", "source", last];
            if is_wide {
                header.extend(["commit", "copy", "digest"]);
            }
            let mut rows: Vec<_> =
                versions.iter().map(|(model, it)| model.row(it, is_wide)).collect();
            if all_namespaces {
                header.insert(0, "namespace");
                for (row, (model, _)) in rows.iter_mut().zip(&versions) {
                    row.insert(0, model.metadata.namespace.clone());
                }
            }
            print_rows(&TextTable { header, rows });
        }
    }
    Ok(())
}

pub(crate) async fn show(
    global: &Global,
    catalog: Catalog,
    word: &str,
    format: Format,
) -> Result<(), Failure> {
    let name = word.split_once('@').map_or(word, |(name, _)| name);
    let client = connect(global)?;
    let model = fetch(&client, global, catalog, name).await?;
    let version = match word.split_once('@') {
        Some((_, wanted)) => model.version(wanted)?,
        None => model.spec.versions.last().ok_or_else(|| {
            let message =
                format!("{name} has no versions; `muster {} add` stores one", catalog.command());
            Failure::not_found(message)
        })?,
    };

    let title = format!("{name}@{}", version.number);
    check_run(&client, global, &title, &version.origin).await;
    match format {
        Format::Json | Format::Yaml => return print_value(&model.to_json(version), format),
        Format::Name => line(title),
        Format::Table | Format::Wide => {
            let author = version.added_by.as_ref().map(|user| format!(" by {user}"));
            print_known("Version:", &title);
            print_known("Aliases:", &model.spec.aliases_of(version.number).join(", "));
            print_known("Description:", &version.description);
            print_known("Added:", &format!("{}{}", version.added, author.unwrap_or_default()));
            let size = human_size(version.bytes);
            let note = if model.is_missing(version) { ", missing" } else { "" };
            print_known("Files:", &format!("{} ({size}){note}", version.files));
            print_known("Digest:", &version.digest);
            print_known("Stored on:", &model.places(version));
            print_origin(&version.origin);
        }
    }
    Ok(())
}

/// Warns if the run that an origin names is not the one that has made the version. A number may
/// have been given again after a restore.
async fn check_run(client: &Client, global: &Global, version: &str, origin: &VersionOrigin) {
    let Some((run, maker)) = origin.inputs.get("run").zip(origin.job.as_ref()) else { return };
    match client.get(crate::target::get_request("", &global.namespace, run)).await {
        Ok(job) if job.r#ref.as_ref().is_some_and(|job| job.uid != maker.uid) => {
            print_message(format!(
                "warning: the run that made {version} was deleted, and {run} is now another one"
            ))
        }
        Err(error) if error.is_not_found() => print_message(format!("{run} has been deleted")),
        // The version can be shown to somebody who may not read jobs.
        _ => {}
    }
}

fn print_known(label: &str, value: &str) {
    if !value.is_empty() {
        print_field(label, value);
    }
}

fn print_origin(origin: &VersionOrigin) {
    print_known("Source:", &origin.source);
    for (label, maker) in [("Run:", &origin.run), ("Job:", &origin.job)] {
        if let Some(maker) = maker {
            print_field(label, &format!("{} ({})", maker.name, maker.uid));
        }
    }
    print_known("Checkpoint:", origin.checkpoint.as_deref().unwrap_or_default());
    if let Some(commit) = &origin.commit {
        let changes = if origin.dirty == Some(true) { ", with uncommitted changes" } else { "" };
        print_field("Commit:", &format!("{commit}{changes}"));
    }

    for (index, (name, value)) in origin.inputs.iter().enumerate() {
        print_field(if index == 0 { "Inputs:" } else { "" }, &format!("{name} = {value}"));
    }
    for (index, (name, VersionMetric { value, step })) in origin.metrics.iter().enumerate() {
        let step = step.map(|step| format!(" at step {step}")).unwrap_or_default();
        print_field(if index == 0 { "Metrics:" } else { "" }, &format!("{name} = {value}{step}"));
    }
    if has_reported_values(origin) {
        print_field("", "(as the job reported them; the files may be from another step)");
    }
}

/// Whether at most their times tie the metrics to the files.
fn has_reported_values(origin: &VersionOrigin) -> bool {
    !origin.metrics.is_empty() && origin.checkpoint.is_none() && origin.run.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_without_a_checkpoint_are_the_last_of_the_job() {
        let mut origin = VersionOrigin::default();
        assert!(!has_reported_values(&origin));
        origin.metrics.insert("loss".into(), VersionMetric { value: 2.0, step: Some(45) });
        assert!(has_reported_values(&origin));
        origin.checkpoint = Some("step-00000045-g1".into());
        assert!(!has_reported_values(&origin));
    }
}
