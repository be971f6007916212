//! The invariants, one per file. A check can see all members, all machines and every reply that a
//! client has received.

pub(crate) mod checkpoints;
pub(crate) mod exactly_once;
pub(crate) mod hardware_faults;
pub(crate) mod held_room;
pub(crate) mod one_history;
pub(crate) mod one_leader;
pub(crate) mod one_live_attempt;
pub(crate) mod quotas;
pub(crate) mod reads;
pub(crate) mod reports_are_true;
pub(crate) mod room;
pub(crate) mod services;
pub(crate) mod state;
pub(crate) mod whole_gangs_start;
