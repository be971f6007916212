//! `muster doctor`: checks this machine and says what to fix.

pub(crate) mod args;
mod gpu_test;

use std::process::ExitCode;

use muster_machine::doctor::{Finding, Status, diagnose};
use serde_json::json;

use self::args::Doctor;
use crate::args::{Format, Global};
use crate::connect::local_data_dir;
use crate::exit::Failure;
use crate::node_paths::environments_root;
use crate::output::{TextTable, line, print_rows, print_value};
use crate::runtime::client;

pub(super) fn run(global: &Global, args: &Doctor) -> Result<ExitCode, Failure> {
    let format = args.output.output;
    if args.gpu_test {
        return client(Box::pin(gpu_test::run(global, &args.test, format)));
    }

    let data = local_data_dir(global)?;
    let mut findings = diagnose(&environments_root(&data));
    findings.extend(muster_machine::doctor::check_data_directory(&data));
    match format {
        Format::Json | Format::Yaml => print_value(&json!(findings), format)?,
        Format::Name => findings.iter().for_each(|finding| line(finding.check)),
        Format::Table | Format::Wide => {
            let header = vec!["CHECK", "STATUS", "MESSAGE"];
            print_rows(&TextTable { header, rows: findings.iter().flat_map(to_rows).collect() });
        }
    }
    let has_problem = findings.iter().any(|finding| finding.status == Status::Problem);
    Ok(if has_problem { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// One row for the finding, followed by one for its fix.
fn to_rows(finding: &Finding) -> Vec<Vec<String>> {
    let Finding { check, status, message, fix } = finding;
    let fix = fix.map(|fix| vec![String::new(), String::new(), format!("Fix: {fix}")]);
    let row = vec![(*check).to_owned(), format!("{status:?}"), message.clone()];
    std::iter::once(row).chain(fix).collect()
}
