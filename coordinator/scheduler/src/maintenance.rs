//! Keeps jobs that would run into a maintenance window away from its nodes.
//!
//! The nodes outside a window get a label, and a job that would not end in time selects that
//! label. Starts, repairs, reservations and preemptions then respect the window without knowing it.

use std::collections::BTreeMap;

use muster_model::maintenance::{MaintenanceWait, MaintenanceWindow};
use muster_model::{JobId, JobView, Millis, NodeView, Pending, RoleView, Timestamp, Wait, Wakes};

use crate::cluster::Cluster;
use crate::job::Job;
use crate::nodes::{Nodes, Shape};
use crate::quotas::Quotas;

const LABEL_PREFIX: &str = "outside-maintenance-window/";

type Windows = BTreeMap<String, MaintenanceWindow>;

/// When the set of windows that each job runs into changes next.
#[derive(Debug, Default)]
pub(crate) struct Reviews {
    /// The time of the last round.
    now: Timestamp,
    wakes: Wakes<JobId>,
}

impl Reviews {
    /// Returns the view of a job with the selectors of the windows that it would run into, if there
    /// are any.
    pub(crate) fn restricted_view(&mut self, job: &Job, quotas: &Quotas) -> Option<JobView> {
        let id = job.view.id;
        self.forget(id);
        let windows = &quotas.config().maintenance_windows;
        if windows.is_empty() {
            return None;
        }

        let mut view = job.full_view();
        // Further replicas of an array or a service count from their own start.
        let has_one_start = !job.is_array && job.view.service_set().is_none();
        let placed_at =
            if has_one_start { view.placed.first().map(|first| first.since) } else { None };
        let end = expected_end(job, &view, quotas, placed_at.unwrap_or(self.now));
        let mut is_restricted = false;
        let mut reviews = Vec::new();
        for (name, window) in windows.iter().filter(|(_, window)| window.end > self.now) {
            if end >= window.start {
                for role in &mut view.roles {
                    role.rules.selector.insert(label(name), "true".to_owned());
                }
                is_restricted = true;
                reviews.push(window.end);
            } else if placed_at.is_none() {
                reviews.push(self.now.plus(window.start.since(end)));
            }
        }

        if let Some(review) = reviews.into_iter().min() {
            self.wakes.schedule(id, review);
        }
        is_restricted.then_some(view)
    }

    pub(crate) fn forget(&mut self, job: JobId) {
        self.wakes.cancel(&job);
    }

    /// Advances the time, and returns the jobs that have to be resolved again.
    pub(crate) fn advance(&mut self, now: Timestamp) -> Vec<JobId> {
        self.now = now;
        self.wakes.due(now).copied().collect()
    }
}

/// A replica of a service never ends, and may start until the window does.
fn expected_end(job: &Job, view: &JobView, quotas: &Quotas, start: Timestamp) -> Timestamp {
    if job.view.service_set().is_some() {
        return start;
    }
    job.end(&quotas.assignment(view), start)
}

fn label(window: &str) -> String {
    format!("{LABEL_PREFIX}{window}")
}

/// Gives a node the labels of the windows that do not cover it, and no others.
pub(crate) fn label_node(node: &mut NodeView, windows: &Windows) {
    node.labels.retain(|key, _| !key.starts_with(LABEL_PREFIX));
    for (name, window) in windows {
        if !window.covers(node.name.as_str(), &node.labels) {
            node.labels.insert(label(name), "true".to_owned());
        }
    }
}

/// The view from which a job was made, without the selectors of windows.
pub(crate) fn unrestricted_view(job: &Job) -> JobView {
    let mut view = job.full_view();
    remove_selectors(&mut view.roles);
    view
}

fn remove_selectors(roles: &mut [RoleView]) {
    for role in roles {
        role.rules.selector.retain(|key, _| !key.starts_with(LABEL_PREFIX));
    }
}

/// The next time at which a window ends.
pub(crate) fn next_end(windows: &Windows, now: Timestamp) -> Option<Timestamp> {
    windows.values().map(|window| window.end).filter(|end| *end > now).min()
}

/// Names the window as the cause for jobs that only it holds back, and removes the estimates that
/// a window makes wrong.
pub(crate) fn correct_outlook(
    cluster: &mut Cluster,
    outlook: &mut BTreeMap<JobId, Pending>,
    now: Timestamp,
) {
    let Cluster { nodes, quotas, records, .. } = cluster;
    let windows = &quotas.config().maintenance_windows;
    if windows.is_empty() {
        return;
    }

    let mut obstacles: BTreeMap<u64, Option<&str>> = BTreeMap::new();
    for (id, pending) in outlook {
        let job = &records.jobs[id];
        let Some(waiter) = job.waiter() else { continue };

        if let Some(start) = pending.estimated_start {
            let end = expected_end(job, &job.full_view(), quotas, start);
            let overlaps = |window: &MaintenanceWindow| start < window.end && end >= window.start;
            if windows.iter().any(|(name, window)| overlaps(window) && !avoids(&job.shape, name)) {
                pending.estimated_start = None;
            }
        }

        if matches!(pending.cause, Wait::Queue(_) | Wait::Preempting | Wait::NotTriedYet) {
            continue;
        }
        let name = waiter.shapes.iter().find_map(|shape| {
            *obstacles.entry(shape.id()).or_insert_with(|| obstacle(nodes, shape, windows))
        });
        if let Some(name) = name {
            pending.cause = wait(name, &windows[name], now);
            pending.estimated_start = None;
        }
    }
}

fn avoids(shape: &Shape, window: &str) -> bool {
    let label = label(window);
    shape.roles().iter().any(|role| role.rules.selector.contains_key(&label))
}

/// Returns the earliest window that a gang avoids, if the gang would fit without windows: now, or
/// at all.
fn obstacle<'w>(nodes: &mut Nodes, shape: &Shape, windows: &'w Windows) -> Option<&'w str> {
    let mut avoided: Vec<_> = windows.iter().filter(|(name, _)| avoids(shape, name)).collect();
    if avoided.is_empty() {
        return None;
    }
    avoided.sort_by_key(|(_, window)| window.start);

    let mut roles = shape.roles().to_vec();
    remove_selectors(&mut roles);
    let unrestricted = nodes.shape(&roles, shape.topology());
    let mut fits_now = |shape| nodes.fit(shape, 0, Timestamp(0)).is_some();
    let would_start = fits_now(&unrestricted) && !fits_now(shape);
    if !would_start && (nodes.could_fit_empty(shape) || !nodes.could_fit_empty(&unrestricted)) {
        return None;
    }

    let views: Vec<NodeView> = nodes.views().cloned().collect();
    let (name, _) = avoided.into_iter().find(|(_, window)| {
        let mut covered =
            views.iter().filter(|node| window.covers(node.name.as_str(), &node.labels));
        covered.any(|node| nodes.can_use(&unrestricted, node.id))
    })?;
    Some(name)
}

fn wait(name: &str, window: &MaintenanceWindow, now: Timestamp) -> Wait {
    // In whole minutes, so that the message rarely changes.
    let gap = Millis(window.start.since(now).0 / 60_000 * 60_000);
    Wait::Maintenance(Box::new(MaintenanceWait {
        window: name.to_owned(),
        start: window.start.to_rfc3339(),
        end: window.end.to_rfc3339(),
        gap: (gap.0 > 0).then_some(gap),
    }))
}
