//! Creates, removes and redeems tokens.

use muster_model::{Reason, TokenFault};

use crate::command::{Accepted, CreateToken, RemoveToken, UseToken};
use crate::draft::Draft;
use crate::people::credentials;
use crate::record::{Token, TokenPurpose};

/// Limits the size of the state if a client creates tokens by accident. People have limits of
/// their own.
const MAX_TOKENS: usize = 10_000;

/// Creates a token and deletes those that have expired.
pub(super) fn create(draft: &mut Draft<'_>, create: &CreateToken) -> Result<Accepted, Reason> {
    let people = draft.base.people();
    let now = draft.now;
    let expired: Vec<_> = people.expired_tokens(now).take(MAX_TOKENS).collect();

    if let Some(token) = draft.token(&create.id).filter(|token| !token.has_expired(now)) {
        // An identical token means that the client is retrying after a lost reply.
        return if token.hash == create.hash {
            Ok(Accepted::Done)
        } else {
            Err(Reason::TokenExists { token: create.id.clone() })
        };
    }

    let mut valid = people.impersonal_tokens();
    for id in expired {
        if people.token(id).is_some_and(|token| token.holder.is_none()) {
            valid -= 1;
        }
        draft.set_token(id.clone(), None);
    }
    if valid >= MAX_TOKENS {
        return Err(Reason::TooManyTokens { limit: MAX_TOKENS });
    }

    let token = Token {
        hash: create.hash,
        purpose: create.purpose.clone(),
        created: now,
        expires: create.ttl.map(|ttl| now.plus(ttl)),
        holder: None,
    };
    draft.set_token(create.id.clone(), Some(token));
    Ok(Accepted::Done)
}

pub(super) fn remove(draft: &mut Draft<'_>, remove: &RemoveToken) -> Result<Accepted, Reason> {
    let people = draft.base.people();
    credentials::end(draft, &people, &remove.id)?;
    Ok(Accepted::Done)
}

/// Redeems a join token. A retry from the same machine does not count again, because a reply can be
/// lost.
pub(super) fn use_once(draft: &mut Draft<'_>, used: &UseToken) -> Result<Accepted, Reason> {
    let refused = |fault| Err(Reason::TokenRefused { fault });
    let Some(mut token) = draft.token(&used.id).cloned() else {
        return refused(TokenFault::Unknown);
    };
    if token.hash != used.hash {
        return refused(TokenFault::Unknown);
    }
    if token.has_expired(draft.now) {
        return refused(TokenFault::Expired);
    }
    let TokenPurpose::Join { role, uses, used_by } = &mut token.purpose else {
        return refused(TokenFault::OtherRole);
    };
    if *role != used.role {
        return refused(TokenFault::OtherRole);
    }
    if used_by.contains(&used.key) {
        return Ok(Accepted::Done);
    }
    if used_by.len() >= *uses as usize {
        return refused(TokenFault::Used);
    }
    used_by.push(used.key);
    draft.set_token(used.id.clone(), Some(token));
    Ok(Accepted::Done)
}

#[cfg(test)]
mod tests {
    use muster_model::{Grant, JoinRole, Millis, Timestamp, TokenId};

    use super::*;
    use crate::command::{Body, Command, Reply};
    use crate::{Index, Policy, State, decide};

    struct Fixture {
        state: State,
        at: u64,
    }

    impl Fixture {
        fn new() -> Self {
            Self { state: State::default(), at: 1_000 }
        }

        fn submit(&mut self, body: Body) -> Result<(), Reason> {
            let at = Timestamp(self.at);
            let command = Command { request: None, at, body };
            let decision = decide(&self.state, &Policy::default(), &command);
            let index = Index(self.state.applied().0 + 1);
            self.state.apply(index, &decision.changes);
            match decision.reply {
                Reply::Accepted(_) => Ok(()),
                Reply::Rejected(reason) => Err(reason),
            }
        }

        fn create(&mut self, uses: u32) -> Result<(), Reason> {
            let role = JoinRole::Agent;
            let purpose = TokenPurpose::Join { role, uses, used_by: Vec::new() };
            let ttl = Some(Millis(500));
            self.submit(Body::CreateToken(CreateToken { id: id(), hash: [7; 32], purpose, ttl }))
        }

        fn join(&mut self, hash: u8, key: u8, role: JoinRole) -> Result<(), TokenFault> {
            let used = UseToken { id: id(), hash: [hash; 32], role, key: [key; 32] };
            self.submit(Body::UseToken(used)).map_err(|reason| match reason {
                Reason::TokenRefused { fault } => fault,
                other => panic!("{other}"),
            })
        }
    }

    fn id() -> TokenId {
        TokenId("join-x".into())
    }

    #[test]
    fn a_token_is_used_as_often_as_it_may_be_and_a_machine_may_ask_again() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.join(7, 1, JoinRole::Agent), Err(TokenFault::Unknown));
        fixture.create(2).unwrap();
        assert_eq!(fixture.join(8, 1, JoinRole::Agent), Err(TokenFault::Unknown), "forged");
        assert_eq!(fixture.join(7, 1, JoinRole::Member), Err(TokenFault::OtherRole));
        assert_eq!(fixture.join(7, 1, JoinRole::Agent), Ok(()));
        assert_eq!(fixture.join(7, 1, JoinRole::Agent), Ok(()), "its answer was lost");
        assert_eq!(fixture.join(7, 2, JoinRole::Agent), Ok(()));
        assert_eq!(fixture.join(7, 3, JoinRole::Agent), Err(TokenFault::Used));
    }

    #[test]
    fn an_expired_token_lets_nobody_in_and_goes_with_the_next_one() {
        let mut fixture = Fixture::new();
        fixture.create(1).unwrap();
        fixture.at += 500;
        assert_eq!(fixture.join(7, 1, JoinRole::Agent), Err(TokenFault::Expired));
        let purpose = TokenPurpose::User { grants: vec![Grant::everything()] };
        let other = TokenId("user-ada".into());
        let create = CreateToken { id: other.clone(), hash: [1; 32], purpose, ttl: None };
        fixture.submit(Body::CreateToken(create)).unwrap();
        let left: Vec<_> = fixture.state.tables().tokens.iter().map(|(id, _)| id.clone()).collect();
        assert_eq!(left, std::slice::from_ref(&other));
        fixture.submit(Body::RemoveToken(RemoveToken { id: other.clone() })).unwrap();
        let gone = fixture.submit(Body::RemoveToken(RemoveToken { id: other }));
        assert!(matches!(gone, Err(Reason::TokenNotFound { .. })));
    }

    #[test]
    fn who_makes_the_same_token_again_has_not_got_the_answer() {
        let mut fixture = Fixture::new();
        fixture.create(1).unwrap();
        fixture.create(1).unwrap();
        assert_eq!(fixture.state.tables().tokens.len(), 1);
        let purpose = TokenPurpose::User { grants: vec![Grant::everything()] };
        let other = CreateToken { id: id(), hash: [8; 32], purpose, ttl: None };
        let refused = fixture.submit(Body::CreateToken(other));
        assert!(matches!(refused, Err(Reason::TokenExists { .. })));
    }

    #[test]
    fn a_users_token_lets_no_machine_join() {
        let mut fixture = Fixture::new();
        let purpose = TokenPurpose::User { grants: vec![Grant::everything()] };
        let create = CreateToken { id: id(), hash: [7; 32], purpose, ttl: None };
        fixture.submit(Body::CreateToken(create)).unwrap();
        assert_eq!(fixture.join(7, 1, JoinRole::Agent), Err(TokenFault::OtherRole));
    }
}
