//! Adds and changes people.

use std::collections::BTreeSet;

use muster_model::{PersonFault, PersonId, PersonName, Reason, TokenId, check_group_name};

use super::credentials::{self, IssueCredential};
use super::{Person, ProviderLink, removal};
use crate::command::Accepted;
use crate::draft::Draft;

/// Limits the size of the state. Removed people count, because their records stay.
const MAX_PEOPLE: usize = 200_000;
/// The limit for the groups of one person from each source.
const MAX_GROUPS: usize = 1_000;

/// A command about a person.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PersonCommand {
    /// Adds a person.
    Add(PersonChange),
    /// Changes a person.
    Update(PersonChange),
    /// Removes a person with their credentials and roles.
    Remove(PersonName),
    /// Issues a credential.
    Issue(IssueCredential),
    /// Ends a credential at its holder's request. The API tokens that were made with it stay, since
    /// they may replace it.
    Retire(TokenId),
}

/// What an admin sets for a person.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersonChange {
    pub name: PersonName,
    pub add_groups: Vec<String>,
    /// Also applies to the provider's groups, until the next sign-in.
    pub remove_groups: Vec<String>,
    /// Whether to replace the person's link with [`ProviderLink::Awaited`].
    pub awaits_provider: bool,
}

pub(crate) fn decide(draft: &mut Draft<'_>, command: &PersonCommand) -> Result<Accepted, Reason> {
    let people = draft.base.people();
    match command {
        PersonCommand::Add(change) => {
            let (id, person) = new_person(draft, &change.name)?;
            apply_change(draft, id, person, change)?;
        }
        PersonCommand::Update(change) => {
            let not_found = || PersonFault::NotFound { name: change.name.clone() };
            let (id, person) = people.named(change.name.as_str()).ok_or_else(not_found)?;
            apply_change(draft, id, person.clone(), change)?;
        }
        PersonCommand::Remove(name) => removal::remove(draft, name)?,
        PersonCommand::Issue(issue) => credentials::issue(draft, issue)?,
        PersonCommand::Retire(id) => credentials::retire(draft, &people, id)?,
    }
    Ok(Accepted::Done)
}

fn apply_change(
    draft: &mut Draft<'_>,
    id: PersonId,
    mut person: Person,
    change: &PersonChange,
) -> Result<(), PersonFault> {
    for group in &change.remove_groups {
        person.groups.remove(group);
        person.provider_groups.remove(group);
    }
    person.groups = storable_groups(&person.name, person.groups.iter().chain(&change.add_groups))?;
    if change.awaits_provider {
        person.link = ProviderLink::Awaited;
        person.provider_groups.clear();
    }
    draft.set_person(id, person);
    Ok(())
}

/// Returns the groups of which a person can be a member. That excludes those of the system.
pub(super) fn storable_groups<'g>(
    name: &PersonName,
    groups: impl Iterator<Item = &'g String>,
) -> Result<BTreeSet<String>, PersonFault> {
    let groups: BTreeSet<String> =
        groups.filter(|group| check_group_name(group).is_ok()).cloned().collect();
    if groups.len() > MAX_GROUPS {
        let count = groups.len();
        return Err(PersonFault::TooManyGroups { name: name.clone(), count, limit: MAX_GROUPS });
    }
    Ok(groups)
}

/// Returns the id and the record for a person whose name is free. The caller stores them.
pub(super) fn new_person(
    draft: &Draft<'_>,
    name: &PersonName,
) -> Result<(PersonId, Person), PersonFault> {
    let people = draft.base.people();
    if people.named(name.as_str()).is_some() {
        return Err(PersonFault::Exists { name: name.clone() });
    }
    if let Some(other) = people.resembling(name).into_iter().find(|other| other.removed.is_none()) {
        return Err(PersonFault::Resembles { name: name.clone(), existing: other.name.clone() });
    }
    if draft.base.tables().people.len() >= MAX_PEOPLE {
        return Err(PersonFault::TooManyPeople { limit: MAX_PEOPLE });
    }
    Ok(new_record(draft, name))
}

/// Like [`new_person`], without its checks.
pub(crate) fn new_record(draft: &Draft<'_>, name: &PersonName) -> (PersonId, Person) {
    // Ids follow the clock and the epoch, so a restored cluster skips those handed out since its
    // backup.
    let next = draft.last_person_id().map_or(0, |last| last.0 + 1);
    let id = PersonId(next.max(draft.now.0).max(draft.base.epoch()));
    let person = Person {
        name: name.clone(),
        owner: draft.base.people().owner_name(name.as_str()),
        created: draft.now,
        groups: BTreeSet::new(),
        provider_groups: BTreeSet::new(),
        signed_in: None,
        link: ProviderLink::Unlinked,
        removed: None,
    };
    (id, person)
}
