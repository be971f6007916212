//! Reads the status of a job, and derives the next one from the ledger.

use muster_kinds::{JobView, RoleCounts, show, timestamp};
use muster_model::{
    Condition, ConditionType, Conditions, JobKey, JobKind, JobName, Namespace, StatusCondition,
    StatusConditions, Timestamp, condition_json,
};
use serde_json::{Value, json};

use crate::action::Action;
use crate::job::{Job, TRAIN_JOB};
use crate::ledger::{End, Ledger, Phase};
use crate::pod::time;
use crate::pod_template::list;

const MAX_MESSAGE_CHARS: usize = 8192;

/// The type of the condition that says why a TrainJob has no pods. It is removed afterwards,
/// because the SDK reports a job as running only if it has no conditions.
const WAITING: &str = "Waiting";

/// A job's status, written by this operator or by upstream's.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Status {
    pub(crate) stored: Value,
    pub(crate) conditions: Conditions,
    pub(crate) started: Option<Timestamp>,
    pub(crate) completed: Option<Timestamp>,
}

impl Status {
    pub(crate) fn read(status: &Value) -> Self {
        Self {
            stored: status.clone(),
            conditions: StatusConditions::of_status(status)
                .iter()
                .filter_map(read_condition)
                .collect(),
            started: time(&status["startTime"]),
            completed: time(&status["completionTime"]),
        }
    }

    /// The action that stores `status`, unless it is stored already.
    pub(crate) fn replace_with(&self, status: Value) -> Option<Action> {
        let is_urgent = status["conditions"] != self.stored["conditions"];
        (status != self.stored).then_some(Action::WriteStatus { status, is_urgent })
    }

    /// Says in the next `status` of a TrainJob what the job waits for.
    pub(crate) fn add_waiting_condition(
        &self,
        status: &mut Value,
        reason: &str,
        message: &str,
        now: Timestamp,
    ) {
        let since = waiting_since(&self.stored).unwrap_or(now);
        let message: String = message.chars().take(MAX_MESSAGE_CHARS).collect();
        list(&mut status["conditions"])
            .push(condition_json(WAITING, true, reason, &message, since));
    }
}

/// The condition that [`Status::add_waiting_condition`] has added to a status.
pub(crate) fn waiting_condition(status: &Value) -> Option<StatusCondition<'_>> {
    StatusConditions::of_status(status).find(WAITING)
}

pub(crate) fn waiting_since(status: &Value) -> Option<Timestamp> {
    timestamp(waiting_condition(status)?.last_transition_time())
}

fn read_condition(condition: StatusCondition<'_>) -> Option<Condition> {
    let kind = match condition.kind() {
        "Created" => ConditionType::Created,
        "Running" => ConditionType::Running,
        "Restarting" => ConditionType::Restarting,
        "Succeeded" | "Complete" => ConditionType::Succeeded,
        "Suspended" => ConditionType::Suspended,
        "Failed" => ConditionType::Failed,
        _ => return None,
    };
    let transitioned = timestamp(condition.last_transition_time()).unwrap_or_default();
    Some(Condition {
        kind,
        status: condition.holds(),
        reason: condition.reason().to_owned(),
        message: condition.message().to_owned(),
        updated: timestamp(condition.last_update_time()).unwrap_or(transitioned),
        transitioned,
        overdue: false,
    })
}

/// What a job's status is made of.
pub(crate) struct Report<'a> {
    pub(crate) job: &'a Job,
    pub(crate) ledger: &'a Ledger,
    pub(crate) roles: Vec<RoleCounts>,
    pub(crate) is_suspended: bool,
    /// What keeps the gang from starting.
    pub(crate) obstacle: Option<&'a str>,
    pub(crate) now: Timestamp,
}

