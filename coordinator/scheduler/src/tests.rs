//! Tests of whole rounds.
