//! The caches on this machine, their sizes and their budgets.

use muster_disk::{BudgetUsage, CacheUsage, human_size};
use serde_json::{Value, json};

use crate::args::{Format, Global};
use crate::commands::Daemons;
use crate::connect::local_data_dir;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_rows, print_value};
use crate::runs::history::RunHistory;
use crate::slurm::login::Allocations;

pub(super) fn print(global: &Global, format: Format, daemons: Daemons) -> Result<(), Failure> {
    let mut budgets = (daemons.measure_caches)(&local_data_dir(global)?)?;
    for runs in [saved_runs(global)?, slurm_jobs(global)].into_iter().flatten() {
        budgets.push(BudgetUsage { limit: None, caches: vec![runs] });
    }

    match format {
        Format::Json | Format::Yaml => print_value(&budgets.iter().map(to_json).collect(), format)?,
        Format::Name => {
            budgets.iter().flat_map(|budget| &budget.caches).for_each(|cache| line(cache.name))
        }
        Format::Table | Format::Wide => {
            let header = vec!["CACHE", "SIZE", "BUDGET", "PATH"];
            print_rows(&TextTable { header, rows: budgets.iter().flat_map(to_rows).collect() });
        }
    }
    Ok(())
}

/// Measures the logs and outputs that `muster run` has saved on this machine, if there are any.
pub(super) fn saved_runs(global: &Global) -> Result<Option<CacheUsage>, Failure> {
    let path = RunHistory::root(global)?;
    let size = muster_disk::usage(&path);
    Ok((size > 0).then_some(CacheUsage { name: "saved-runs", path, size }))
}

/// Measures the data directories of the user's Slurm jobs, if there are any.
fn slurm_jobs(global: &Global) -> Option<CacheUsage> {
    let path = Allocations::find(global)?.root().to_owned();
    Some(CacheUsage { name: "slurm-jobs", size: muster_disk::usage(&path), path })
}

/// One row for each cache, followed by a total if several caches share the budget.
fn to_rows(budget: &BudgetUsage) -> Vec<Vec<String>> {
    let limit = budget.limit.map_or_else(|| "none".to_owned(), human_size);
    let is_shared = budget.caches.len() > 1;
    let rows = budget.caches.iter().map(|cache| {
        let limit = if is_shared { "shared".to_owned() } else { limit.clone() };
        vec![cache.name.to_owned(), human_size(cache.size), limit, cache.path.display().to_string()]
    });
    let total = vec!["(total)".to_owned(), human_size(budget.size()), limit.clone(), String::new()];
    rows.chain(is_shared.then_some(total)).collect()
}

fn to_json(budget: &BudgetUsage) -> Value {
    let caches = budget.caches.iter().map(|cache| {
        json!({
            "name": cache.name,
            "size": cache.size,
            "path": cache.path.to_string_lossy(),
        })
    });
    json!({"budget": budget.limit, "size": budget.size(), "caches": caches.collect::<Value>()})
}
