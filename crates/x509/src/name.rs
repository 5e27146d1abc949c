//! Distinguished names, as the validator decodes and compares them.

use std::marker::PhantomData;

use aws_lc_sys as sys;

use crate::ffi;

/// A name inside a certificate or CRL. Equality ignores string types, ASCII case and extra spaces.
#[derive(Clone, Copy)]
pub struct Name<'a>(*mut sys::X509_NAME, PhantomData<&'a ()>);

/// An attribute of a name.
#[derive(Clone, Debug)]
pub struct Attribute {
    /// The index of its relative distinguished name, which can have several attributes.
    pub part: i32,
    /// The type, as the content of an OID's encoding.
    pub oid: Vec<u8>,
    /// The value with its tag and length.
    pub der: Vec<u8>,
    /// The value without its tag and length.
    pub content: Vec<u8>,
    /// The value as the validator reads it, if it is a string.
    pub text: Option<String>,
}

impl<'a> Name<'a> {
    /// # Safety
    /// `name` was parsed, and stays valid and unmodified for `'a`.
    pub(crate) unsafe fn new(name: *mut sys::X509_NAME) -> Name<'a> {
        Name(name, PhantomData)
    }

    /// Returns the name in DER.
    pub fn der(self) -> Option<Vec<u8>> {
        // SAFETY: The name is valid. A parsed name has a cached encoding, so this only reads.
        unsafe { ffi::written(|out| sys::i2d_X509_NAME(self.0, out)) }
    }

    /// The attributes, the most specific last.
    pub fn attributes(self) -> Option<Vec<Attribute>> {
        // SAFETY: The name is valid, the indexes are in range, and all results are copies.
        unsafe {
            let attribute = |at| {
                let entry = sys::X509_NAME_get_entry(self.0, at);
                let value = sys::X509_NAME_ENTRY_get_data(entry);
                let text = ffi::written(|out| sys::ASN1_STRING_to_UTF8(out, value));
                Some(Attribute {
                    part: sys::X509_NAME_ENTRY_set(entry),
                    oid: ffi::oid(sys::X509_NAME_ENTRY_get_object(entry)),
                    der: ffi::written(|out| sys::i2d_ASN1_PRINTABLE(value, out))?,
                    content: ffi::content(value),
                    text: text.and_then(|it| String::from_utf8(it).ok()),
                })
            };
            (0..sys::X509_NAME_entry_count(self.0))
                .map(attribute)
                .collect()
        }
    }
}

impl PartialEq for Name<'_> {
    fn eq(&self, other: &Self) -> bool {
        // SAFETY: Both names are valid. Parsing cached their canonical forms, so this only reads.
        unsafe { sys::X509_NAME_cmp(self.0, other.0) == 0 }
    }
}
