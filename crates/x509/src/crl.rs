//! A parsed certificate revocation list.

use std::ptr::null_mut;

use aws_lc_sys as sys;

use crate::certificate::Certificate;
use crate::ffi::Owned;
use crate::name::Name;

/// A CRL. Parsing does not verify it.
#[derive(Debug)]
pub struct Crl(Owned<sys::X509_CRL>);

// SAFETY: The object is not bound to a thread.
unsafe impl Send for Crl {}
// SAFETY: See the crate's invariants.
unsafe impl Sync for Crl {}

impl Crl {
    /// Parses exactly one CRL.
    pub fn parse(der: &[u8]) -> Option<Crl> {
        // SAFETY: These are the parser and the destructor of one type.
        unsafe { Owned::parse(der, sys::d2i_X509_CRL, sys::X509_CRL_free) }.map(Crl)
    }

    pub(crate) fn get(&self) -> *mut sys::X509_CRL {
        self.0.get()
    }

    /// The name of the CA.
    pub fn issuer(&self) -> Name<'_> {
        // SAFETY: The name is part of the borrowed CRL.
        unsafe { Name::new(sys::X509_CRL_get_issuer(self.get())) }
    }

    /// Verifies the signature.
    pub fn is_signed_by(&self, ca: &Certificate) -> bool {
        // SAFETY: The key is part of `ca`.
        unsafe {
            let key = sys::X509_get0_pubkey(ca.get());
            !key.is_null() && sys::X509_CRL_verify(self.get(), key) == 1
        }
    }

    /// Whether the CRL has an entry with the certificate's issuer and serial number.
    pub fn lists(&self, certificate: &Certificate) -> bool {
        // SAFETY: Both objects are valid. The first lookup sorts the entries under a lock.
        unsafe { sys::X509_CRL_get0_by_cert(self.get(), &mut null_mut(), certificate.get()) != 0 }
    }
}
