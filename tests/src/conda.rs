//! Installs programs from conda-forge into the tests' cache.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cache::{download_cache, install};

/// Installs `packages` under `name` unless they are cached, and returns their `bin` directory.
///
/// # Errors
/// Fails if micromamba is missing or cannot install them.
///
/// # Panics
/// Panics if the cache is not writable.
pub fn conda_programs(name: &str, packages: &[&str]) -> Result<PathBuf, String> {
    let wanted = packages.join(" ");
    let prefix = install(name, &wanted, |prefix| {
        let cache = prefix.parent().expect("the prefix is in the cache");
        let mut create = Command::new("micromamba");
        create
            .args(["create", "--quiet", "--yes", "--channel=conda-forge", "--prefix"])
            .arg(prefix);
        create.envs([download_cache()]).env("MAMBA_ROOT_PREFIX", cache.join("micromamba"));
        replace_home(&mut create, cache);
        let created = create.args(packages).output();
        let created =
            created.map_err(|error| format!("micromamba, which installs {name}: {error}"))?;
        if !created.status.success() {
            let reason = String::from_utf8_lossy(&created.stderr);
            return Err(format!("micromamba cannot install {wanted}: {}", reason.trim()));
        }
        Ok(())
    })?;
    Ok(prefix.join("bin"))
}

/// Gives micromamba another home, because it lists every environment in a file there. It still
/// reads the user's settings, which may name a mirror.
fn replace_home(micromamba: &mut Command, new_home: &Path) {
    micromamba.env("HOME", new_home);
    let Some(home) = std::env::home_dir() else { return };
    for (variable, name) in [("CONDARC", ".condarc"), ("MAMBARC", ".mambarc")] {
        if std::env::var_os(variable).is_none() && home.join(name).is_file() {
            micromamba.env(variable, home.join(name));
        }
    }
}
