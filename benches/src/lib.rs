//! L4: shared code of the benchmarks: samples, the machine's description, a running Muster.
//!
//! Each benchmark runs Muster and a comparable system alternately on the same machine and reports
//! medians and their ratio. `cargo bench -p muster-benches --bench NAME` measures;
//! `cargo test -p muster-benches --benches` runs each once, without a peer, so that they keep
//! working.

mod cluster;
mod etcd;
mod experiment;
mod https;
mod machine;
mod peer;
mod samples;

pub use cluster::{Cluster, timed};
pub use etcd::{Etcd, Keys};
pub use experiment::Experiment;
pub use https::{Api, Connection};
pub use machine::{cpu_time, cpu_times, describe_machine, version};
pub use muster_tests::resident_bytes;
pub use peer::Peer;
pub use samples::{Samples, compare, is_measurement, is_selected, record, rounds};
