//! Lists what the deletion of a namespace destroys.

use muster_client::{Client, api};
use muster_disk::human_size;
use muster_kinds::models::{Catalog, ModelSpec};
use muster_model::ObjectMeta;
use muster_model::data::DataKind;
use serde::{Deserialize as _, Serialize};
use serde_json::{Value, json};

use super::{data, objects};
use crate::exit::Failure;
use crate::output::{Spinner, counted, print_message};
use crate::target::list_of;

/// How many versions, and how many items on nodes, a warning names.
const MAX_LISTED: usize = 20;

/// The jobs of a namespace, and the files that only it has.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    /// With earlier runs, and without steps and trials.
    jobs: usize,
    versions: Vec<Version>,
    on_nodes: Vec<api::DataItem>,
}

/// A version of a model or of a data set.
#[derive(Debug, Serialize)]
struct Version {
    uri: String,
    aliases: Vec<String>,
    bytes: u64,
}

impl Contents {
    pub(crate) async fn of(client: &Client, namespace: &str) -> Result<Self, Failure> {
        let message = format!("listing the contents of {namespace}");
        Spinner::show_during(&message, Box::pin(Self::list(client, namespace))).await
    }

    async fn list(client: &Client, namespace: &str) -> Result<Self, Failure> {
        let request = api::ListRequest {
            refs_only: true,
            skip_owned: true,
            as_runs: true,
            ..list_of("jobs", namespace)
        };
        let jobs = client.list(request).await?.items.len();

        let mut versions = Vec::new();
        for catalog in [Catalog::DataSets, Catalog::Models] {
            let listed = objects::list(client, catalog.resource(), namespace).await?;
            for object in objects::parse_all(&listed)? {
                let name = object.name();
                let spec = ModelSpec::deserialize(&object["spec"]).map_err(crate::json::invalid)?;
                versions.extend(spec.versions.iter().map(|version| Version {
                    uri: format!("{}://{name}@{}", catalog.command(), version.number),
                    aliases: spec.aliases_of(version.number).into_iter().map(Into::into).collect(),
                    bytes: version.bytes,
                }));
            }
        }

        let request =
            api::ListDataRequest { namespace: namespace.into(), nodes: Vec::new(), refresh: true };
        let mut on_nodes = client.data(request).await?.items;
        let kinds = [DataKind::Outputs, DataKind::Claim, DataKind::Home, DataKind::Artifacts];
        on_nodes.retain(|item| data::kind(item).is_some_and(|kind| kinds.contains(&kind)));
        Ok(Self { jobs, versions, on_nodes })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.jobs == 0 && self.versions.is_empty() && self.on_nodes.is_empty()
    }

    /// Describes the contents, with at most `limit` lines for each sort.
    pub(crate) fn lines(&self, limit: usize) -> Vec<String> {
        let versions = self.versions.iter().map(|Version { uri, aliases, bytes }| {
            let details = [&[human_size(*bytes)], &aliases[..]].concat();
            format!("{uri} ({})", details.join(", "))
        });
        let on_nodes = self.on_nodes.iter().map(|item| {
            format!("{} on {} ({})", data::name(item), data::place(item), data::size(item))
        });

        let mut lines = Vec::new();
        for mut sort in [versions.collect::<Vec<_>>(), on_nodes.collect()] {
            let more = sort.len().saturating_sub(limit);
            sort.truncate(limit);
            lines.append(&mut sort);
            lines.extend((more > 0).then(|| format!("and {more} more")));
        }
        lines.extend((self.jobs > 0).then(|| format!("{}, with logs", counted(self.jobs, "run"))));
        lines
    }

    pub(crate) fn to_json(&self) -> Value {
        json!({
            "runs": self.jobs,
            "versions": self.versions,
            "data": self.on_nodes.iter().map(data::to_json).collect::<Value>(),
        })
    }
}

/// Names what goes with a namespace. Returns `None` if that cannot be listed, which does not keep a
/// script from deleting it.
pub(crate) async fn warn_of_deletion(client: &Client, namespace: &str) -> Option<Contents> {
    let contents = Contents::of(client, namespace).await;
    match &contents {
        Ok(contents) if contents.is_empty() => {}
        Ok(contents) => print_message(format!(
            "warning: deleting the namespace {namespace} destroys:\n  {}",
            contents.lines(MAX_LISTED).join("\n  ")
        )),
        Err(error) => print_message(format!(
            "warning: deleting the namespace {namespace} destroys its data sets, models and \
             outputs, which cannot be listed: {error}"
        )),
    }
    contents.ok()
}