impl Report<'_> {
    /// The action that stores the status, unless it is unchanged.
    pub(crate) fn write(self) -> Option<Action> {
        let job = self.job;
        job.status.replace_with(self.render()?)
    }

    /// The job's next status.
    pub(crate) fn render(self) -> Option<Value> {
        let job = self.job;
        let conditions = self.conditions();
        // An invalid job may have any name. The key is used only in the selectors of roles, which
        // it does not have.
        let key = JobKey {
            namespace: Namespace::new(&*job.namespace)
                .unwrap_or_else(|_| Namespace::default_namespace()),
            kind: JobKind(job.kind().to_owned()),
            name: JobName::new(&*job.name).or_else(|_| JobName::new("job")).ok()?,
        };

        let view = JobView {
            key: &key,
            manifest: &json!({
                "apiVersion": job.manifest["apiVersion"],
                "kind": job.manifest["kind"],
            }),
            uid: &job.uid,
            created: Timestamp::default(),
            deleting: None,
            resource_version: 0,
            spec_generation: 0,
            conditions: &conditions,
            started: self.ledger.started,
            completed: matches!(self.ledger.phase, Phase::Ended { .. })
                .then_some(self.ledger.since),
            ready: None,
            is_queued: false,
            progress: None,
            roles: self.roles,
        };

        let mut status = show(&view)["status"].take();
        if let Some(obstacle) = self.obstacle
            && job.kind() == TRAIN_JOB
            && !self.is_suspended
        {
            job.status.add_waiting_condition(&mut status, "PodsBlocked", obstacle, self.now);
        }
        Some(status)
    }

    fn conditions(&self) -> Conditions {
        let subject = self.job.subject();
        let mut draft = Draft {
            conditions: self.job.status.conditions.clone(),
            kind: JobKind(self.job.kind().to_owned()),
            now: self.now,
        };

        let with_obstacle = |message: &str| match self.obstacle {
            Some(obstacle) => format!("{message}\n{obstacle}"),
            None => message.to_owned(),
        };
        let accepted = format!("{subject} was accepted.");
        let running = format!("{subject} is running.");
        let restart_message = self.ledger.restart_message.as_deref();
        let created = if restart_message.is_some() { accepted } else { with_obstacle(&accepted) };
        draft.set(ConditionType::Created, true, &created);
        if !self.is_suspended {
            draft.lift(ConditionType::Suspended, &format!("{subject} is resumed."));
        }

        match (&self.ledger.phase, restart_message) {
            (Phase::Ended { end: End::Succeeded, .. }, _) => {
                draft.set(ConditionType::Running, true, &running);
                draft.set(ConditionType::Succeeded, true, &end_message(self.job, &End::Succeeded));
            }
            (Phase::Ended { end, .. }, _) => {
                draft.lift(ConditionType::Restarting, &format!("{subject} has failed."));
                let mut failed =
                    draft.condition(ConditionType::Failed, true, &end_message(self.job, end));
                failed.overdue = matches!(end, End::Overdue { .. });
                if matches!(end, End::Invalid { .. }) {
                    failed.reason += "Validation";
                }
                draft.conditions.set(failed);
            }
            _ if self.is_suspended => {
                let message = format!("{subject} is suspended.");
                draft.lift(ConditionType::Running, &message);
                draft.lift(ConditionType::Restarting, &message);
                draft.set(ConditionType::Suspended, true, &message);
            }
            (_, Some(message)) => {
                draft.set(ConditionType::Restarting, true, &with_obstacle(message))
            }
            (Phase::Running, None) if self.ledger.run.opened.is_some() => {
                draft.set(ConditionType::Running, true, &running);
            }
            _ => {}
        }

        draft.conditions
    }
}

/// The message of the condition and the event that end a job.
pub(crate) fn end_message(job: &Job, end: &End) -> String {
    match end {
        End::Succeeded => format!("{} succeeded.", job.subject()),
        End::Failed { message, .. } | End::Overdue { message } | End::Invalid { message } => {
            message.clone()
        }
    }
}

struct Draft {
    conditions: Conditions,
    kind: JobKind,
    now: Timestamp,
}

impl Draft {
    fn condition(&self, kind: ConditionType, status: bool, message: &str) -> Condition {
        Condition {
            kind,
            status,
            reason: kind.reason(&self.kind, status),
            message: message.chars().take(MAX_MESSAGE_CHARS).collect(),
            updated: self.now,
            transitioned: self.now,
            overdue: false,
        }
    }

    /// Sets a condition. If it has this status already, only its message changes.
    fn set(&mut self, kind: ConditionType, status: bool, message: &str) {
        let condition = self.condition(kind, status, message);
        if self.conditions.iter().any(|known| known.kind == kind && known.status == status) {
            self.conditions.set_message(kind, condition.message);
        } else {
            self.conditions.set(condition);
        }
    }

    /// Sets a condition to false if it holds.
    fn lift(&mut self, kind: ConditionType, message: &str) {
        if self.conditions.holds(kind) {
            self.set(kind, false, message);
        }
    }
}
