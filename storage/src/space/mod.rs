//! Disk space accounting: the ledger, its measurements and the sizes that follow from the disk
//! size.

pub(crate) mod disk_space;
pub(crate) mod ledger;
pub(crate) mod measure;
pub(crate) mod sizes;
