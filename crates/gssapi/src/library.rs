//! Loads the library, and declares its types and functions (RFC 2744, and MIT's `gssapi_ext.h`).

use std::ffi::{c_char, c_int, c_void};
use std::sync::OnceLock;

use crate::error::Error;

const FILE: &str = "libgssapi_krb5.so.2";

/// An opaque pointer of the library. Null means none.
pub(crate) type Handle = *mut c_void;

/// `gss_buffer_desc`.
#[repr(C)]
pub(crate) struct Buffer {
    pub(crate) length: usize,
    pub(crate) value: *const u8,
}

/// `gss_OID_desc`.
#[repr(C)]
pub(crate) struct Oid {
    pub(crate) length: u32,
    pub(crate) elements: *const u8,
}

/// `gss_OID_set_desc`.
#[repr(C)]
pub(crate) struct OidSet {
    pub(crate) count: usize,
    pub(crate) elements: *const Oid,
}

/// `gss_key_value_set_desc`. An element is a key and a value.
#[repr(C)]
pub(crate) struct Store {
    pub(crate) count: u32,
    pub(crate) elements: *const [*const c_char; 2],
}

macro_rules! functions {
    ($($name:ident($($argument:ty),*) $(-> $result:ty)?;)+) => {
        /// The functions of the loaded library, which is never unloaded.
        pub(crate) struct Library {
            $(pub(crate) $name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)+
        }

        fn load() -> Result<Library, libloading::Error> {
            // SAFETY: The library's initializers have no preconditions.
            let loaded = Box::leak(Box::new(unsafe { libloading::Library::new(FILE) }?));
            Ok(Library {
                // SAFETY: Each field has the type that the library's header declares.
                $($name: *unsafe { loaded.get(stringify!($name).as_bytes()) }?,)+
            })
        }
    };
}

// The first argument of a `gss_` function receives the minor status.
functions! {
    gss_import_name(*mut u32, *const Buffer, *const Oid, *mut Handle) -> u32;
    gss_display_name(*mut u32, Handle, *mut Buffer, *mut *const Oid) -> u32;
    gss_display_status(*mut u32, u32, c_int, *const Oid, *mut u32, *mut Buffer) -> u32;
    gss_acquire_cred_from(
        *mut u32, Handle, u32, *const OidSet, c_int, *const Store, *mut Handle, *mut Handle, *mut u32
    ) -> u32;
    gss_accept_sec_context(
        *mut u32, *mut Handle, Handle, *const Buffer, Handle, *mut Handle, *mut *const Oid,
        *mut Buffer, *mut u32, *mut u32, *mut Handle
    ) -> u32;
    gss_init_sec_context(
        *mut u32, Handle, *mut Handle, Handle, *const Oid, u32, u32, Handle, *const Buffer,
        *mut *const Oid, *mut Buffer, *mut u32, *mut u32
    ) -> u32;
    gss_inquire_context(
        *mut u32, Handle, *mut Handle, *mut Handle, *mut u32, *mut *const Oid, *mut u32, *mut c_int,
        *mut c_int
    ) -> u32;
    gss_wrap(*mut u32, Handle, c_int, u32, *const Buffer, *mut c_int, *mut Buffer) -> u32;
    gss_unwrap(*mut u32, Handle, *const Buffer, *mut Buffer, *mut c_int, *mut u32) -> u32;
    gss_release_buffer(*mut u32, *mut Buffer) -> u32;
    gss_release_name(*mut u32, *mut Handle) -> u32;
    gss_release_cred(*mut u32, *mut Handle) -> u32;
    gss_delete_sec_context(*mut u32, *mut Handle, *mut Buffer) -> u32;
    krb5_init_context(*mut Handle) -> i32;
    krb5_free_context(Handle);
    krb5_get_default_realm(Handle, *mut *mut c_char) -> i32;
    krb5_free_default_realm(Handle, *mut c_char);
}

/// Loads the library on first use. A failure is not remembered, because the operator may install
/// the package.
pub(crate) fn library() -> Result<&'static Library, Error> {
    static LIBRARY: OnceLock<Library> = OnceLock::new();
    if let Some(library) = LIBRARY.get() {
        return Ok(library);
    }
    let loaded = load().map_err(|error| Error::Library(error.to_string()))?;
    Ok(LIBRARY.get_or_init(|| loaded))
}
