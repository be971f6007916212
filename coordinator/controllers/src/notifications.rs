//! The controller of notifications. It has each one delivered, and then deletes it.

use muster_model::notification::{NOTIFICATIONS, NotificationSpec, WEBHOOKS};
use muster_model::{Millis, Severity};
use muster_state::{JobNotice, Notice, Step};
use serde_json::json;

use crate::controller::{Controller, Outcome, Reconciled, View};
use crate::question::{Answer, Question};

/// How long after the end of its job a notification is given up.
const DELIVERY_PERIOD: Millis = Millis(3_600_000);
/// The pause after a failure is as long as the notification is old, within these limits.
const MIN_RETRY_DELAY: Millis = Millis(2_000);
const MAX_RETRY_DELAY: Millis = Millis(300_000);

/// The controller of notifications.
#[derive(Debug)]
pub struct Notifications;

impl Controller for Notifications {
    fn resource(&self) -> &'static str {
        NOTIFICATIONS
    }

    fn dependencies(&self) -> &'static [&'static str] {
        &[WEBHOOKS]
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let spec = view.spec::<NotificationSpec>()?;
        let name = &spec.webhook;
        let deadline = view.object.created.plus(DELIVERY_PERIOD);
        let question = Question::Delivery { deadline };
        let answer = view.answers.get(&question);

        if answer == Some(&Answer::Delivered) {
            return Ok(finish(&spec, Severity::Normal, format!("Notified the webhook {name}.")));
        }
        if view.state.webhook(name, &spec.body.namespace).is_none() {
            let message = format!("The webhook {name} is not notified: an admin has withdrawn it.");
            return Ok(finish(&spec, Severity::Warning, message));
        }
        if view.now >= deadline {
            let message = format!("The webhook {name} was not notified within an hour; giving up.");
            return Ok(finish(&spec, Severity::Warning, message));
        }

        let mut outcome = Outcome { questions: vec![question], ..Outcome::default() };
        outcome.wake_by(deadline);
        if let Some(Answer::Unavailable(error)) = answer {
            let age = view.now.since(view.object.created);
            outcome.wake_by(view.now.plus(age.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY)));
            // Only the first failure is stored, so a webhook that is down causes no further writes.
            if view.object.status.is_none() {
                let message = format!(
                    "The webhook {name} could not be notified: {error}. Trying for an hour."
                );
                outcome.step.status = Some(json!({"error": error}).to_string());
                outcome.step.job_events.push(event(&spec, Severity::Warning, message));
            }
        }
        Ok(outcome)
    }
}

fn finish(spec: &NotificationSpec, severity: Severity, message: String) -> Outcome {
    let job_events = vec![event(spec, severity, message)];
    Outcome { step: Step { job_events, release: true, ..Step::default() }, ..Outcome::default() }
}

fn event(spec: &NotificationSpec, severity: Severity, message: String) -> JobNotice {
    let reason = match severity {
        Severity::Normal => "Notified",
        Severity::Warning => "NotificationFailed",
    };
    JobNotice { job: spec.job, notice: Notice { severity, reason: reason.into(), message } }
}
