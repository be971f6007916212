//! The paths of `--share`, at which a repetition has the originals.

use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_host::originals::Originals;
use muster_host::paths::without_parent_steps;
use muster_model::run_record::RunRecord;

use crate::args::Global;
use crate::cluster::folder;
use crate::exit::Failure;

#[derive(Default)]
pub(super) struct Shares {
    /// The links that the code gets: each a path in it, and an absolute target.
    pub(super) links: Vec<(PathBuf, PathBuf)>,
    /// All shared paths, without links.
    pub(super) targets: Vec<PathBuf>,
}

impl Shares {
    /// Resolves paths of the current directory. One outside the project must have to do with what
    /// the run has `written` there.
    pub(super) async fn resolve(
        client: &Client,
        global: &Global,
        record: &RunRecord,
        written: &Originals,
        paths: &[PathBuf],
    ) -> Result<Self, Failure> {
        let mut shares = Self::default();
        if paths.is_empty() {
            return Ok(shares);
        }
        let current = std::env::current_dir()?;
        if !folder::is_shared(client, &global.namespace, &current).await? {
            return Err(Failure::usage(format!(
                "--share: not all nodes see {}; put the data on a volume (--volume)",
                current.display()
            )));
        }

        for path in paths {
            let missing = || {
                let directory = current.display();
                Failure::usage(format!("--share {}: {directory} has no such path", path.display()))
            };
            let target = without_parent_steps(&current.join(path));
            let real = target.canonicalize().map_err(|_| missing())?;
            match place_in_code(record, &current, &target) {
                Some(place) => shares.links.push((place, target)),
                None if written.is_redirected(&real)
                    || written.protected().any(|it| it.starts_with(&real)) => {}
                None => return Err(missing()),
            }
            shares.targets.push(real);
        }
        Ok(shares)
    }
}

/// Returns where an absolute path is in the code, as seen from the `current` directory.
fn place_in_code(record: &RunRecord, current: &Path, target: &Path) -> Option<PathBuf> {
    // Outside the run's repository, the current directory stands for that of the run.
    let mut place = Path::new(&record.left_out.directory);
    if let Some(inside) = record.root().and_then(|root| current.strip_prefix(root).ok())
        && place.file_name().is_some()
    {
        place = inside;
    }

    let root = current.ancestors().nth(place.iter().count());
    let steps_up = root.and_then(|root| current.strip_prefix(root).ok());
    match target.strip_prefix(current) {
        Ok(inside) => inside.file_name().map(|_| place.join(inside)),
        Err(_) if steps_up == Some(place) && !current.starts_with(target) => {
            root.and_then(|root| target.strip_prefix(root).ok()).map(Path::to_owned)
        }
        Err(_) => None,
    }
}
