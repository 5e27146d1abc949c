//! A parsed certificate.

use std::net::IpAddr;
use std::ptr::null_mut;

use aws_lc_sys as sys;

use crate::ffi::{self, Owned};
use crate::name::Name;

/// An X.509 certificate. Parsing does not validate it.
#[derive(Debug)]
pub struct Certificate(Owned<sys::X509>);

// SAFETY: The object is not bound to a thread.
unsafe impl Send for Certificate {}
// SAFETY: See the crate's invariants.
unsafe impl Sync for Certificate {}

/// An extension of a certificate.
#[derive(Clone, Debug)]
pub struct Extension {
    /// The type, as the content of an OID's encoding.
    pub oid: Vec<u8>,
    /// The value in DER.
    pub value: Vec<u8>,
    /// Whether the extension is critical and unknown to the validator.
    pub is_unsupported: bool,
}

/// A subject alternative name.
#[derive(Clone, Debug)]
pub enum AlternativeName {
    /// A host name.
    Dns(String),
    /// An address.
    Ip(IpAddr),
    /// A URI.
    Uri(String),
}

impl Certificate {
    /// Parses exactly one certificate.
    pub fn parse(der: &[u8]) -> Option<Certificate> {
        // SAFETY: These are the parser and the destructor of one type.
        unsafe { Owned::parse(der, sys::d2i_X509, sys::X509_free) }.map(Certificate)
    }

    pub(crate) fn get(&self) -> *mut sys::X509 {
        self.0.get()
    }

