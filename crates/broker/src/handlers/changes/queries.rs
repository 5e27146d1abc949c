//! Tells the queries that change the cluster from those that only read it.

use drave_api::Query;
use drave_metadata::state::image::Image;

use super::Described;

/// A query that changes the cluster. It is authorized against the latest metadata, and audited.
pub(in crate::handlers) trait MutatingQuery: Sync {
    /// The `api` of the audit events.
    fn api(&self) -> &'static str;

    /// Lists the query's changes, which must contain no secrets. Empty for a dry run.
    fn changes(&self, image: &Image) -> Vec<Described>;
}

/// Returns `None` for a query that changes nothing.
pub(in crate::handlers) fn as_mutating(query: &Query) -> Option<&dyn MutatingQuery> {
    match query {
        Query::AlterMirror(it) => Some(it),
        Query::OperateRemote(it) => Some(it),
        Query::AlterRole(it) => Some(it),
        Query::DescribeMirrors(_)
        | Query::VerifyMirrorRecords(_)
        | Query::VerifyMirrorKeys(_)
        | Query::DescribeRemote(_)
        | Query::DescribeCheck(_)
        | Query::DescribeRestore(_)
        | Query::PreviewRestore(_)
        | Query::ListBackup(_)
        | Query::DescribeRoles(_) => None,
        Query::Status(_)
        | Query::ExposedDirectories(_)
        | Query::Registry(_)
        | Query::Report(_)
        | Query::Compaction(_)
        | Query::Readers(_)
        | Query::Holds(_)
        | Query::Verify(_)
        | Query::Rebalances(_)
        | Query::ShareGroup(_) => None,
    }
}
