//! Safe wrappers of the library's names, credentials and security contexts.

use std::ffi::{CStr, CString, c_int};
use std::ptr::{null, null_mut};

use crate::error::Error;
use crate::library::{Buffer, Handle, Library, Oid, OidSet, Store, library};

/// 1.2.840.113554.1.2.2, the Kerberos V5 mechanism.
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
/// The type of a name such as `kafka/host@REALM`.
pub(crate) const PRINCIPAL: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
/// The type of a name such as `kafka@host`.
pub(crate) const HOST_BASED: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";

const COMPLETE: u32 = 0;
const CONTINUE_NEEDED: u32 = 1;
/// The major status whose cause is the minor status.
const FAILURE: u32 = 13 << 16;
const MAJOR_STATUS: c_int = 1;
const MINOR_STATUS: c_int = 2;
const MUTUAL_FLAG: u32 = 2;
const SEQUENCE_FLAG: u32 = 8;
const INTEGRITY_FLAG: u32 = 32;
const ANONYMOUS_FLAG: u32 = 64;
/// The minor status of the error code 0 of RFC 4120.
const KERBEROS_ERRORS: u32 = -1_765_328_384_i32 as u32;
/// The codes for a client or ticket that is not yet valid, a replay, and an unreachable KDC.
const TRANSIENT_ERRORS: [u32; 4] = [21, 33, 34, 156];
/// The minor statuses that are errors of the operating system, such as a lack of file descriptors.
const SYSTEM_ERRORS: std::ops::Range<u32> = 1..4_096;
/// A message can quote names from an unverified ticket.
const MESSAGE_CHARACTERS_MAX: usize = 400;

/// The side of an exchange that uses a credential.
#[derive(Clone, Copy)]
pub(crate) enum Usage {
    Initiate = 1,
    Accept = 2,
}

fn oid(bytes: &'static [u8]) -> Oid {
    Oid {
        length: bytes.len() as u32,
        elements: bytes.as_ptr(),
    }
}

fn input(bytes: &[u8]) -> Buffer {
    Buffer {
        length: bytes.len(),
        value: bytes.as_ptr(),
    }
}

/// Passes `function` a minor status and an output buffer. Returns both statuses and the output.
fn invoke(
    library: &Library,
    function: impl FnOnce(*mut u32, *mut Buffer) -> u32,
) -> (u32, u32, Vec<u8>) {
    let (mut minor, length, value) = (0, 0, null());
    let mut output = Buffer { length, value };
    let major = function(&raw mut minor, &raw mut output);
    if output.value.is_null() {
        return (major, minor, Vec::new());
    }
    // SAFETY: The library has allocated `length` bytes, which are copied before their release.
    let bytes = unsafe {
        let bytes = std::slice::from_raw_parts(output.value, output.length).to_vec();
        (library.gss_release_buffer)(&mut 0, &raw mut output);
        bytes
    };
    (major, minor, bytes)
}

/// Like [`invoke`]. Returns the output, and whether the library needs no further token.
fn call(
    library: &Library,
    function: impl FnOnce(*mut u32, *mut Buffer) -> u32,
) -> Result<(Vec<u8>, bool), Error> {
    let (major, minor, bytes) = invoke(library, function);
    if matches!(major, COMPLETE | CONTINUE_NEEDED) {
        return Ok((bytes, major == COMPLETE));
    }
    // The library keeps the details of a minor status in the thread that had the failure.
    let text = |status, kind| {
        // SAFETY: All pointers are valid for the call, and a null mechanism is allowed.
        let (.., text) = invoke(library, |minor, output| unsafe {
            (library.gss_display_status)(minor, status, kind, null(), &mut 0, output)
        });
        let text = String::from_utf8_lossy(&text).replace(char::is_control, " ");
        text.chars().take(MESSAGE_CHARACTERS_MAX).collect()
    };
    let message: String = match (major, minor) {
        (_, 0) => text(major, MAJOR_STATUS),
        (FAILURE, _) => text(minor, MINOR_STATUS),
        _ => [text(major, MAJOR_STATUS), text(minor, MINOR_STATUS)].join(": "),
    };
    let is_transient = SYSTEM_ERRORS.contains(&minor)
        || TRANSIENT_ERRORS.contains(&minor.wrapping_sub(KERBEROS_ERRORS));
    Err(if is_transient {
        Error::Transient(message)
    } else {
        Error::Refused(message)
    })
}

