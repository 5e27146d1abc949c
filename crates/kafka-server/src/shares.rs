//! Limits each principal to 50% of the request memory, across all of its connections, so that one
//! client can't starve the others.
//!
//! If no listener authenticates clients, the limit does not apply and all clients share the whole
//! budget.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use drave_storage::Unpoisoned;

use super::pool::Pool;

/// The parts of all clients that are connected.
#[derive(Debug)]
pub struct Shares {
    /// Of each.
    bytes: usize,
    known: Mutex<HashMap<Arc<str>, Weak<Pool>>>,
}

impl Shares {
    /// Parts of a pool with so many bytes.
    pub fn of(bytes: usize) -> Shares {
        Shares {
            bytes: bytes / 2,
            known: Mutex::default(),
        }
    }

    /// The part of a client, which lives as long as one of its connections.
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
    async fn each_client_has_half_however_often_it_connects() {
        let shares = Shares::of(100);
        let (first, second) = (shares.share("a".into()), shares.share("a".into()));
        let taken = first.charge(50).await;
        assert_eq!(second.in_use(), 50);
        assert_eq!(shares.share("b".into()).in_use(), 0);
        drop(taken);
        assert_eq!(second.in_use(), 0);
    }

    #[test]
    fn those_who_are_gone_are_forgotten() {
        let shares = Shares::of(100);
        let stays = shares.share("stays".into());
        for at in 0..10_000 {
            shares.share(at.to_string().into());
        }
        assert!(shares.known.lock().unpoisoned().len() < 100);
        assert!(Arc::ptr_eq(&stays, &shares.share("stays".into())));
    }
}
