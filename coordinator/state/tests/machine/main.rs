//! The state machine under test: scenarios that read like stories, and random histories with shrinking.

mod at_a_time;
mod checkpoints;
mod contents;
mod cut_off;
mod elastic;
mod nodes;
mod owners;
mod peers;
mod quorums;
mod random;
mod scenarios;
mod stored_schema;
mod updates;
mod upgrades;
mod world;
