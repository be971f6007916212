//! Served models of tables, compared with their libraries. See `table_properties.py`.

use std::process::Command;

use muster_tests::{Instance, Outcome, script_path};

use crate::kubernetes::clients;

#[test]
#[ignore = "long: installs five libraries and serves about seventy models"]
fn random_tables_get_the_librarys_answers_over_every_protocol() {
    let Some(programs) = clients("table-libraries") else { return };
    let instance = Instance::up();
    let seeds = std::env::var("TABLE_SEEDS").unwrap_or_else(|_| "1,2,3".into());
    let muster = instance.command(&[]);

    let mut script = Command::new(programs.join("python"));
    script.arg(script_path("table_properties.py")).arg(instance.data().join("models")).arg(seeds);
    script.arg(muster.get_program()).args(muster.get_args());
    script.envs(muster.get_envs().filter_map(|(name, value)| Some((name, value?))));
    script.env("MLFLOW_DISABLE_TELEMETRY", "true").env("OMP_NUM_THREADS", "1");
    Outcome::of(script.output().expect("Python starts")).ok();
}
