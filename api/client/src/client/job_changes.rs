//! The changes to a job that its manifest cannot express.

use super::*;

impl Client {
    /// Cancels indexes of an array, such as `1,3,10-20`.
    ///
    /// # Errors
    /// If the call fails, or the job has no such indexes.
    pub async fn cancel_indexes(
        &self,
        job: api::Ref,
        indexes: String,
    ) -> Result<api::CancelIndexesReply, Error> {
        let request_id = new_request_id();
        let request = api::CancelIndexesRequest { job: Some(job), indexes, request_id };
        call!(self, muster, cancel_indexes, request)
    }

    /// Adds time to the limit of a job, or of each index of an array.
    ///
    /// # Errors
    /// If the call fails, the job has no limit, or the caller may not exceed its queue's maximum.
    pub async fn extend_time_limit(
        &self,
        job: api::Ref,
        extra: std::time::Duration,
    ) -> Result<api::ExtendTimeLimitReply, Error> {
        let extra_ms = u64::try_from(extra.as_millis()).unwrap_or(u64::MAX);
        let request_id = new_request_id();
        let request = api::ExtendTimeLimitRequest { job: Some(job), extra_ms, request_id };
        call!(self, muster, extend_time_limit, request)
    }
}
