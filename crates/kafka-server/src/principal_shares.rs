//! Limits each principal to 50% of the request memory, across all of its connections, so that one
//! client can't starve the others.
//!
//! If no listener authenticates clients, the limit does not apply and all clients share the whole
//! budget.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use drave_storage::Unpoisoned;

use super::pool::Pool;

/// The shares of all connected principals.
#[derive(Debug)]
pub struct Shares {
    /// Size of each share.
    bytes: usize,
    known: Mutex<HashMap<Arc<str>, Weak<Pool>>>,
}

impl Shares {
    /// Creates the shares for a pool of `bytes`.
    pub fn of(bytes: usize) -> Shares {
        Shares {
            bytes: bytes / 2,
            known: Mutex::default(),
        }
    }

    /// Returns a principal's share, which lives as long as any of its connections.
    pub(crate) fn share(&self, principal: Arc<str>) -> Arc<Pool> {
        let mut known = self.known.lock().unpoisoned();
        if let Some(share) = known.get(&principal).and_then(Weak::upgrade) {
            return share;
        }
        if known.len() == known.capacity() {
            known.retain(|_, share| share.strong_count() > 0);
        }
        let share = Arc::new(Pool::new(self.bytes));
        known.insert(principal, Arc::downgrade(&share));
        share
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_connections_of_a_principal_share_half_of_the_pool() {
        let shares = Shares::of(100);
        let (first, second) = (shares.share("a".into()), shares.share("a".into()));
        let taken = first.charge(50).await;
        assert_eq!(second.in_use(), 50);
        assert_eq!(shares.share("b".into()).in_use(), 0);
        drop(taken);
        assert_eq!(second.in_use(), 0);
    }

    #[test]
    fn shares_of_disconnected_principals_are_removed() {
        let shares = Shares::of(100);
        let stays = shares.share("stays".into());
        for at in 0..10_000 {
            shares.share(at.to_string().into());
        }
        assert!(shares.known.lock().unpoisoned().len() < 100);
        assert!(Arc::ptr_eq(&stays, &shares.share("stays".into())));
    }
}
