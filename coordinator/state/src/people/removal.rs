//! Removes a person from everything that gives their name a right.

use muster_model::annotations::ALLOWED_USERS;
use muster_model::{OPERATOR_USER, ObjectKey, ObjectMeta, PersonFault, PersonName, Reason};
use serde_json::{Value, json};

use super::commands::new_record;
use crate::accounts;
use crate::draft::Draft;
use crate::record::Object;
use crate::state::State;

/// How an object refers to a person.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mention {
    /// A role binding has them as a subject.
    Binding,
    /// They own a team.
    TeamOwner,
    /// They are mapped to a Unix account.
    UnixAccount,
    /// A priority class is reserved for them.
    PriorityClass,
    /// They own a recurring run that is active.
    RecurringRun,
}

/// The resources whose objects can refer to a person.
const RESOURCES: [(&str, Mention); 7] = [
    ("clusterrolebindings.rbac.authorization.k8s.io", Mention::Binding),
    ("rolebindings.rbac.authorization.k8s.io", Mention::Binding),
    ("profiles.kubeflow.org", Mention::TeamOwner),
    (accounts::MAPPINGS, Mention::UnixAccount),
    ("priorityclasses.scheduling.k8s.io", Mention::PriorityClass),
    ("workloadpriorityclasses.kueue.x-k8s.io", Mention::PriorityClass),
    ("recurringruns.muster.dev", Mention::RecurringRun),
];

/// The change that a removal makes to one object.
struct Edit {
    key: ObjectKey,
    mention: Mention,
    /// `None` deletes the object.
    object: Option<Object>,
}

impl State {
    /// Whether there is a user of this name to remove. A name that is no person may still have
    /// roles and usage.
    pub fn knows_user(&self, name: &PersonName) -> bool {
        self.people().named(name.as_str()).is_some()
            || !edits(self, name).is_ok_and(|edits| edits.is_empty())
            || has_history(self, name)
    }

    /// Returns the objects that removing the user of this name changes.
    ///
    /// # Errors
    /// One that may refer to them does not parse. The next user of the name would get its rights.
    pub fn mentions(&self, name: &PersonName) -> Result<Vec<(ObjectKey, Mention)>, Reason> {
        Ok(edits(self, name)?.into_iter().map(|edit| (edit.key, edit.mention)).collect())
    }
}

pub(super) fn remove(draft: &mut Draft<'_>, name: &PersonName) -> Result<(), Reason> {
    let people = draft.base.people();
    let edits = edits(draft.base, name)?;
    let (id, mut person) = match people.named(name.as_str()) {
        Some((id, person)) => (id, person.clone()),
        None if draft.base.knows_user(name) => new_record(draft, name),
        None => return Err(PersonFault::NotFound { name: name.clone() }.into()),
    };

    for (token, _) in people.credentials(id) {
        draft.set_token(token.clone(), None);
    }
    for edit in edits {
        draft.set_object(edit.key, edit.object);
    }
    person.groups.clear();
    person.provider_groups.clear();
    person.removed = Some(draft.now);
    draft.set_person(id, person);
    Ok(())
}

/// Whether the next person of this name would find jobs, objects or usage under it.
fn has_history(state: &State, name: &PersonName) -> bool {
    let owner = state.people().owner_name(name.as_str());
    let tables = state.tables();
    let mut summaries = tables.daily_usage.iter().chain(tables.monthly_usage.iter());
    tables.jobs.iter().any(|(_, job)| job.user() == owner)
        || tables.objects.iter().any(|(_, object)| object.is_charged_to(&owner))
        || tables.usage_records.iter().any(|(_, record)| record.user == owner)
        || summaries.any(|(key, _)| key.user == owner.0)
}

fn edits(state: &State, name: &PersonName) -> Result<Vec<Edit>, Reason> {
    let name = name.as_str();
    let owner = state.people().owner_name(name);
    let mut edits = Vec::new();
    for (resource, mention) in RESOURCES {
        for (key, object) in state.objects_of(resource) {
            let edited = match mention {
                Mention::UnixAccount if key.name == name => {
                    edits.push(Edit { key: key.clone(), mention, object: None });
                    continue;
                }
                Mention::RecurringRun if object.is_charged_to(&owner) => {
                    edit(key, object, suspend)?
                }
                // A search of the text spares parsing. No character of a name is escaped in JSON.
                _ if !object.json.contains(name) => None,
                Mention::Binding => edit(key, object, |binding| remove_subject(binding, name))?,
                Mention::TeamOwner => edit(key, object, |profile| replace_owner(profile, name))?,
                Mention::PriorityClass => edit(key, object, |class| disallow(class, name))?,
                Mention::UnixAccount | Mention::RecurringRun => None,
            };
            if edited.is_some() {
                edits.push(Edit { key: key.clone(), mention, object: edited });
            }
        }
    }
    Ok(edits)
}

/// Returns the object after `change`, or `None` if that leaves it as it is.
fn edit(
    key: &ObjectKey,
    object: &Object,
    change: impl FnOnce(&mut Value),
) -> Result<Option<Object>, Reason> {
    let old: Value = object.manifest(key)?;
    let mut new = old.clone();
    change(&mut new);
    Ok((new != old).then(|| Object {
        json: new.to_string(),
        generation: object.generation + 1,
        ..object.clone()
    }))
}

fn is_user(subject: &Value, name: &str) -> bool {
    subject["name"] == name && subject["kind"].as_str().is_none_or(|kind| kind == "User")
}

fn remove_subject(binding: &mut Value, name: &str) {
    if let Some(Value::Array(subjects)) = binding.get_mut("subjects") {
        subjects.retain(|subject| !is_user(subject, name));
    }
}

/// A profile needs an owner, and its controller would bind the removed name again.
fn replace_owner(profile: &mut Value, name: &str) {
    if is_user(&profile["spec"]["owner"], name) {
        profile["spec"]["owner"] = json!({"kind": "User", "name": OPERATOR_USER});
    }
}

fn disallow(class: &mut Value, name: &str) {
    let Some(list) = class.annotation(ALLOWED_USERS) else { return };
    let mut users: Vec<&str> = list.split(',').map(str::trim).collect();
    if !users.contains(&name) {
        return;
    }
    users.retain(|user| !user.is_empty() && *user != name);
    // An empty list would open the class to everybody.
    if users.is_empty() {
        users.push(OPERATOR_USER);
    }
    class.set_annotation(ALLOWED_USERS, users.join(","));
}

fn suspend(recurring_run: &mut Value) {
    if let Some(Value::Object(spec)) = recurring_run.get_mut("spec") {
        spec.insert("disabled".into(), true.into());
    }
}
