//! Looks up people and tokens.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use muster_model::{
    ObjectKey, PersonId, PersonName, ProviderIdentity, Timestamp, TokenId, UserName,
};

use super::Person;
use crate::digest::Digest;
use crate::index::remove_from;
use crate::record::Token;
use crate::state::State;
use crate::table::Table;

/// The secondary indexes of people and tokens.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PeopleIndexes {
    by_name: OrdMap<Arc<str>, OrdSet<PersonId>>,
    /// By [`PersonName::resemblance_keys`].
    by_resemblance: OrdMap<Arc<str>, OrdSet<PersonId>>,
    by_identity: OrdMap<Arc<ProviderIdentity>, OrdSet<PersonId>>,
    credentials: OrdSet<(PersonId, Arc<TokenId>)>,
    expiries: OrdSet<(Timestamp, Arc<TokenId>)>,
}

impl PeopleIndexes {
    pub(crate) fn person(&mut self, id: PersonId, old: Option<&Person>, new: Option<&Person>) {
        if let Some(old) = old {
            remove_from(&mut self.by_name, &old.name.as_str().into(), &id);
            for key in old.name.resemblance_keys() {
                remove_from(&mut self.by_resemblance, &key.into(), &id);
            }
            if let Some(identity) = old.identity() {
                remove_from(&mut self.by_identity, &Arc::new(identity.clone()), &id);
            }
        }
        if let Some(new) = new {
            self.by_name.entry(new.name.as_str().into()).or_default().insert(id);
            for key in new.name.resemblance_keys() {
                self.by_resemblance.entry(key.into()).or_default().insert(id);
            }
            if let Some(identity) = new.identity() {
                self.by_identity.entry(Arc::new(identity.clone())).or_default().insert(id);
            }
        }
    }

    pub(crate) fn token(&mut self, id: &TokenId, old: Option<&Token>, new: Option<&Token>) {
        let id = Arc::new(id.clone());
        if let Some(holder) = old.and_then(|old| old.holder.as_ref()) {
            self.credentials.remove(&(holder.person, Arc::clone(&id)));
        }
        if let Some(expires) = old.and_then(|old| old.expires) {
            self.expiries.remove(&(expires, Arc::clone(&id)));
        }
        if let Some(holder) = new.and_then(|new| new.holder.as_ref()) {
            self.credentials.insert((holder.person, Arc::clone(&id)));
        }
        if let Some(expires) = new.and_then(|new| new.expires) {
            self.expiries.insert((expires, id));
        }
    }
}

/// The people and tokens of one state. It shares its data with that state, so it takes constant
/// time to create, and does not keep the other tables alive.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct People {
    people: Table<PersonId, Person>,
    tokens: Table<TokenId, Token>,
    indexes: PeopleIndexes,
}

impl State {
    /// Returns the people and tokens.
    pub fn people(&self) -> People {
        People {
            people: self.tables().people.clone(),
            tokens: self.tables().tokens.clone(),
            indexes: self.indexes().people.clone(),
        }
    }

    /// Returns a digest that changes whenever a role, a role binding or a service account does.
    pub fn access_digest(&self) -> Digest {
        self.indexes().access_digest
    }
}

/// Whether an object is a role, a role binding or a service account.
pub fn is_access_object(key: &ObjectKey) -> bool {
    key.resource == "serviceaccounts" || key.resource.ends_with("rbac.authorization.k8s.io")
}

impl People {
    /// Returns a person, who may have been removed.
    pub fn get(&self, id: PersonId) -> Option<&Person> {
        self.people.get(&id)
    }

