//! The calls for the records of runs.

use super::*;

impl Client {
    /// Records the code of a job.
    ///
    /// # Errors
    /// If the job does not exist, or its code was not uploaded.
    pub async fn record_code(
        &self,
        request: api::RecordCodeRequest,
    ) -> Result<api::RecordCodeReply, Error> {
        call!(self, folders, record_code, request)
    }

    /// Returns what made a run.
    ///
    /// # Errors
    /// If the job does not exist, or the caller may not copy its files.
    pub async fn run_record(&self, run: api::RunName) -> Result<api::RunRecordReply, Error> {
        call!(self, folders, get_run_record, run)
    }

    /// Returns the parts of the list of runs.
    ///
    /// # Errors
    /// If the caller may not list jobs.
    pub async fn list_runs(
        &self,
        request: api::ListRunsRequest,
    ) -> Result<Vec<api::ListRunsReply>, Error> {
        with_retries!(self, |address, service: folders| async {
            let mut service = service;
            let mut stream = service.list_runs(request.clone()).await?.into_inner();
            let mut parts = Vec::new();
            while let Some(part) = stream.message().await? {
                parts.push(part);
            }
            Ok(parts)
        })
    }

    /// Returns the record of a job, for display.
    ///
    /// # Errors
    /// If the job does not exist.
    pub async fn describe_run(&self, run: api::RunName) -> Result<api::DescribeRunReply, Error> {
        call!(self, folders, describe_run, run)
    }

    /// Changes the mark or the note of a run.
    ///
    /// # Errors
    /// If the job does not exist.
    pub async fn mark_run(&self, request: api::MarkRunRequest) -> Result<api::MarkRunReply, Error> {
        call!(self, folders, mark_run, request)
    }

    /// Returns what differs between runs.
    ///
    /// # Errors
    /// If one of them does not exist.
    pub async fn compare_runs(
        &self,
        request: api::CompareRunsRequest,
    ) -> Result<api::CompareRunsReply, Error> {
        call!(self, folders, compare_runs, request)
    }
}
