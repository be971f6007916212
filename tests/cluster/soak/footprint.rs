//! The memory and disk space that a cluster uses over time.

use std::fmt;
use std::fs;
use std::path::Path;
use std::process::Command;

use muster_tests::{Machines, Outcome, resident_bytes};

use super::SURVIVORS;

/// How much higher than in the middle third of the run a figure may peak in the last third. One that
/// grows steadily from zero is 1.5 times as high.
const MAX_GROWTH: f64 = 1.15;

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
            add(format!("memory{machine}"), resident_bytes(pid) as f64 / f64::from(1 << 20), 4.0);
            let files = fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").count();
            add(format!("files{machine}"), files as f64, 32.0);
        }
        for machine in machines.coordinators() {
            let log = used_mib(&machines.data(machine).join("coordinator/log/wal"));
            // The log grows and shrinks by segments of 16 MiB.
            add(format!("log{machine}"), log, 17.0);
            // The usage ledger grows until it has 50,000 attempts, in the records and in two snapshots.
            add(format!("disk{machine}"), used_mib(&machines.data(machine)) - log, 4.0);
        }
        for machine in machines.agents() {
            add(format!("disk{machine}"), used_mib(&machines.data(machine)), 4.0);
        }
        add("artifacts".to_owned(), used_mib(artifacts), 1.0);
        Self(figures)
    }
}

impl fmt::Display for Footprint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|figure| write!(formatter, " {}={:.0}", figure.name, figure.value))
    }
}

fn used_mib(directory: &Path) -> f64 {
    // `du` also prints a sum if files disappear meanwhile.
    let output = Command::new("du").arg("-sk").arg(directory).output().expect("du is installed");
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
            growing.push(format!("{name} has grown from {before:.0} to {after:.0}"));
        }
    }
    assert!(growing.is_empty(), "{growing:#?}");
}