    /// Returns everybody, including removed people, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = (PersonId, &Person)> {
        self.people.iter().map(|(id, person)| (*id, person))
    }

    /// Returns the person who has this name now.
    pub fn named(&self, name: &str) -> Option<(PersonId, &Person)> {
        self.holders_of(name).find(|(_, person)| person.removed.is_none())
    }

    /// Returns everybody who has ever had this name, the earliest first.
    pub fn holders_of(&self, name: &str) -> impl Iterator<Item = (PersonId, &Person)> + use<'_> {
        self.records(self.indexes.by_name.get(name))
    }

    /// Returns the person who is the owner of a job or an object. They may have been removed.
    /// Service accounts and the operator are not people.
    pub fn owner(&self, owner: &UserName) -> Option<(PersonId, &Person)> {
        self.holders_of(owner.login_name()).find(|(_, person)| person.owner == *owner)
    }

    /// Whether the owner of a job or an object has been removed.
    pub fn is_removed(&self, owner: &UserName) -> bool {
        self.owner(owner).is_some_and(|(_, person)| person.removed.is_some())
    }

    /// Returns the name under which the user who has this name now, or will have it next, owns
    /// jobs.
    pub fn owner_name(&self, name: &str) -> UserName {
        match self.named(name) {
            Some((_, person)) => person.owner.clone(),
            None => UserName::of_namesake(name, self.holders_of(name).count()),
        }
    }

    /// Returns everybody, including removed people, whose name is or resembles this one.
    pub(super) fn resembling(&self, name: &PersonName) -> Vec<&Person> {
        let mut found = Vec::new();
        for key in name.resemblance_keys() {
            let candidates = self.records(self.indexes.by_resemblance.get(key.as_str()));
            found.extend(candidates.map(|(_, person)| person));
        }
        found.retain(|person| person.name.resembles(name));
        found
    }

    /// Returns everybody, including removed people, who is linked to an account at a provider.
    pub(super) fn linked_to(
        &self,
        identity: &ProviderIdentity,
    ) -> impl Iterator<Item = (PersonId, &Person)> + use<'_> {
        self.records(self.indexes.by_identity.get(identity))
    }

    fn records<'p>(
        &'p self,
        ids: Option<&'p OrdSet<PersonId>>,
    ) -> impl Iterator<Item = (PersonId, &'p Person)> {
        ids.into_iter().flatten().filter_map(|id| Some((*id, self.people.get(id)?)))
    }

    /// Returns a token of any kind, which may have expired.
    pub fn token(&self, id: &TokenId) -> Option<&Token> {
        self.tokens.get(id)
    }

    /// Returns the credentials of a person, including expired ones that are still stored.
    pub fn credentials(&self, person: PersonId) -> impl Iterator<Item = (&TokenId, &Token)> {
        let first = (person, Arc::new(TokenId(String::new())));
        let entries = self.indexes.credentials.range::<_, (PersonId, Arc<TokenId>)>(first..);
        let entries = entries.take_while(move |(holder, _)| *holder == person);
        entries.filter_map(|(_, id)| Some((&**id, self.tokens.get(id)?)))
    }

    /// Returns the person who holds a credential. The id `user-NAME` stays theirs when its token is
    /// gone.
    pub fn holder_of(&self, id: &TokenId) -> Option<PersonId> {
        match self.token(id) {
            Some(token) => token.holder.as_ref().map(|holder| holder.person),
            None => self.named(id.user_token_name()?).map(|(person, _)| person),
        }
    }

    /// Returns the credentials that have this one as their parent.
    pub(super) fn children<'p>(
        &'p self,
        id: &'p TokenId,
    ) -> impl Iterator<Item = (&'p TokenId, &'p Token)> {
        let siblings = self.holder_of(id).into_iter().flat_map(|person| self.credentials(person));
        siblings.filter(move |(_, token)| {
            token.holder.as_ref().is_some_and(|holder| holder.parent.as_ref() == Some(id))
        })
    }

    /// Returns the tokens that have expired, the earliest first.
    pub(crate) fn expired_tokens(&self, now: Timestamp) -> impl Iterator<Item = &TokenId> {
        let expired = self.indexes.expiries.iter().take_while(move |(at, _)| *at <= now);
        expired.map(|(_, id)| &**id)
    }

    /// Returns the number of tokens that belong to no person.
    pub(crate) fn impersonal_tokens(&self) -> usize {
        self.tokens.len() - self.indexes.credentials.len()
    }
}
