//! Which revisions a component has, and what share of its requests each one gets.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::serving::Template;
use muster_model::UserName;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::revision::{Digests, Progress, Revision};

/// The tag of the stable revision while a newer one is tried.
const PREVIOUS_TAG: &str = "prev";
/// The tag of the latest ready revision.
const LATEST_TAG: &str = "latest";
/// Leaves room for the numbers of a revision and of a replica in a pod's name.
const MAX_PREFIX_LEN: usize = 51;

/// The stored revisions of a component.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Rollout {
    /// The number of the last revision.
    count: u32,
    pub(super) revisions: BTreeMap<String, Revision>,
    pub(super) latest: Track,
    /// The last revision that had all requests.
    pub(super) stable: Option<String>,
    /// The revision that was stable before. It has no replicas.
    pub(super) previous: Option<String>,
    /// The percentage of `latest.ready`, unless that is the stable revision.
    share: u32,
    /// The entries of `spec.canary` by name.
    pub(super) canaries: BTreeMap<String, Track>,
}

/// The revision that a manifest describes, and the one that serves until it has loaded.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Track {
    pub(super) created: Option<String>,
    pub(super) ready: Option<String>,
}

/// What a manifest asks of a component.
pub(super) struct Goal {
    /// `NAME-COMPONENT`, with which the names of revisions start.
    pub(super) prefix: String,
    /// `None` if the component cannot be rendered, which leaves its revisions as they are.
    pub(super) template: Option<Template>,
    /// `canaryTrafficPercent`.
    pub(super) percent: u32,
    pub(super) canaries: Vec<CanaryGoal>,
    pub(super) tags_latest: bool,
    /// The user who has caused the revisions that are created now.
    pub(super) author: Option<UserName>,
}

/// What a manifest asks of an entry of `spec.canary`.
pub(super) struct CanaryGoal {
    pub(super) name: String,
    pub(super) template: Option<Template>,
    pub(super) percent: u32,
}

/// One revision's part of the requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Share {
    pub(super) revision: String,
    pub(super) percent: u32,
    pub(super) is_latest: bool,
    pub(super) tag: Option<String>,
}

impl Track {
    fn names(&self) -> impl Iterator<Item = &String> {
        self.created.iter().chain(&self.ready)
    }

    fn is_current(&self) -> bool {
        self.created.is_some() && self.created == self.ready
    }
}

impl Rollout {
    /// The revisions that have replicas.
    pub(super) fn active(&self) -> BTreeSet<String> {
        let canaries = self.canaries.values().flat_map(Track::names);
        self.latest.names().chain(&self.stable).chain(canaries).cloned().collect()
    }

    /// Creates the revisions that the manifest describes. `running` is the number of replicas that
    /// carry the load now.
    pub(super) fn advance_to(&mut self, goal: &Goal, running: u32) {
        let removed: Vec<String> = (self.canaries.iter())
            .filter(|(name, _)| goal.canaries.iter().all(|canary| canary.name != **name))
            .flat_map(|(_, track)| track.names().cloned())
            .collect();
        self.canaries.retain(|name, _| goal.canaries.iter().any(|canary| canary.name == *name));
        if let Some(template) = &goal.template {
            self.advance_latest(goal, template, &removed, running);
        }
        for canary in &goal.canaries {
            let mut track = self.canaries.remove(&canary.name).unwrap_or_default();
            if let Some(template) = &canary.template {
                let known = self.find(track.names(), Digests::of(template));
                track.created = Some(known.unwrap_or_else(|| self.create(goal, template, 1)));
            }
            self.canaries.insert(canary.name.clone(), track);
        }
        self.forget_unused();
    }

    fn advance_latest(
        &mut self,
        goal: &Goal,
        template: &Template,
        removed: &[String],
        running: u32,
    ) {
        let digests = Digests::of(template);
        let part_of_running = |percent: u32| (running * percent).div_ceil(100);
        if self.find(&self.latest.created, digests).is_some() {
            let is_promoted = self.latest.is_current() && self.stable == self.latest.created;
            if is_promoted && goal.percent < 100 && self.previous.is_some() {
                self.stable = self.previous.take();
                self.share = goal.percent;
                if let Some(stable) = self.stable.as_ref().and_then(|it| self.revisions.get_mut(it))
                {
                    stable.initial = part_of_running(100 - goal.percent);
                }
            }
            return;
        }

        // Going back to a revision that still runs needs neither time nor room for a second copy.
        if let Some(known) = self.find(self.latest.ready.iter().chain(&self.stable), digests) {
            if goal.percent < 100 && self.stable.as_ref() == Some(&known) {
                // The percentage was meant for the revision that is given up.
                self.previous = None;
            }
            self.latest.created = Some(known);
            return;
        }

        let promoted = removed.iter().find(|name| {
            self.revisions.get(*name).is_some_and(|it| it.digests.replica == digests.replica)
        });
        let name = match promoted.and_then(|name| Some((name, self.revisions.get_mut(name)?))) {
            Some((name, canary)) => {
                (canary.template, canary.digests) = (template.clone(), digests);
                canary.initial = running;
                // It takes over once it has grown to its new size.
                canary.progress = Progress::Starting;
                name.clone()
            }
            None => self.create(goal, template, part_of_running(goal.percent)),
        };

        self.latest.created = Some(name);
    }

