//! Tests that run the controllers against a state, with decide() and apply() as in a member.

mod experiments;
mod general;
mod member;
mod node;
mod notebooks;
mod recurring;
mod retention;
mod runs;
mod serving;
mod unreadable;
