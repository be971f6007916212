//! Gives a job with GPUs older packages if the usual ones need a newer CUDA than its node runs.
//!
//! They get an environment of their own, so jobs without GPUs keep the usual versions, and the
//! common case has one environment for both.

use super::EnsureCall;
use crate::cuda;
use crate::environment::Environment;
use crate::error::Error;
use crate::progress::Reporter;

impl EnsureCall<'_> {
    pub(super) fn ensure_for_driver(
        &mut self,
        reporter: &mut Reporter<'_>,
    ) -> Result<Environment, Error> {
        let limit = match self.context.gpu.usable_cuda() {
            Some(limit) if self.context.uses_gpus => limit,
            _ => return self.ensure(reporter),
        };
        // The resolver may also go back to a release that has no support for GPUs.
        let has_cuda = |found: &Environment| cuda::needed_by(&found.packages).is_some();
        let backends = self.torch_candidates();

        self.cuda_limit = Some(limit);
        for torch in &backends {
            if let Some(older) = self.find_variant(&self.recipe(torch))?.filter(has_cuda) {
                return Ok(older);
            }
        }
        let has_failed = self.recent_failure(&backends).is_some();

        self.cuda_limit = None;
        let usual = self.ensure(reporter)?;
        let keeps_versions = self.wanted.pin.is_some() || self.context.history.has_run;
        if cuda::needed_by(&usual.packages) <= Some(limit) || keeps_versions || has_failed {
            return Ok(usual);
        }

        self.cuda_limit = Some(limit);
        match self.ensure(reporter) {
            Ok(older) => Ok(if has_cuda(&older) { older } else { usual }),
            Err(Error::Cancelled) => Err(Error::Cancelled),
            // The probe of the GPUs tells the job's owner.
            Err(error) => {
                tracing::info!(%error, limit, "there are no packages for the driver's CUDA");
                Ok(usual)
            }
        }
    }
}
