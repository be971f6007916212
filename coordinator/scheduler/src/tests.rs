//! Tests of whole rounds, on a model of a cluster that checks every action.

mod liveness;
mod long_lines;
mod maintenance;
mod properties;
mod reference;
mod scenarios;
mod victims;
mod world;
