//! A compact form of [`JobView`], so that a hundred thousand jobs take little memory.

use std::collections::VecDeque;
use std::sync::Arc;

use muster_model::{
    Admission, Attempt, Demand, Indexes, JobId, JobView, Millis, Namespace, Nomination,
    PlacedReplica, RoleView, Saving, SchedulingPolicy, Timestamp, UserName,
};

/// How many different [`Settings`] of one user are remembered for sharing.
const MAX_RECENT_SETTINGS: usize = 8;

/// The fields of a [`JobView`], except for its roles.
#[derive(Debug)]
pub(crate) struct StoredView {
    pub(crate) id: JobId,
    pub(crate) attempt: Attempt,
    pub(crate) submitted: Timestamp,
    pub(crate) settings: Arc<Settings>,
    pub(crate) optional: u32,
    pub(crate) demand: Demand,
    pub(crate) placed: Box<[PlacedReplica]>,
    pub(crate) is_releasing: bool,
    pub(crate) time_limit: Option<Millis>,
    pub(crate) earlier_run_time: Millis,
    pub(crate) was_preempted: bool,
    pub(crate) saving: Saving,
    pub(crate) nomination: Option<Box<Nomination>>,
    pub(crate) indexes: Option<Box<Indexes>>,
}

/// What most jobs of a user have in common.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    namespace: Namespace,
    user: UserName,
    pub(crate) policy: SchedulingPolicy,
    pub(crate) admission: Option<Admission>,
    service_set: Option<Box<str>>,
    granted_time_limit: Option<Millis>,
}

/// The settings of a user's latest jobs.
#[derive(Debug, Default)]
pub(crate) struct RecentSettings(VecDeque<Arc<Settings>>);

impl RecentSettings {
    fn share(&mut self, settings: Settings) -> Arc<Settings> {
        if let Some(known) = self.0.iter().find(|known| ***known == settings) {
            return Arc::clone(known);
        }
        let settings = Arc::new(settings);
        self.0.truncate(MAX_RECENT_SETTINGS - 1);
        self.0.push_front(Arc::clone(&settings));
        settings
    }
}

impl StoredView {
    pub(crate) fn new(view: JobView, recent: &mut RecentSettings) -> Self {
        let JobView { namespace, user, policy, admission, service_set, .. } = view;
        Self {
            id: view.id,
            attempt: view.attempt,
            submitted: view.submitted,
            settings: recent.share(Settings {
                namespace,
                user,
                policy,
                admission,
                service_set,
                granted_time_limit: view.granted_time_limit,
            }),
            optional: view.optional,
            demand: view.demand,
            placed: view.placed.into(),
            is_releasing: view.is_releasing,
            time_limit: view.time_limit,
            earlier_run_time: view.earlier_run_time,
            was_preempted: view.was_preempted,
            saving: view.saving,
            nomination: view.nomination.map(Box::new),
            indexes: (view.indexes != Indexes::default()).then(|| Box::new(view.indexes)),
        }
    }

    /// Identifies the job's set, if it is a replica of a service.
    pub(crate) fn service_set(&self) -> Option<(&Namespace, &str)> {
        Some((&self.settings.namespace, self.settings.service_set.as_deref()?))
    }

    pub(crate) fn to_view(&self, roles: &[RoleView]) -> JobView {
        JobView {
            id: self.id,
            attempt: self.attempt,
            namespace: self.settings.namespace.clone(),
            user: self.settings.user.clone(),
            submitted: self.submitted,
            policy: self.settings.policy.clone(),
            roles: roles.to_vec(),
            optional: self.optional,
            demand: self.demand.clone(),
            placed: self.placed.to_vec(),
            admission: self.settings.admission.clone(),
            is_releasing: self.is_releasing,
            time_limit: self.time_limit,
            earlier_run_time: self.earlier_run_time,
            service_set: self.settings.service_set.clone(),
            was_preempted: self.was_preempted,
            saving: self.saving,
            nomination: self.nomination.as_deref().cloned(),
            indexes: self.indexes.as_deref().cloned().unwrap_or_default(),
            granted_time_limit: self.settings.granted_time_limit,
        }
    }
}
