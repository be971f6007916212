//! L1: hyperparameter search: which trials to run next, and which to stop early.
//!
//! The algorithms, their settings and their validation follow Katib. A [`Search`] is built from a
//! [`Description`] and suggests trials from a seed and the existing trials. It keeps no state
//! between calls, and the same arguments give the same result on every machine.

mod architecture;
mod bayesian;
mod bfgs;
mod cmaes;
mod controller;
mod description;
mod enas;
mod evolution;
mod gaussian_process;
mod grid;
mod halving;
mod history;
mod importance;
mod matrix;
mod normal;
pub mod pareto;
mod parzen;
mod population;
mod problem;
mod risk;
mod rng;
mod sampling;
mod search;
mod settings;
mod sobol;
mod space;
pub mod stopping;
mod tpe;
mod weights;

pub use description::{
    Architecture, Description, Distribution, Goal, Kind, Operation, Parameter, Setting,
};
pub use history::{Outcome, Suggestion, Suggestions, Trial};
pub use importance::importance;
pub use population::PARENT_LABEL;
pub use problem::{Place, Problem};
pub use search::Search;
