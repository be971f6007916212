//! Notifications: a job names webhooks that are called when it ends, or has a finding.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::dependency::RequiredOutcome;
use crate::finding::FindingKind;
use crate::ids::JobId;
use crate::names::is_dns1123_subdomain;

/// The stored name of the resource of Webhooks.
pub const WEBHOOKS: &str = "webhooks.muster.dev";
/// The stored name of the resource of Notifications.
pub const NOTIFICATIONS: &str = "notifications.muster.dev";

/// The most webhooks that one job may name.
pub const MAX_SUBSCRIPTIONS: usize = 8;

/// A webhook that a job names. It is written as `[success:|failure:|any:|finding:]NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    pub webhook: String,
    pub trigger: Trigger,
}

/// When a webhook is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    End(RequiredOutcome),
    Finding,
}

/// A text that is not a subscription.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("write the name of a webhook, optionally after `success:`, `failure:` or `finding:`")]
pub struct InvalidSubscription;

impl FromStr for Subscription {
    type Err = InvalidSubscription;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (trigger, webhook) = text.split_once(':').unwrap_or(("any", text));
        let trigger = match trigger {
            "success" => Trigger::End(RequiredOutcome::Success),
            "failure" => Trigger::End(RequiredOutcome::Failure),
            "any" => Trigger::End(RequiredOutcome::Any),
            "finding" => Trigger::Finding,
            _ => return Err(InvalidSubscription),
        };
        if !is_dns1123_subdomain(webhook) {
            return Err(InvalidSubscription);
        }
        Ok(Self { webhook: webhook.to_owned(), trigger })
    }
}

/// The `spec` of a Webhook.
#[derive(Clone, PartialEq, Eq, Deserialize)]
pub struct WebhookSpec {
    pub url: String,
    /// The namespaces whose jobs may name the webhook. `None` allows all.
    #[serde(default)]
    pub namespaces: Option<Vec<String>>,
}

impl WebhookSpec {
    /// Whether the jobs of a namespace may name the webhook.
    pub fn allows(&self, namespace: &str) -> bool {
        self.namespaces.as_ref().is_none_or(|allowed| allowed.iter().any(|name| name == namespace))
    }
}

/// Omits the URL, which often contains a token.
impl fmt::Debug for WebhookSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookSpec").field("namespaces", &self.namespaces).finish_non_exhaustive()
    }
}

/// The `spec` of a Notification: a call of a webhook that has not succeeded yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationSpec {
    pub webhook: String,
    pub job: JobId,
    /// The JSON that is sent.
    pub body: NotificationBody,
}

/// What a webhook is told about a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NotificationBody {
    /// The same in every attempt to deliver this notification.
    pub id: String,
    /// One sentence for chat services. It has no text that the job controls, except for its name.
    pub text: String,
    pub phase: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The message of the job's last condition, or the finding with its evidence.
    pub message: String,
    /// `None` for a finding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completion_time: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finding: Option<FindingKind>,
}
