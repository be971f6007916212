//! The webhooks that jobs name.
//!
//! A Notification object is stored with the end of its job or with a finding, so that neither a
//! change of leader nor the deletion of the job loses it. Its controller calls the webhook and then
//! deletes it.

use std::collections::BTreeSet;

use muster_model::annotations::{NOTIFY, of_manifest};
use muster_model::finding::{FindingKind, JobFinding};
use muster_model::notification::{
    MAX_SUBSCRIPTIONS, NOTIFICATIONS, NotificationBody, NotificationSpec, Subscription, Trigger,
    WEBHOOKS, WebhookSpec,
};
use muster_model::{
    FieldError, FieldPath, JobId, JobKey, JobPhase, ObjectKey, Problem, Reason, RequiredOutcome,
    Severity, Uid, UnreadableManifest,
};
use serde_json::{Value, json};

use crate::draft::Draft;
use crate::manifest::parse;
use crate::record::Object;
use crate::state::State;

/// Limit for the characters of a job's message that a webhook gets.
const MAX_MESSAGE_CHARS: usize = 2000;

/// Returns the items of a manifest's annotation.
fn named_in(job: &JobKey, manifest: &str) -> Result<Vec<String>, UnreadableManifest> {
    // Most jobs name no webhook, and are not parsed.
    if !manifest.contains("/notify") {
        return Ok(Vec::new());
    }
    let manifest: Value = parse(manifest, job)?;
    let annotations = of_manifest(&manifest);
    let items = annotations.get(NOTIFY).into_iter().flat_map(|text| text.split(','));
    Ok(items.map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect())
}

fn webhook_key(name: &str) -> ObjectKey {
    ObjectKey { resource: WEBHOOKS.to_owned(), namespace: String::new(), name: name.to_owned() }
}

fn spec_if_allowed(webhook: Option<&Object>, namespace: &str) -> Option<WebhookSpec> {
    // An unreadable webhook allows no namespace.
    let spec: WebhookSpec = webhook?.spec(WEBHOOKS).ok()?;
    spec.allows(namespace).then_some(spec)
}

impl State {
    /// Returns a webhook, if it exists and the jobs of `namespace` may name it.
    pub fn webhook(&self, name: &str, namespace: &str) -> Option<WebhookSpec> {
        spec_if_allowed(self.tables().objects.get(&webhook_key(name)), namespace)
    }
}

/// Checks the webhooks that `manifest` names and `old_manifest` does not.
///
/// # Errors
/// An admin has not allowed one of them for the job's namespace.
pub(crate) fn check(
    draft: &Draft<'_>,
    job: &JobKey,
    manifest: &str,
    old_manifest: &str,
) -> Result<(), Reason> {
    let items = named_in(job, manifest)?;
    let old_items = named_in(job, old_manifest)?;
    if items == old_items {
        return Ok(());
    }

    let mut problems = Vec::new();
    if items.len() > MAX_SUBSCRIPTIONS {
        problems.push(format!("a job may name at most {MAX_SUBSCRIPTIONS} webhooks"));
    }
    for item in items.iter().take(MAX_SUBSCRIPTIONS).filter(|item| !old_items.contains(item)) {
        match item.parse::<Subscription>() {
            Err(error) => problems.push(format!("{item:?}: {error}")),
            Ok(Subscription { webhook, .. }) => {
                // The draft also has the webhooks that the same request writes.
                let found = draft.object(&webhook_key(&webhook));
                if spec_if_allowed(found, job.namespace.as_str()).is_none() {
                    problems.push(not_allowed(draft, job, &webhook));
                }
            }
        }
    }

    if problems.is_empty() {
        return Ok(());
    }
    let path = FieldPath::root().field("metadata").field("annotations").field(NOTIFY);
    let error = |advice| FieldError::new(path.clone(), Problem::Forbidden, advice);
    let errors = problems.into_iter().map(error).collect();
    Err(Reason::Invalid { object: format!("{} {}", job.kind, job.name), errors })
}

