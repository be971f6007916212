//! Chooses among the built environments whose recipes differ only in the preferred versions.

use std::cmp::Reverse;
use std::fmt::Display;
use std::time::Duration;

use super::{EnsureCall, FailedBuild, unix_nanos};
use crate::environment::{Environment, pin_of};
use crate::error::Error;
use crate::marker::Marker;
use crate::recipe::{Preference, Recipe, TorchBackend};
use crate::tested::VersionList;
use crate::usage::EnvironmentState;

/// How long a substitute is used before the build is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(3600);

impl EnsureCall<'_> {
    /// Returns an environment that makes it unnecessary to build `recipe`.
    pub(super) fn find_variant(&self, recipe: &Recipe) -> Result<Option<Environment>, Error> {
        let pin_of = |marker: &Marker| pin_of(&marker.interpreter.version, &marker.packages);
        if let Some(pin) = self.wanted.pin {
            let found = self.find_among(recipe, |marker| pin_of(marker).agrees_with(pin))?;
            return if found.is_some() { Ok(found) } else { self.find_built(recipe) };
        }

        let earlier = recipe.preferring(None);
        if self.context.history.has_run
            && let Some(environment) = self.find_built(&earlier)?
        {
            return Ok(Some(environment));
        }
        if let Some(environment) = self.find_built(recipe)? {
            return Ok(Some(environment));
        }

        let tested = VersionList::tested();
        let is_as_tested = |(name, version): (&String, &String)| {
            tested.contains(name, version)
                || tested.newest(name).is_none()
                || self.wanted.own.contains(name)
        };
        self.find_among(recipe, |marker| {
            marker.recipe == earlier && pin_of(marker).versions.iter().all(is_as_tested)
        })
    }

    /// Returns a substitute, so that not every job on a node without an index waits for timeouts.
    pub(super) fn find_after_recent_failure(
        &self,
        backends: &[TorchBackend],
    ) -> Result<Option<Environment>, Error> {
        if !self.context.skips_failing_build {
            return Ok(None);
        }
        let Some(failed) = self.recent_failure(backends) else { return Ok(None) };
        let substitute =
            |torch| self.find_substitute(&self.recipe(torch), &failed.message).transpose();
        backends.iter().find_map(substitute).transpose()
    }

    pub(super) fn recent_failure(&self, backends: &[TorchBackend]) -> Option<FailedBuild> {
        backends.iter().find_map(|torch| {
            let key = self.recipe(torch).key();
            FailedBuild::read(&EnvironmentState::locate(self.store_context.root, &key))
                .filter(|failed| failed.at.abs_diff(unix_nanos()) < RETRY_INTERVAL.as_nanos())
        })
    }

    /// Returns an environment with other versions, after the build of `recipe` has failed.
    pub(super) fn find_substitute(
        &self,
        recipe: &Recipe,
        error: &dyn Display,
    ) -> Result<Option<Environment>, Error> {
        // One job must not choose the versions of another.
        let is_shared =
            |marker: &Marker| !matches!(marker.recipe.preference, Some(Preference::Pinned(_)));
        let mut found = self.find_among(recipe, is_shared)?;
        if let Some(environment) = &mut found {
            let notice = format!("an earlier environment with other versions is used: {error}");
            environment.notices.insert(0, notice);
        }
        Ok(found)
    }

    /// Tries the variant that new jobs get first, and then the others from the newest on.
    fn find_among(
        &self,
        recipe: &Recipe,
        accepts: impl Fn(&Marker) -> bool,
    ) -> Result<Option<Environment>, Error> {
        let root = self.store_context.root;
        let name = recipe.name();
        let prefix = name.rsplit_once('-').map_or("", |(prefix, _key)| prefix);
        let mut markers = Vec::new();
        for entry in muster_disk::entries(root).map_err(Error::io("read", root))? {
            if entry.file_name().to_string_lossy().starts_with(prefix) {
                markers.extend(Marker::read(&entry.path())?);
            }
        }
        markers.retain(|it| it.recipe.preferring(None) == recipe.preferring(None) && accepts(it));

        let usual = self.wanted.tested_preference();
        markers.sort_by_key(|marker| (marker.recipe.preference != usual, Reverse(marker.created)));
        markers.iter().find_map(|marker| self.find_built(&marker.recipe).transpose()).transpose()
    }
}
