//! The people and tokens of a draft.

use muster_model::{PersonId, TokenId};

use super::Draft;
use crate::people::{Person, credentials};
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

    /// Migrates the users of versions 0.1 to 0.3, who are only tokens.
    pub(super) fn adopt_tokens(&mut self) {
        let tokens = self.tokens.base;
        for (id, _) in tokens.iter().filter(|(_, token)| token.holder.is_none()) {
            credentials::adopt(self, id);
        }
    }
}
