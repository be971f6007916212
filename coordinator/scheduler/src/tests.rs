//! Tests of whole rounds, on a model of a cluster that checks every action.

mod properties;
mod scenarios;
mod world;
