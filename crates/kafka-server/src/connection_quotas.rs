//! Limits the number of connections per client address (`max.connections.per.ip`), and the number
//! of unauthenticated connections.
//!
//! The listener acquires a permit for each connection, and the connection's task holds it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use drave_storage::Unpoisoned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

#[derive(Debug)]
pub(crate) struct ConnectionQuotas {
    /// Open connections per address. An address without connections has no entry.
    open: Mutex<HashMap<IpAddr, usize>>,
    /// Permits for all connections together.
    in_total: Arc<Semaphore>,
    per_address_max: usize,
}

/// Counts as one connection of `address` until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    quotas: Arc<ConnectionQuotas>,
    address: IpAddr,
    _in_total: OwnedSemaphorePermit,
}

impl ConnectionQuotas {
    pub(crate) fn new(total_max: usize, per_address_max: usize) -> Arc<Self> {
        Arc::new(Self {
            open: Mutex::default(),
            in_total: Arc::new(Semaphore::new(total_max.min(Semaphore::MAX_PERMITS))),
            per_address_max,
        })
    }

    /// Returns `None` if the total limit or the address's `per_address_max` limit is reached.
    pub(crate) fn try_acquire(self: &Arc<Self>, address: IpAddr) -> Option<ConnectionPermit> {
        // An IPv4 client of an IPv6 socket has a mapped address.
        let address = address.to_canonical();
        let in_total = self.in_total.clone().try_acquire_owned().ok()?;
        let mut open = self.open.lock().unpoisoned();
        if open.get(&address).copied().unwrap_or(0) >= self.per_address_max {
            return None;
        }
        *open.entry(address).or_default() += 1;
        Some(ConnectionPermit {
            quotas: self.clone(),
            address,
            _in_total: in_total,
        })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let open = &self.quotas.open;
        let mut open = open.lock().unpoisoned();
        if let Some(count) = open.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_quotas_are_per_address_and_released_on_drop() {
        let quotas = ConnectionQuotas::new(3, 2);
        let one: IpAddr = [192, 0, 2, 1].into();
        let mapped = std::net::Ipv4Addr::new(192, 0, 2, 1).to_ipv6_mapped();
        let first = quotas.try_acquire(one).expect("a permit");
        let second = quotas.try_acquire(mapped.into()).expect("a permit");
        assert!(quotas.try_acquire(one).is_none());
        let other = quotas.try_acquire([192, 0, 2, 2].into());
        assert!(other.is_some());
        assert!(quotas.try_acquire([192, 0, 2, 3].into()).is_none());
        drop(other);
        drop(first);
        assert!(quotas.try_acquire(one).is_some());
        drop(second);
        assert!(quotas.open.lock().unpoisoned().is_empty());
    }
}
