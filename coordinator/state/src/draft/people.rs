//! The people and tokens of a draft.

use muster_model::{PersonId, TokenId};

use super::Draft;
use crate::people::Person;
use crate::record::Token;

impl Draft<'_> {
    pub(crate) fn token(&self, id: &TokenId) -> Option<&Token> {
        self.tokens.get(id.clone())
    }

    pub(crate) fn set_token(&mut self, id: TokenId, token: Option<Token>) {
        self.tokens.set(id, token);
    }

    pub(crate) fn set_person(&mut self, id: PersonId, person: Person) {
        self.people.set(id, Some(person));
    }

    /// Returns the highest id that a person has ever had. Their records are never deleted.
    pub(crate) fn last_person_id(&self) -> Option<PersonId> {
        let stored = self.people.base.iter().next_back().map(|(id, _)| *id);
        stored.max(self.people.changed.keys().next_back().copied())
    }
}