/// Defines the owner of a handle, which starts as null.
macro_rules! owner {
    ($name:ident, $release:ident $(, $argument:expr)?) => {
        pub(crate) struct $name(&'static Library, Handle);

        // SAFETY: A handle may move between threads. It is not shared, because the type is not Sync.
        unsafe impl Send for $name {}

        impl Drop for $name {
            fn drop(&mut self) {
                if !self.1.is_null() {
                    // SAFETY: The library has created the handle, and this is its only release.
                    unsafe { (self.0.$release)(&mut 0, &raw mut self.1 $(, $argument)?) };
                }
            }
        }
    };
}

owner!(Name, gss_release_name);
owner!(Credential, gss_release_cred);
owner!(Context, gss_delete_sec_context, null_mut());

impl Name {
    pub(crate) fn parse(text: &str, kind: &'static [u8]) -> Result<Name, Error> {
        let library = library()?;
        let mut name = Name(library, null_mut());
        // SAFETY: All pointers are valid for the call, and the library copies the inputs.
        call(library, |minor, _| unsafe {
            (library.gss_import_name)(minor, &input(text.as_bytes()), &oid(kind), &raw mut name.1)
        })?;
        Ok(name)
    }

    fn text(&self) -> Result<String, Error> {
        // SAFETY: The handle is valid or null, for which the library returns an error.
        let (text, _) = call(self.0, |minor, output| unsafe {
            (self.0.gss_display_name)(minor, self.1, output, null_mut())
        })?;
        String::from_utf8(text).map_err(|_| Error::Protocol("the principal is not valid UTF-8"))
    }
}

impl Credential {
    /// Acquires Kerberos credentials, and none for other mechanisms such as SPNEGO. `store` has the
    /// locations of the keytab and the caches.
    pub(crate) fn acquire(
        principal: Option<&str>,
        usage: Usage,
        store: &[(&CStr, String)],
    ) -> Result<Credential, Error> {
        let library = library()?;
        let unusable = |error: &dyn ToString| Error::Credentials(error.to_string());
        let name = principal.map(|it| Name::parse(it, PRINCIPAL)).transpose();
        let name = name.map_err(|error| unusable(&error))?;
        let values = store.iter().map(|(_, value)| CString::new(&value[..]));
        let values = (values.collect::<Result<Vec<_>, _>>()).map_err(|error| unusable(&error))?;
        let pairs = store.iter().zip(&values);
        let pairs: Vec<_> = pairs
            .map(|(it, value)| [it.0.as_ptr(), value.as_ptr()])
            .collect();
        let store = Store {
            count: pairs.len() as u32,
            elements: pairs.as_ptr(),
        };
        let kerberos = oid(KERBEROS);
        let mechanisms = OidSet {
            count: 1,
            elements: &raw const kerberos,
        };
        let mut credential = Credential(library, null_mut());
        // SAFETY: All inputs outlive the call. The name, the store and the last two outputs may be
        // null.
        let acquired = call(library, |minor, _| unsafe {
            (library.gss_acquire_cred_from)(
                minor,
                name.as_ref().map_or(null_mut(), |it| it.1),
                u32::MAX,
                &raw const mechanisms,
                usage as c_int,
                if pairs.is_empty() {
                    null()
                } else {
                    &raw const store
                },
                &raw mut credential.1,
                null_mut(),
                null_mut(),
            )
        });
        match acquired {
            Ok(_) => Ok(credential),
            Err(Error::Refused(reason)) => Err(Error::Credentials(reason)),
            Err(error) => Err(error),
        }
    }
}

impl Context {
    pub(crate) fn new() -> Result<Context, Error> {
        Ok(Context(library()?, null_mut()))
    }

    /// Processes a client's token. Returns the reply and, once it is verified, the client's name.
    pub(crate) fn accept(
        &mut self,
        credential: &Credential,
        token: &[u8],
    ) -> Result<(Vec<u8>, Option<String>), Error> {
        let (library, mut flags) = (self.0, 0);
        let mut client = Name(library, null_mut());
        // SAFETY: The handles are valid, or null for a new context. The channel bindings and the
        // outputs for the mechanism, the lifetime and delegated credentials may be null.
        let (reply, is_complete) = call(library, |minor, output| unsafe {
            (library.gss_accept_sec_context)(
                minor,
                &raw mut self.1,
                credential.1,
                &input(token),
                null_mut(),
                &raw mut client.1,
                null_mut(),
                output,
                &raw mut flags,
                null_mut(),
                null_mut(),
            )
        })?;
        if flags & ANONYMOUS_FLAG != 0 {
            return Err(Error::Protocol("anonymous tickets are not accepted"));
        }
        Ok((reply, is_complete.then(|| client.text()).transpose()?))
    }

    /// Processes a server's token, which is empty at first. Returns the next token, and whether the
    /// server is verified.
    pub(crate) fn initiate(
        &mut self,
        credential: &Credential,
        server: &Name,
        token: &[u8],
    ) -> Result<(Vec<u8>, bool), Error> {
        let library = self.0;
        // SAFETY: The handles are valid, or null for a new context. The channel bindings and the
        // outputs for the mechanism, the flags and the lifetime may be null.
        call(library, |minor, output| unsafe {
            (library.gss_init_sec_context)(
                minor,
                credential.1,
                &raw mut self.1,
                server.1,
                &oid(KERBEROS),
                MUTUAL_FLAG | SEQUENCE_FLAG | INTEGRITY_FLAG,
                0,
                null_mut(),
                &input(token),
                null_mut(),
                output,
                null_mut(),
                null_mut(),
            )
        })
    }

    /// The principal whose key has decrypted the client's ticket.
    pub(crate) fn server(&self) -> Result<String, Error> {
        let mut server = Name(self.0, null_mut());
        // SAFETY: The handle is valid or null, for which the library returns an error. Every output
        // may be null.
        call(self.0, |minor, _| unsafe {
            (self.0.gss_inquire_context)(
                minor,
                self.1,
                null_mut(),
                &raw mut server.1,
                null_mut(),
                null_mut(),
                null_mut(),
                null_mut(),
                null_mut(),
            )
        })?;
        server.text()
    }

    /// Signs a message.
    pub(crate) fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, Error> {
        // SAFETY: The handle is valid or null, for which the library returns an error.
        let wrapped = call(self.0, |minor, output| unsafe {
            (self.0.gss_wrap)(minor, self.1, 0, 0, &input(message), null_mut(), output)
        });
        Ok(wrapped?.0)
    }

    /// Verifies a signed message.
    pub(crate) fn verify(&mut self, token: &[u8]) -> Result<Vec<u8>, Error> {
        // Some versions of the library rotate the token in place.
        let mut token = token.to_vec();
        let token = Buffer {
            length: token.len(),
            value: token.as_mut_ptr(),
        };
        // SAFETY: The handle is valid or null, for which the library returns an error.
        let unwrapped = call(self.0, |minor, output| unsafe {
            (self.0.gss_unwrap)(
                minor,
                self.1,
                &raw const token,
                output,
                null_mut(),
                null_mut(),
            )
        });
        Ok(unwrapped?.0)
    }
}

/// The `default_realm` of the Kerberos configuration, if it has one.
pub fn default_realm() -> Result<Option<String>, Error> {
    let (library, mut context, mut realm) = (library()?, null_mut(), null_mut());
    // SAFETY: Each pointer is used only after the call that sets it has succeeded, and is then
    // freed once.
    unsafe {
        if (library.krb5_init_context)(&raw mut context) != 0 {
            let reason = "krb5.conf, or the file in KRB5_CONFIG, is unreadable or invalid";
            return Err(Error::Credentials(reason.to_owned()));
        }
        let name = ((library.krb5_get_default_realm)(context, &raw mut realm) == 0).then(|| {
            let name = CStr::from_ptr(realm).to_string_lossy().into_owned();
            (library.krb5_free_default_realm)(context, realm);
            name
        });
        (library.krb5_free_context)(context);
        Ok(name)
    }
}
