//! Validates one certification path with `X509_verify_cert`.

use std::ffi::{CStr, c_int, c_ulong};
use std::{fmt, ptr};

use aws_lc_sys as sys;

use crate::certificate::{Certificate, host_flags};
use crate::crl::Crl;
use crate::ffi::{self, Owned};

const FLAGS: c_int = sys::X509_V_FLAG_PARTIAL_CHAIN
    | sys::X509_V_FLAG_POLICY_CHECK
    | sys::X509_V_FLAG_CRL_CHECK
    | sys::X509_V_FLAG_CRL_CHECK_ALL
    | sys::X509_V_FLAG_CB_ISSUER_CHECK;
/// The slot of a context that is reserved for the application.
const APP_DATA: c_int = 0;

/// The role that a certificate authenticates in a TLS connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A TLS client.
    Client,
    /// A TLS server.
    Server,
}

impl Purpose {
    /// Whether the extendedKeyUsage is absent, or has this purpose or anyExtendedKeyUsage.
    pub fn is_among_usages_of(self, certificate: &Certificate) -> bool {
        let own = match self {
            Purpose::Client => sys::XKU_SSL_CLIENT,
            Purpose::Server => sys::XKU_SSL_SERVER,
        };
        // SAFETY: The certificate is valid.
        let usages = unsafe { sys::X509_get_extended_key_usage(certificate.get()) };
        usages & (own | sys::XKU_ANYEKU) as u32 != 0
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Purpose::Client => "clientAuth",
            Purpose::Server => "serverAuth",
        })
    }
}

/// AWS-LC's `X509_V_ERR` codes, in groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "`Fault::of` lists the codes")]
pub enum Fault {
    Expired,
    NotYetValid,
    Purpose,
    CriticalExtension,
    PathLength,
    NameConstraints,
    Policy,
    IssuerNotFound,
    IssuerSerial,
    Revoked,
    NoCrl,
    CrlDates,
    CrlKeyUsage,
    CrlCriticalExtension,
    CrlSignature,
    /// Any other code, with AWS-LC's description.
    Other(&'static str),
}

impl Fault {
    fn of(code: c_int) -> Fault {
        match code {
            sys::X509_V_ERR_CERT_HAS_EXPIRED => Fault::Expired,
            sys::X509_V_ERR_CERT_NOT_YET_VALID => Fault::NotYetValid,
            sys::X509_V_ERR_INVALID_PURPOSE => Fault::Purpose,
            sys::X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION => Fault::CriticalExtension,
            sys::X509_V_ERR_PATH_LENGTH_EXCEEDED => Fault::PathLength,
            sys::X509_V_ERR_PERMITTED_VIOLATION
            | sys::X509_V_ERR_EXCLUDED_VIOLATION
            | sys::X509_V_ERR_UNSUPPORTED_CONSTRAINT_TYPE
            | sys::X509_V_ERR_UNSUPPORTED_NAME_SYNTAX => Fault::NameConstraints,
            sys::X509_V_ERR_NO_EXPLICIT_POLICY => Fault::Policy,
            sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
            | sys::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
            | sys::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN => Fault::IssuerNotFound,
            sys::X509_V_ERR_AKID_ISSUER_SERIAL_MISMATCH => Fault::IssuerSerial,
            sys::X509_V_ERR_CERT_REVOKED => Fault::Revoked,
            sys::X509_V_ERR_UNABLE_TO_GET_CRL | sys::X509_V_ERR_DIFFERENT_CRL_SCOPE => Fault::NoCrl,
            sys::X509_V_ERR_CRL_HAS_EXPIRED | sys::X509_V_ERR_CRL_NOT_YET_VALID => Fault::CrlDates,
            sys::X509_V_ERR_KEYUSAGE_NO_CRL_SIGN => Fault::CrlKeyUsage,
            sys::X509_V_ERR_UNHANDLED_CRITICAL_CRL_EXTENSION => Fault::CrlCriticalExtension,
            sys::X509_V_ERR_CRL_SIGNATURE_FAILURE => Fault::CrlSignature,
            _ => {
                // SAFETY: The function returns a string literal for every number.
                let text =
                    unsafe { CStr::from_ptr(sys::X509_verify_cert_error_string(code.into())) };
                Fault::Other(text.to_str().unwrap_or_default())
            }
        }
    }
}

/// A defect that the validator reports.
#[derive(Clone, Copy, Debug)]
pub struct Finding {
    /// The kind of defect.
    pub fault: Fault,
    /// The certificate's position in the path; 0 if the finding is about the whole path.
    pub depth: usize,
}

/// The input of the validator.
pub struct Validation<'a> {
    /// The path from the leaf to the trust anchor. Only the last certificate is trusted.
    pub path: &'a [&'a Certificate],
    /// The CRLs. If several are equally suitable, the validator uses the first.
    pub crls: &'a [&'a Crl],
    /// The purpose of the leaf certificate.
    pub purpose: Purpose,
    /// Whether DNS name constraints apply to the common names of a leaf without DNS names.
    pub constrains_common_name: bool,
    /// The validation time, in seconds since 1970.
    pub now_s: i64,
    /// Whether validation continues after a finding. A panic here aborts the process.
    pub tolerates: &'a dyn Fn(Finding) -> bool,
}

