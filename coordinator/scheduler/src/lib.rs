//! L1: schedules whole gangs, or explains why they have to wait.

pub mod nodes;
pub mod quotas;
