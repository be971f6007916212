//! The pipelines of runs that are on their way, as they were read last. It saves reading them again for each step.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use muster_kinds::pipeline::RunSpec;
use muster_model::Uid;
use muster_pipelines::{Pipeline, Platform};
use serde::Deserialize;

/// A run as it is stored.
#[derive(Deserialize)]
pub(super) struct Stored {
    pub(super) spec: RunSpec,
}

/// What a run says.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) spec: RunSpec,
    pub(super) pipeline: Pipeline,
    pub(super) platform: Arc<Platform>,
}

impl Read {
    /// `None` for what was refused when it came.
    pub(super) fn of(json: &str) -> Option<Self> {
        let Stored { spec } = serde_json::from_str(json).ok()?;
        let pipeline = Pipeline::read(&spec.pipeline_spec).ok()?;
        let platform = Arc::new(Platform::read(&spec.platform_spec));
        Some(Self { spec, pipeline, platform })
    }
}

#[derive(Debug, Default)]
pub(super) struct Known(Mutex<BTreeMap<Uid, (String, Arc<Read>)>>);

impl Known {
    pub(super) fn read(&self, uid: &Uid, json: &str) -> Option<Arc<Read>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((text, read)) = all.get(uid)
            && text == json
        {
            return Some(Arc::clone(read));
        }
        let read = Arc::new(Read::of(json)?);
        all.insert(uid.clone(), (json.to_owned(), Arc::clone(&read)));
        Some(read)
    }

    /// The run has ended.
    pub(super) fn forget(&self, uid: &Uid) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(uid);
    }
}