fn not_allowed(draft: &Draft<'_>, job: &JobKey, webhook: &str) -> String {
    let all = draft.base.objects_of(WEBHOOKS).map(|(key, _)| key.name.as_str());
    let names: Vec<&str> =
        all.filter(|name| draft.base.webhook(name, job.namespace.as_str()).is_some()).collect();
    let advice = if names.is_empty() {
        "ask an admin to create a Webhook".to_owned()
    } else {
        format!("name one of {}", names.join(", "))
    };
    format!("namespace {} has no webhook {webhook}; {advice}", job.namespace)
}

/// Stores a notification for each webhook that a job names for the way in which it has just ended.
pub(crate) fn job_ended(draft: &mut Draft<'_>, id: JobId, message: &str) {
    let outcome = match draft.expect_status(id).phase {
        JobPhase::Succeeded => RequiredOutcome::Success,
        _ => RequiredOutcome::Failure,
    };
    notify(draft, id, &[outcome, RequiredOutcome::Any].map(Trigger::End), None, message);
}

/// Stores a notification for each webhook that a job names for its findings.
pub(crate) fn finding_began(draft: &mut Draft<'_>, id: JobId, shown: &JobFinding) {
    notify(draft, id, &[Trigger::Finding], Some(shown.finding.kind), &shown.to_string());
}

fn notify(
    draft: &mut Draft<'_>,
    id: JobId,
    triggers: &[Trigger],
    finding: Option<FindingKind>,
    message: &str,
) {
    let job = draft.expect_job(id);
    let items = match named_in(&job.key, &job.manifest) {
        Ok(items) => items,
        Err(error) => {
            let message = format!("No webhook is called, because {error}.");
            return draft.event(id, Severity::Warning, "NotNotified".into(), message);
        }
    };
    if items.is_empty() {
        return;
    }

    let phase = draft.expect_status(id).phase.as_str();
    let webhooks: BTreeSet<String> = (items.iter().take(MAX_SUBSCRIPTIONS))
        .filter_map(|item| item.parse::<Subscription>().ok())
        .filter(|subscription| triggers.contains(&subscription.trigger))
        .map(|subscription| subscription.webhook)
        .collect();

    let JobKey { namespace, kind, name } = job.key.clone();
    let job_uid = job.uid.to_string();
    let now = draft.now;
    for (position, webhook) in webhooks.into_iter().enumerate() {
        // A job that is resumed ends again, at a later time.
        let mut notification = format!("{job_uid}-{}-{position}", now.0);
        let text = if let Some(finding) = finding {
            notification = format!("{notification}-{}", finding.as_str().to_lowercase());
            format!("{kind} {namespace}/{name}: {}.", finding.headline())
        } else {
            format!("{kind} {namespace}/{name} {}.", phase.to_lowercase())
        };
        let body = NotificationBody {
            id: notification.clone(),
            text,
            phase: phase.to_owned(),
            kind: kind.to_string(),
            namespace: namespace.to_string(),
            name: name.to_string(),
            uid: job_uid.clone(),
            message: message.chars().take(MAX_MESSAGE_CHARS).collect(),
            completion_time: finding.is_none().then(|| now.to_rfc3339()),
            finding,
        };
        let manifest = json!({
            "apiVersion": "muster.dev/v1",
            "kind": "Notification",
            "metadata": {"name": notification},
            "spec": NotificationSpec { webhook, job: id, body },
        });
        let object = Object {
            uid: Uid(notification.clone()),
            created: now,
            generation: 1,
            json: manifest.to_string(),
            held: false,
            deleting: None,
            quota: None,
            status: None,
            phase: String::new(),
            encrypted: None,
            owner: None,
        };
        let resource = NOTIFICATIONS.to_owned();
        let key = ObjectKey { resource, namespace: String::new(), name: notification };
        draft.set_object(key, Some(object));
    }
}
