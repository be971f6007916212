//! Tests of the search algorithms, through the crate's public interface.

mod enas;
mod halving;
mod stopping;
mod suggestions;
mod validation;
