//! [`RequestCharge`]: lets the batches of a Produce request hold its share of the memory budget.
//!
//! The batches can outlive their request, with acks=0 or after a timeout. They can also be freed
//! long before the response, because the disk has them while they wait for their commit.

use std::fmt::Debug;
use std::sync::Arc;

/// The bytes that a request holds of the budget for requests. Dropping it returns them.
pub trait RequestCharge: Debug + Send + Sync {
    /// Whether other requests wait for that budget, or soon will.
    fn is_scarce(&self) -> bool;

    /// Whether the request's connection reads no further request until it has returned some bytes.
    fn blocks_connection(&self) -> bool;

    /// Whether the client has disconnected, and this or an earlier request has waited long.
    fn is_abandoned(&self) -> bool;
}

/// A charge that lasts until the last batch of its request has left its queue.
pub type SharedCharge = Arc<dyn RequestCharge>;

/// Whether more than 75% of a budget is in use.
pub fn is_scarce(bytes: usize, bytes_max: usize) -> bool {
    bytes > bytes_max - bytes_max / 4
}