impl Validation<'_> {
    /// Succeeds if AWS-LC accepts exactly this path. Returns the finding that was not tolerated.
    pub fn run(&self) -> Result<(), Finding> {
        let failure = |code, depth| {
            Err(Finding {
                fault: Fault::of(code),
                depth,
            })
        };
        match self.path.iter().position(|it| it.has_invalid_extension()) {
            Some(depth) => failure(sys::X509_V_ERR_INVALID_EXTENSION, depth),
            None => self
                .try_run()
                .unwrap_or_else(|| failure(sys::X509_V_ERR_UNSPECIFIED, 0)),
        }
    }

    /// `None` if the path is empty, an allocation fails, or AWS-LC validated another path.
    fn try_run(&self) -> Option<Result<(), Finding>> {
        let path: Vec<_> = self.path.iter().map(|it| it.get()).collect();
        let (anchor, below) = path.split_last()?;
        let trusted = ffi::stack([*anchor])?;
        let untrusted = ffi::stack(below.iter().skip(1).copied())?;
        let crls = ffi::stack(self.crls.iter().map(|it| it.get()))?;
        let purpose = match self.purpose {
            Purpose::Client => sys::X509_PURPOSE_SSL_CLIENT,
            Purpose::Server => sys::X509_PURPOSE_SSL_SERVER,
        };
        let check = |status: c_int| (status == 1).then_some(());
        // SAFETY: The context borrows the store, the stacks and `self`, even in the `set0`
        // functions. It is declared last, so it is freed first. The policy's OID is static.
        unsafe {
            // Without an explicit anyPolicy, the policy check reports "out of memory".
            let policies = ffi::stack([sys::OBJ_nid2obj(sys::NID_any_policy)])?;
            let store = Owned::new(sys::X509_STORE_new(), sys::X509_STORE_free)?;
            let owned = Owned::new(sys::X509_STORE_CTX_new(), sys::X509_STORE_CTX_free)?;
            let context = owned.get();
            check(sys::X509_STORE_CTX_init(
                context,
                store.get(),
                path[0],
                untrusted.get().cast(),
            ))?;
            sys::X509_STORE_CTX_set0_trusted_stack(context, trusted.get().cast());
            sys::X509_STORE_CTX_set0_crls(context, crls.get().cast());
            sys::X509_STORE_CTX_set_flags(context, FLAGS as c_ulong);
            sys::X509_STORE_CTX_set_time_posix(context, 0, self.now_s);
            check(sys::X509_STORE_CTX_set_purpose(context, purpose))?;
            let parameters = sys::X509_STORE_CTX_get0_param(context);
            check(sys::X509_VERIFY_PARAM_set1_policies(
                parameters,
                policies.get().cast(),
            ))?;
            sys::X509_VERIFY_PARAM_set_hostflags(
                parameters,
                host_flags(self.constrains_common_name),
            );
            let this = ptr::from_ref(self).cast_mut().cast();
            check(sys::X509_STORE_CTX_set_ex_data(context, APP_DATA, this))?;
            sys::X509_STORE_CTX_set_verify_cb(context, Some(callback));
            if sys::X509_verify_cert(context) != 1 {
                return Some(Err(self.finding(context)));
            }
            let validated = ffi::items::<sys::X509>(sys::X509_STORE_CTX_get0_chain(context).cast());
            (validated == path).then_some(Ok(()))
        }
    }

    fn depth_of(&self, certificate: *mut sys::X509) -> Option<usize> {
        self.path.iter().position(|it| it.get() == certificate)
    }

    /// # Safety
    /// `context` is valid.
    unsafe fn finding(&self, context: *mut sys::X509_STORE_CTX) -> Finding {
        // SAFETY: The certificate's address is only compared.
        unsafe {
            Finding {
                fault: Fault::of(sys::X509_STORE_CTX_get_error(context)),
                depth: self
                    .depth_of(sys::X509_STORE_CTX_get_current_cert(context))
                    .unwrap_or(0),
            }
        }
    }
}

/// AWS-LC calls this for each finding, and for each CA that it rejects as an issuer.
unsafe extern "C" fn callback(is_ok: c_int, context: *mut sys::X509_STORE_CTX) -> c_int {
    if is_ok == 1 {
        return 1;
    }
    // SAFETY: `try_run` stored a reference to its `Validation`, and is still running.
    unsafe {
        let validation =
            &*sys::X509_STORE_CTX_get_ex_data(context, APP_DATA).cast::<Validation<'_>>();
        let finding = validation.finding(context);
        let issuer = validation.depth_of(sys::X509_STORE_CTX_get0_current_issuer(context));
        let is_off_path = finding.fault == Fault::IssuerSerial && issuer != Some(finding.depth + 1);
        c_int::from(!is_off_path && (validation.tolerates)(finding))
    }
}
