//! Applies options to a queue. `muster queue` and `muster team` both create and change queues
//! through this module.

use muster_client::{Client, api};
use muster_kinds::queues::{CLUSTER_QUEUES, FLAVORS, GpuQuotas, Team, nvidia_gpus};
use muster_kinds::teams::TEAM_GPUS;
use muster_model::{MetaField, ObjectMeta};
use serde_json::Value;

use super::models::Catalog;
use super::options::{Gpus, QueueOptions};
use super::resources::flavor_names;
use crate::cluster::objects::{find, parse, request, retry_on_conflict, write, write_quietly};
use crate::cluster::submit::ApplyOptions;
use crate::exit::Failure;
use crate::output::print_message;

/// A queue with the options applied, before it is written.
pub(crate) struct Draft {
    pub(crate) queue: Value,
    /// The flavors that the queue needs and the cluster lacks.
    pub(super) flavors: Vec<Value>,
    /// The queue's Profile, if its number of GPUs changes.
    pub(super) profile: Option<Value>,
    /// The settings that had to be removed.
    removed: Vec<String>,
}

impl Draft {
    /// Applies options to a new or a stored queue. Without a client, the cluster counts as empty.
    pub(crate) async fn new(
        client: Option<&Client>,
        mut queue: Value,
        options: &QueueOptions,
    ) -> Result<Self, Failure> {
        let mut flavors = Vec::new();
        let gpus = match &options.gpus {
            None => None,
            Some(Gpus::Total(count)) => Some(GpuQuotas::Total(*count)),
            Some(Gpus::AnyModel(count)) => Some(GpuQuotas::AnyModel(*count)),
            Some(Gpus::ByModel(named)) => {
                let client = client.ok_or_else(|| Failure::usage("GPU models need a cluster"))?;
                let mut catalog = Catalog::of(client).await?;
                let quotas = catalog.resolve(named, &queue)?;
                flavors = catalog.new_flavors;
                Some(GpuQuotas::ByModel(quotas))
            }
        };

        let name = queue.name().to_owned();
        let removed = options.change(gpus)?.apply(&mut queue);
        let removed = removed.map_err(|error| Failure::usage(format!("queue {name}: {error}")))?;
        remove_status(&mut queue);

        // An admin may have changed the flavor that all queues share, so it is never rewritten.
        let has_shared_flavor = match client {
            Some(client) => find(client, FLAVORS, Team::FLAVOR).await?.is_some(),
            None => false,
        };
        if !has_shared_flavor && flavor_names(&queue).any(|name| name == Team::FLAVOR) {
            flavors.push(Team::flavor());
        }

        let mut profile = None;
        if let (Some(client), Some(team)) = (client, Team::owning(&queue))
            && options.gpus.is_some()
        {
            let mut changed = parse(&client.get(request("profiles", team)).await?)?;
            changed["spec"]["resourceQuotaSpec"]["hard"][TEAM_GPUS] =
                nvidia_gpus(&queue).to_string().into();
            remove_status(&mut changed);
            profile = Some(changed);
        }
        Ok(Self { queue, flavors, profile, removed })
    }

    /// Lets the coordinator validate the queue, and writes nothing.
    pub(crate) async fn check(&self, client: &Client) -> Result<(), Failure> {
        let subject = subject(self.queue.name());
        let options = ApplyOptions { dry_run: true, ..self.apply_options() };
        write_quietly(client, &subject, &self.objects(), options).await.map(drop)
    }

    /// The queue and its Profile are written together, so that the Profile does not undo the
    /// change.
    fn objects(&self) -> Vec<Value> {
        let mut objects = vec![self.queue.clone()];
        objects.extend(self.profile.clone());
        objects
    }

    fn apply_options(&self) -> ApplyOptions {
        let replace = self.queue.meta(MetaField::Uid).is_string();
        ApplyOptions { replace, ..ApplyOptions::default() }
    }
}

fn remove_status(object: &mut Value) {
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
}

/// The result of [`update`].
pub(crate) struct Updated {
    pub(super) applied: Vec<api::Applied>,
    removed: Vec<String>,
}

impl Updated {
    pub(crate) fn report_removed(&self) {
        for setting in &self.removed {
            print_message(format!("this change has removed {setting}"));
        }
    }
}

/// Changes a stored queue, and starts over if somebody else was faster.
pub(crate) async fn update(
    client: &Client,
    name: &str,
    options: &QueueOptions,
) -> Result<Updated, Failure> {
    let mut applied = Vec::new();
    let removed = retry_on_conflict(async || {
        let queue = parse(&client.get(request(CLUSTER_QUEUES, name)).await?)?;
        let draft = Draft::new(Some(client), queue, options).await?;
        let subject = subject(name);
        // A request cannot both create and replace objects.
        if !draft.flavors.is_empty() {
            draft.check(client).await?;
            applied.extend(write(client, &subject, &draft.flavors, ApplyOptions::default()).await?);
        }
        applied.extend(write(client, &subject, &draft.objects(), draft.apply_options()).await?);
        Ok(draft.removed)
    })
    .await?;
    Ok(Updated { applied, removed })
}

/// What the errors about a queue's objects start with.
pub(super) fn subject(name: &str) -> String {
    format!("queue {name}")
}
