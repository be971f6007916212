//! The simulator. It runs whole clusters of the real coordinator and agent cores on one thread in
//! simulated time, while networks, disks, clocks, processes and machines fail as a seed determines.
//! `docs/development/testing.md` explains how to use it.

mod agent;
mod client;
mod controlling;
mod coordinator;
mod disk;
mod faults;
mod gpu_faults;
mod history;
mod invariants;
mod jobs;
mod machine;
mod members;
mod network;
mod operators;
mod outages;
mod plan;
mod processes;
mod queues;
mod replica_sets;
mod rng;
mod run;
mod scenarios;
mod seeds;
mod services;
mod silent_machines;
mod time;
mod trace;
mod training;
mod violation;
mod watchers;
mod wire;
mod world;
