//! Fixed limits of this crate.

/// Length of a host name, as in DNS.
pub(crate) const HOST_BYTES_MAX: usize = 255;
