//! Versions of data sets, which replicas read in the node's one copy.

use std::path::PathBuf;

use muster_proto::v1::DataSetId;

use super::{Error, Located, Provider};
use crate::child::TaskError;

impl Provider<'_> {
    pub(super) fn locate_data_set(
        &mut self,
        uri: &str,
        id: &DataSetId,
        inside: &str,
    ) -> Result<Located, Error> {
        let failed = |source| Error::Outputs { uri: uri.to_owned(), source };
        let lease = (self.node.fetch_data_set)(id, self.node).map_err(failed)?;

        let path: PathBuf = lease.files.join(inside).components().collect();
        if !path.exists() {
            let reason = format!("the version has no file or folder {inside}");
            return Err(failed(TaskError::Permanent(reason)));
        }

        let rights = self.rights_with(Some(lease.files.clone()));
        self.provided.paths.push(lease.files.clone());
        self.provided.leases.push(lease);
        Ok(Located { is_file: path.is_file(), path, is_cached: true, rights })
    }
}
