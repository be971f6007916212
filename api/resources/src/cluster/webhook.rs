//! Webhook (`muster.dev/v1`): a URL that jobs may name for their end. Notification: a call of one
//! that has not succeeded yet.

use muster_apimachinery::{Column, ResourceInfo, Verb};
use muster_model::Problem;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, Properties};
use crate::schema::Type::{Any, Int64, List, Text};
use crate::schema::{Object, used};

const URL_ADVICE: &str = "write a URL that starts with https:// or http:// and has a host";

static WEBHOOK_SPEC: Object =
    Object { name: "WebhookSpec", fields: &[used("url", Text), used("namespaces", List(&Text))] };

static NOTIFICATION_SPEC: Object = Object {
    name: "NotificationSpec",
    fields: &[used("webhook", Text), used("job", Int64), used("body", Any)],
};

pub(crate) struct Webhook;

impl Definition for Webhook {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "muster.dev",
                kind: "Webhook",
                plural: "webhooks",
                singular: "webhook",
                ..ResourceInfo::CLUSTER
            },
            // The URL often contains a token.
            access: Access::AdminOnly,
            spec: Some(&WEBHOOK_SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, webhook: &JsonCursor<'_>, findings: &mut Findings) {
        let url = webhook.field("spec").field("url");
        let Some(text) = url.nonempty() else { return findings.required(url.path(), URL_ADVICE) };

        let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
        let has_host = rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with(['/', ':']));
        if !has_host || text.contains(char::is_whitespace) {
            // The message does not repeat the URL.
            findings.error(url.path(), Problem::Forbidden, URL_ADVICE);
        } else if text.starts_with("http://") {
            findings.note(url.path(), "the URL and the notifications are sent unencrypted");
        }
    }
}

pub(crate) struct Notification;

impl Definition for Notification {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "muster.dev",
                kind: "Notification",
                plural: "notifications",
                singular: "notification",
                verbs: &[Verb::Delete, Verb::DeleteCollection, Verb::Get, Verb::List, Verb::Watch],
                ..ResourceInfo::CLUSTER
            },
            access: Access::AdminOnly,
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Webhook", "/spec/webhook"),
                    Column::at("Job", "/spec/body/name"),
                    Column::at("Error", "/status/error"),
                    Column::AGE,
                ]
            },
            spec: Some(&NOTIFICATION_SPEC),
            ..Properties::DEFAULT
        }
    }
}
