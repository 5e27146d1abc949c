//! A view of the ASN.1 elements that `x509-parser`'s decoder finds. It accepts BER, because some
//! tools write PKCS#12 with indefinite lengths.

use x509_parser::asn1_rs::{Any, FromBer, Oid};

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const CONSTRUCTED: u8 = 0x20;
/// Maximum length of an OID, because formatting an OID takes quadratic time.
const OID_LENGTH_MAX: usize = 64;

/// The bytes are not the expected structure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Malformed;

#[derive(Clone, Copy)]
pub(crate) struct Element<'a> {
    /// The first identifier octet: class, constructed bit and number.
    pub tag: u8,
    pub content: &'a [u8],
    /// The whole encoding, with tag and length.
    pub raw: &'a [u8],
}

impl<'a> Element<'a> {
    /// Parses exactly one element.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Element<'a>, Malformed> {
        match Element::split(bytes)? {
            (element, []) => Ok(element),
            _ => Err(Malformed),
        }
    }

    /// Returns the first element and the remaining bytes.
    pub(crate) fn split(bytes: &'a [u8]) -> Result<(Element<'a>, &'a [u8]), Malformed> {
        let (rest, any) = Any::from_ber(bytes).map_err(|_| Malformed)?;
        let element = Element {
            tag: *bytes.first().ok_or(Malformed)?,
            content: any.data,
            raw: &bytes[..bytes.len() - rest.len()],
        };
        Ok((element, rest))
    }

    pub(crate) fn children(self) -> Result<Vec<Element<'a>>, Malformed> {
        if self.tag & CONSTRUCTED == 0 {
            return Err(Malformed);
        }
        let (mut children, mut bytes) = (Vec::new(), self.content);
        while !bytes.is_empty() {
            let (child, rest) = Element::split(bytes)?;
            children.push(child);
            bytes = rest;
        }
        Ok(children)
    }

    /// The first `N` children. Optional fields may follow them.
    pub(crate) fn fields<const N: usize>(self) -> Result<[Element<'a>; N], Malformed> {
        self.children()?.first_chunk().copied().ok_or(Malformed)
    }

    /// The content, if the element has this tag.
    pub(crate) fn expect(self, tag: u8) -> Result<&'a [u8], Malformed> {
        (self.tag == tag).then_some(self.content).ok_or(Malformed)
    }

    pub(crate) fn oid(self) -> Result<String, Malformed> {
        dotted(self.expect(OID)?)
    }

    pub(crate) fn number(self) -> Result<u32, Malformed> {
        let bytes = self.expect(INTEGER)?;
        if bytes.first().is_none_or(|first| *first >= 0x80) {
            return Err(Malformed);
        }
        let push = |sum: u32, byte: &u8| Some(sum.checked_mul(256)? | u32::from(*byte));
        bytes.iter().try_fold(0, push).ok_or(Malformed)
    }

    /// The content of an octet string, which BER may split into chunks.
    pub(crate) fn octets(self) -> Result<Vec<u8>, Malformed> {
        if self.tag & CONSTRUCTED == 0 {
            return Ok(self.content.to_vec());
        }
        let chunks = self.children()?.into_iter();
        let chunks = chunks.map(|chunk| chunk.expect(OCTET_STRING));
        Ok(chunks.collect::<Result<Vec<_>, _>>()?.concat())
    }
}

/// Formats the content of an OID, such as `2.5.29.19`.
pub(crate) fn dotted(content: &[u8]) -> Result<String, Malformed> {
    let is_complete = content.last().is_some_and(|last| *last < 0x80);
    if !is_complete || content.len() > OID_LENGTH_MAX {
        return Err(Malformed);
    }
    Ok(Oid::new(content.into()).to_id_string())
}

/// An integer without leading zeros, so that equal numbers have equal bytes.
pub(crate) fn magnitude(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().copied().skip_while(|it| *it == 0).collect()
}