    fn find<'n>(
        &self,
        names: impl IntoIterator<Item = &'n String>,
        digests: Digests,
    ) -> Option<String> {
        let is_same =
            |name: &&String| self.revisions.get(*name).is_some_and(|it| it.digests == digests);
        names.into_iter().find(is_same).cloned()
    }

    fn create(&mut self, goal: &Goal, template: &Template, initial: u32) -> String {
        self.count += 1;
        let name = format!("{}-{:05}", shortened(&goal.prefix), self.count);
        self.revisions.insert(
            name.clone(),
            Revision { owner: goal.author.clone(), ..Revision::new(template.clone(), initial) },
        );
        name
    }

    /// Moves requests to the revisions that have loaded.
    pub(super) fn advance(&mut self, goal: &Goal) {
        for track in self.canaries.values_mut().chain([&mut self.latest]) {
            let created = track.created.as_ref().and_then(|name| self.revisions.get(name));
            if created.is_some_and(Revision::has_loaded) {
                track.ready.clone_from(&track.created);
            }
        }
        if goal.template.is_none() || !self.latest.is_current() {
            // The percentage is meant for a revision that is not there yet, so it never raises the
            // share of another.
            self.share = self.share.min(goal.percent);
        } else {
            self.share = goal.percent;
            if goal.percent == 100 && self.stable != self.latest.ready {
                self.previous = self.stable.take();
            }
        }
        if self.stable.is_none() {
            self.stable.clone_from(&self.latest.ready);
        }
        self.forget_unused();
    }

    fn forget_unused(&mut self) {
        let active = self.active();
        self.revisions.retain(|name, revision| {
            if !active.contains(name) {
                (revision.progress, revision.is_failing) = (Progress::Starting, false);
            }
            active.contains(name) || self.previous.as_ref() == Some(name)
        });
    }

    /// Returns the shares of the revisions that have loaded, the latest first.
    pub(super) fn shares(&self, goal: &Goal) -> Vec<Share> {
        let Some((latest, stable)) = self.latest.ready.as_ref().zip(self.stable.as_ref()) else {
            return Vec::new();
        };

        let share = |revision: &String, percent, tag: Option<&str>| Share {
            revision: revision.clone(),
            percent,
            is_latest: revision == latest,
            tag: tag.map(str::to_owned),
        };

        let progress = |name: &String| self.revisions.get(name).map(|revision| revision.progress);
        let can_serve = |name: &String| progress(name) == Some(Progress::Serving);
        let mut others = Vec::new();
        if latest != stable {
            let percent = match () {
                () if progress(stable) == Some(Progress::Starting) => 0,
                () if can_serve(stable) && !can_serve(latest) => 100,
                () => 100 - self.share,
            };
            others.push(share(stable, percent, Some(PREVIOUS_TAG)));
        }

        for canary in &goal.canaries {
            let Some(ready) = self.canaries.get(&canary.name).and_then(|it| it.ready.as_ref())
            else {
                continue;
            };
            let left = 100 - others.iter().map(|other| other.percent).sum::<u32>();
            let percent = if can_serve(ready) { canary.percent.min(left) } else { 0 };
            others.push(share(ready, percent, Some(&canary.name)));
        }

        let left = 100 - others.iter().map(|other| other.percent).sum::<u32>();
        others.insert(0, share(latest, left, goal.tags_latest.then_some(LATEST_TAG)));
        others
    }
}

/// Shortens a long name, and keeps it different from others with the same start.
fn shortened(name: &str) -> String {
    if name.len() <= MAX_PREFIX_LEN {
        return name.to_owned();
    }
    let start: String = name.chars().take(MAX_PREFIX_LEN - 8).collect();
    format!("{start}{:08x}", xxh3_64(name.as_bytes()) as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_version_0_3_has_stored_is_read_whole() {
        let stored: serde_json::Value =
            serde_json::from_str(include_str!("rollout-0.3.json")).unwrap();
        let rollout = Rollout::deserialize(&stored).unwrap();
        assert_eq!(serde_json::to_value(&rollout).unwrap(), stored);
    }
}
