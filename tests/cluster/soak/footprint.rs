//! The memory and disk space that a cluster uses over time.

use std::fmt;
use std::fs;
use std::path::Path;
use std::process::Command;

use muster_tests::{Machines, Outcome, resident_bytes, until};

use super::SURVIVORS;

/// How much higher than in the middle third of the run a figure may peak in the last third. One
/// that grows steadily from zero is 1.5 times as high.
const MAX_GROWTH: f64 = 1.15;
/// A member keeps two snapshots, and may be writing a third.
const MAX_SNAPSHOTS: usize = 3;
const MIB: f64 = (1 << 20) as f64;

struct Figure {
    name: String,
    value: f64,
    /// The increase that is always accepted.
    tolerance: f64,
}

/// The figures of one moment: sizes in MiB, and numbers of open files.
pub(super) struct Footprint(Vec<Figure>);

impl Footprint {
    pub(super) fn measure(machines: &Machines, artifacts: &Path) -> Self {
        let mut figures = Vec::new();
        let mut add = |name, value, tolerance| figures.push(Figure { name, value, tolerance });
        for machine in SURVIVORS {
            let pid = machines.pid(machine);
            add(format!("memory{machine}"), resident_bytes(pid) as f64 / MIB, 4.0);
            let files = fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").count();
            add(format!("files{machine}"), files as f64, 32.0);
        }

        // The usage ledger adds 0.2 MiB in ten minutes, until it has 50,000 attempts.
        add("state".to_owned(), state_mib(machines), 0.5);
        for machine in machines.coordinators() {
            let data = machines.data(machine);
            let snapshots = data.join("coordinator/log/snapshots");
            let count = fs::read_dir(&snapshots).expect("a member has snapshots").count();
            assert!(count <= MAX_SNAPSHOTS, "member {machine} has {count} snapshots");
            // Each snapshot is a copy of the state, and the second may be written late in the run.
            let others = ["wal", "snapshots", "records"];
            add(format!("disk{machine}"), used_mib(&data, &others), 1.0);
            // The log grows and shrinks by segments of 16 MiB.
            add(format!("log{machine}"), used_mib(&data.join("coordinator/log/wal"), &[]), 17.0);
            // sled's file is about five times as large as the state.
            add(format!("records{machine}"), used_mib(&data.join("coordinator/records"), &[]), 4.0);
        }

        for machine in machines.agents() {
            add(format!("disk{machine}"), used_mib(&machines.data(machine), &[]), 4.0);
        }
        add("artifacts".to_owned(), used_mib(artifacts, &[]), 1.0);
        Self(figures)
    }
}

impl fmt::Display for Footprint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|figure| write!(formatter, " {}={:.1}", figure.name, figure.value))
    }
}

/// Returns the size of the replicated state, as that of a backup.
fn state_mib(machines: &Machines) -> f64 {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let backup = directory.path().join("backup");
    until("a backup is written", || {
        (machines.muster(&["backup", &backup.to_string_lossy()]).code == 0).then_some(())
    });
    fs::metadata(backup).expect("the backup exists").len() as f64 / MIB
}

/// Returns the disk space of a directory, without the entries that have one of the `excluded`
/// names.
fn used_mib(directory: &Path, excluded: &[&str]) -> f64 {
    let mut du = Command::new("du");
    du.arg("-sk").args(excluded.iter().map(|name| format!("--exclude={name}")));
    // `du` also prints a sum if files disappear meanwhile.
    let output = du.arg(directory).output().expect("du is installed");
    let kib = Outcome::of(output).stdout.split('\t').next().and_then(|sum| sum.parse::<f64>().ok());
    kib.expect("du prints a sum") / 1024.0
}

pub(super) fn assert_levels_off(history: &[Footprint]) {
    let (middle, last) = history[history.len() / 3..].split_at(history.len() / 3);
    let mut growing = Vec::new();
    for (index, Figure { name, tolerance, .. }) in history[0].0.iter().enumerate() {
        let [before, after] = [middle, last]
            .map(|part| part.iter().map(|footprint| footprint.0[index].value).fold(0.0, f64::max));
        if after > (before * MAX_GROWTH).max(before + tolerance) {
            growing.push(format!("{name} has grown from {before:.1} to {after:.1}"));
        }
    }
    assert!(growing.is_empty(), "{growing:#?}");
}