    /// The name of the holder.
    pub fn subject(&self) -> Name<'_> {
        // SAFETY: The name is part of the borrowed certificate.
        unsafe { Name::new(sys::X509_get_subject_name(self.get())) }
    }

    /// The name of the CA.
    pub fn issuer(&self) -> Name<'_> {
        // SAFETY: The name is part of the borrowed certificate.
        unsafe { Name::new(sys::X509_get_issuer_name(self.get())) }
    }

    /// The magnitude of the serial number, big-endian.
    pub fn serial(&self) -> Vec<u8> {
        // SAFETY: Every certificate has this field.
        unsafe { ffi::content(sys::X509_get0_serialNumber(self.get())) }
    }

    /// The SubjectPublicKeyInfo in DER.
    pub fn public_key(&self) -> Option<Vec<u8>> {
        // SAFETY: Every certificate has this field.
        unsafe {
            ffi::written(|out| sys::i2d_X509_PUBKEY(sys::X509_get_X509_PUBKEY(self.get()), out))
        }
    }

    /// The start and the end of the validity period, in seconds since 1970.
    pub fn validity_s(&self) -> Option<(i64, i64)> {
        let (mut start, mut end) = (0, 0);
        // SAFETY: Every certificate has these fields.
        let is_valid = unsafe {
            sys::ASN1_TIME_to_posix(sys::X509_get0_notBefore(self.get()), &mut start) == 1
                && sys::ASN1_TIME_to_posix(sys::X509_get0_notAfter(self.get()), &mut end) == 1
        };
        is_valid.then_some((start, end))
    }

    /// All extensions.
    pub fn extensions(&self) -> Vec<Extension> {
        // SAFETY: The stack and its items are part of the certificate. The results are copies.
        unsafe {
            let all =
                ffi::items::<sys::X509_EXTENSION>(sys::X509_get0_extensions(self.get()).cast());
            let all = all.into_iter().map(|it| Extension {
                oid: ffi::oid(sys::X509_EXTENSION_get_object(it)),
                value: ffi::content(sys::X509_EXTENSION_get_data(it)),
                is_unsupported: sys::X509_EXTENSION_get_critical(it) == 1
                    && sys::X509_supported_extension(it) == 0,
            });
            all.collect()
        }
    }

    /// The host names, addresses and URIs among the subject alternative names.
    pub fn alternative_names(&self) -> Vec<AlternativeName> {
        // SAFETY: This extension decodes to new GENERAL_NAMES, which outlive the loop. The value
        // is read as a string only for the three types that are strings.
        unsafe {
            let names = sys::X509_get_ext_d2i(
                self.get(),
                sys::NID_subject_alt_name,
                null_mut(),
                null_mut(),
            );
            let Some(names) = Owned::new(names.cast(), sys::GENERAL_NAMES_free) else {
                return Vec::new();
            };
            let decode = |name: *mut sys::GENERAL_NAME| {
                let mut kind = -1;
                let value = sys::GENERAL_NAME_get0_value(name, &mut kind);
                let bytes = || ffi::content(value.cast());
                let text = || String::from_utf8_lossy(&bytes()).into_owned();
                match kind {
                    sys::GEN_DNS => Some(AlternativeName::Dns(text())),
                    sys::GEN_URI => Some(AlternativeName::Uri(text())),
                    sys::GEN_IPADD => address(&bytes()).map(AlternativeName::Ip),
                    _ => None,
                }
            };
            ffi::items(names.get().cast())
                .into_iter()
                .filter_map(decode)
                .collect()
        }
    }

    fn has_flag(&self, flag: i32) -> bool {
        // SAFETY: The certificate is valid.
        unsafe { sys::X509_get_extension_flags(self.get()) & flag as u32 != 0 }
    }

    /// Whether an extension that the validator knows is malformed.
    pub fn has_invalid_extension(&self) -> bool {
        self.has_flag(sys::EXFLAG_INVALID)
    }

    /// Whether the certificate is X.509 version 1, which has no extensions.
    pub fn is_version_1(&self) -> bool {
        self.has_flag(sys::EXFLAG_V1)
    }

    /// Whether the validator treats the certificate as self-signed. The signature is not checked.
    pub fn looks_self_signed(&self) -> bool {
        self.has_flag(sys::EXFLAG_SS)
    }

    /// Whether the certificate is a CA. A self-issued version 1 certificate counts as a CA.
    pub fn is_ca(&self) -> bool {
        // SAFETY: The certificate is valid.
        unsafe { sys::X509_check_ca(self.get()) == 1 }
    }

    /// The pathLenConstraint.
    pub fn path_length_max(&self) -> Option<usize> {
        // SAFETY: The certificate is valid.
        unsafe { sys::X509_get_pathlen(self.get()) }.try_into().ok()
    }

    /// Whether the keyUsage extension is absent or includes digitalSignature.
    pub fn allows_signatures(&self) -> bool {
        // SAFETY: The certificate is valid.
        unsafe {
            sys::X509_get_key_usage(self.get()) & sys::X509v3_KU_DIGITAL_SIGNATURE as u32 != 0
        }
    }

    /// Whether the certificate's issuer name and authorityKeyIdentifier match `ca`.
    pub fn refers_to(&self, ca: &Certificate) -> bool {
        // SAFETY: Both certificates are valid.
        unsafe { sys::X509_check_issued(ca.get(), self.get()) == sys::X509_V_OK }
    }

    /// Verifies the signature, whatever the strength of its algorithm.
    pub fn is_signed_by(&self, ca: &Certificate) -> bool {
        // SAFETY: The key is part of `ca`.
        unsafe {
            let key = sys::X509_get0_pubkey(ca.get());
            !key.is_null() && sys::X509_verify(self.get(), key) == 1
        }
    }

    /// Whether the certificate is valid for `host`, a DNS name or an IP address. If it has no DNS
    /// alternative name and `allows_common_name` is set, its common names are matched instead.
    pub fn is_for_host(&self, host: &str, allows_common_name: bool) -> bool {
        // SAFETY: The length is that of the slice.
        let has_address =
            |it: &[u8]| unsafe { sys::X509_check_ip(self.get(), it.as_ptr(), it.len(), 0) == 1 };
        let flags = host_flags(allows_common_name);
        match host.parse() {
            Ok(IpAddr::V4(address)) => has_address(&address.octets()),
            Ok(IpAddr::V6(address)) => has_address(&address.octets()),
            // To AWS-LC, length 0 means a C string, and a leading dot means any subdomain.
            Err(_) if host.is_empty() || host.starts_with('.') => false,
            // SAFETY: The length is that of `host`, and is not 0.
            Err(_) => unsafe {
                sys::X509_check_host(
                    self.get(),
                    host.as_ptr().cast(),
                    host.len(),
                    flags,
                    null_mut(),
                ) == 1
            },
        }
    }
}

pub(crate) fn host_flags(uses_common_name: bool) -> u32 {
    if uses_common_name {
        0
    } else {
        sys::X509_CHECK_FLAG_NEVER_CHECK_SUBJECT as u32
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}
