//! Ownership of AWS-LC's objects, and copies of its buffers.

use std::ffi::{c_int, c_long};
use std::ptr::{self, NonNull};
use std::slice;

use aws_lc_sys as sys;

type Free<T> = unsafe extern "C" fn(*mut T);
type Decode<T> = unsafe extern "C" fn(*mut *mut T, *mut *const u8, c_long) -> *mut T;

/// An object that is freed on drop.
#[derive(Debug)]
pub(crate) struct Owned<T>(NonNull<T>, Free<T>);

impl<T> Owned<T> {
    /// # Safety
    /// `object` is null, or the caller owns it and `free` is its destructor.
    pub(crate) unsafe fn new(object: *mut T, free: Free<T>) -> Option<Owned<T>> {
        NonNull::new(object).map(|object| Owned(object, free))
    }

    /// Parses all of `der`.
    ///
    /// # Safety
    /// `decode` is a `d2i` function, and `free` is the destructor of its result.
    pub(crate) unsafe fn parse(der: &[u8], decode: Decode<T>, free: Free<T>) -> Option<Owned<T>> {
        let (mut next, length) = (der.as_ptr(), der.len().try_into().ok()?);
        // SAFETY: `decode` reads at most `length` bytes, and copies those that it keeps.
        let object = unsafe { Owned::new(decode(ptr::null_mut(), &mut next, length), free) };
        object.filter(|_| next == der.as_ptr_range().end)
    }

    pub(crate) fn get(&self) -> *mut T {
        self.0.as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: See `Owned::new`.
        unsafe { (self.1)(self.get()) }
    }
}

/// A `STACK_OF(T)` that does not own its items.
pub(crate) fn stack<T>(
    items: impl IntoIterator<Item = *mut T>,
) -> Option<Owned<sys::OPENSSL_STACK>> {
    // SAFETY: These functions store the pointers without following them.
    unsafe {
        let stack = Owned::new(sys::OPENSSL_sk_new_null(), sys::OPENSSL_sk_free)?;
        let push = |item: *mut T| sys::OPENSSL_sk_push(stack.get(), item.cast()) > 0;
        items.into_iter().all(push).then_some(stack)
    }
}

/// # Safety
/// `stack` is null or a valid `STACK_OF(T)`.
pub(crate) unsafe fn items<T>(stack: *const sys::OPENSSL_STACK) -> Vec<*mut T> {
    // SAFETY: The indexes are in range. A null stack has no items.
    unsafe {
        let indexes = 0..sys::OPENSSL_sk_num(stack);
        indexes
            .map(|at| sys::OPENSSL_sk_value(stack, at).cast())
            .collect()
    }
}

/// # Safety
/// `data` is null or points to `length` bytes.
unsafe fn copy(data: *const u8, length: c_int) -> Vec<u8> {
    match usize::try_from(length) {
        // SAFETY: The caller guarantees the length.
        Ok(length) if !data.is_null() => unsafe { slice::from_raw_parts(data, length) }.to_vec(),
        _ => Vec::new(),
    }
}

/// # Safety
/// `string` is valid.
pub(crate) unsafe fn content(string: *const sys::ASN1_STRING) -> Vec<u8> {
    // SAFETY: The data and the length belong to one string.
    unsafe {
        copy(
            sys::ASN1_STRING_get0_data(string),
            sys::ASN1_STRING_length(string),
        )
    }
}

/// # Safety
/// Like an `i2d` function, `write` allocates a buffer and returns its length, or fails with a
/// negative number.
pub(crate) unsafe fn written(write: impl FnOnce(*mut *mut u8) -> c_int) -> Option<Vec<u8>> {
    let mut buffer = ptr::null_mut();
    let length = write(&mut buffer);
    // SAFETY: After a success, this function owns the buffer.
    (length >= 0).then(|| unsafe {
        let bytes = copy(buffer, length);
        sys::OPENSSL_free(buffer.cast());
        bytes
    })
}

/// The content of an OID's encoding. AWS-LC cannot format OIDs that contain a UUID.
///
/// # Safety
/// `oid` is valid.
pub(crate) unsafe fn oid(oid: *const sys::ASN1_OBJECT) -> Vec<u8> {
    // SAFETY: The data and the length, which is stored as an `int`, belong to one object.
    unsafe { copy(sys::OBJ_get0_data(oid), sys::OBJ_length(oid) as c_int) }
}
