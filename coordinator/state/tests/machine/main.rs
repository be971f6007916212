//! Tests of the state machine: scenarios, and random histories with shrinking.

mod accounts;
mod archive;
mod arrays;
mod checkpoints;
mod contents;
mod cut_off;
mod dependencies;
mod elastic;
mod first_fit;
mod nodes;
mod owners;
mod parallelism;
mod peers;
mod preemption;
mod quorums;
mod random;
mod restore;
mod run_time;
mod scenarios;
mod shared_gpus;
mod stored_schema;
mod updates;
mod upgrades;
mod usage;
mod world;
