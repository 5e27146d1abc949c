//! The codec for messages that kafka-protocol lacks. [`structures!`] generates both the decoder and
//! the encoder from one list of fields. All versions of these messages are flexible versions.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::protocol::buf::ByteBuf;

use crate::wire::{Malformed, Reader, Writer};

pub(crate) trait Value: Sized {
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Self, Malformed>;
    fn write(&self, writer: &mut Writer, version: i16);
}

pub(crate) trait NullableValue: Value {
    fn read_nullable(reader: &mut Reader<'_>, version: i16) -> Result<Option<Self>, Malformed>;
    fn write_nullable(value: Option<&Self>, writer: &mut Writer, version: i16);
}

impl<T: NullableValue> Value for Option<T> {
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Option<T>, Malformed> {
        T::read_nullable(reader, version)
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        T::write_nullable(self.as_ref(), writer, version);
    }
}

macro_rules! integers {
    ($($type:ident)+) => {$(
        impl Value for $type {
            fn read(reader: &mut Reader<'_>, _version: i16) -> Result<$type, Malformed> {
                reader.$type()
            }

            fn write(&self, writer: &mut Writer, _version: i16) {
                writer.$type(*self);
            }
        }
    )+};
}

integers! { i8 i16 i32 i64 }

impl Value for u16 {
    fn read(reader: &mut Reader<'_>, _version: i16) -> Result<u16, Malformed> {
        Ok(reader.i16()? as u16)
    }

    fn write(&self, writer: &mut Writer, _version: i16) {
        writer.i16(*self as i16);
    }
}

impl Value for bool {
    fn read(reader: &mut Reader<'_>, _version: i16) -> Result<bool, Malformed> {
        Ok(reader.i8()? != 0)
    }

    fn write(&self, writer: &mut Writer, _version: i16) {
        writer.i8(i8::from(*self));
    }
}

impl Value for StrBytes {
    fn read(reader: &mut Reader<'_>, _version: i16) -> Result<StrBytes, Malformed> {
        reader.string()
    }

    fn write(&self, writer: &mut Writer, _version: i16) {
        writer.string(self);
    }
}

impl NullableValue for StrBytes {
    fn read_nullable(
        reader: &mut Reader<'_>,
        _version: i16,
    ) -> Result<Option<StrBytes>, Malformed> {
        reader.nullable_string()
    }

    fn write_nullable(value: Option<&StrBytes>, writer: &mut Writer, _version: i16) {
        writer.nullable_string(value.map(StrBytes::as_str));
    }
}

impl<T: Value> Value for Vec<T> {
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Vec<T>, Malformed> {
        reader.array(|reader| T::read(reader, version))
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        writer.array(self, |writer, value| value.write(writer, version));
    }
}

impl<T: Value> NullableValue for Vec<T> {
    fn read_nullable(reader: &mut Reader<'_>, version: i16) -> Result<Option<Vec<T>>, Malformed> {
        reader.nullable_array(|reader| T::read(reader, version))
    }

    fn write_nullable(value: Option<&Vec<T>>, writer: &mut Writer, version: i16) {
        let elements = value.map(Vec::as_slice);
        writer.nullable_array(elements, |writer, value| value.write(writer, version));
    }
}

/// Fields of later versions, by tag.
pub(crate) type TaggedFields = BTreeMap<i32, Bytes>;

/// Reads the tagged fields at the end of a structure.
pub(crate) fn read_tags(reader: &mut Reader<'_>) -> Result<TaggedFields, Malformed> {
    let mut fields = TaggedFields::new();
    reader.tags(|tag, content| {
        fields.insert(tag as i32, content.rest());
        Ok(())
    })?;
    Ok(fields)
}

/// Writes the tagged fields at the end of a structure.
pub(crate) fn write_tags(fields: &TaggedFields, writer: &mut Writer) {
    writer.tag_count(fields.len());
    for (tag, content) in fields {
        writer.tag_header(*tag as u32, content.len());
        writer.buffer().extend_from_slice(content);
    }
}

/// Defines structures by their fields in order: `name: type;`, or `name: type => versions;`.
macro_rules! structures {
    (@has $version:ident) => { true };
    (@has $version:ident $versions:expr) => { $versions.contains(&$version) };
    ($(
        $(#[$doc:meta])*
        $name:ident {
            $($(#[$field_doc:meta])* $field:ident: $type:ty $(=> $versions:expr)?;)+
        }
    )+) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)+
            /// Fields of later versions, by tag.
            pub unknown_tagged_fields: std::collections::BTreeMap<i32, bytes::Bytes>,
        }

        impl $crate::message_codec::Value for $name {
            fn read(
                reader: &mut $crate::wire::Reader<'_>,
                version: i16,
            ) -> Result<$name, $crate::wire::Malformed> {
                Ok($name {
                    $($field: if $crate::message_codec::structures!(@has version $($versions)?) {
                        $crate::message_codec::Value::read(reader, version)?
                    } else {
                        Default::default()
                    },)+
                    unknown_tagged_fields: $crate::message_codec::read_tags(reader)?,
                })
            }

            fn write(&self, writer: &mut $crate::wire::Writer, version: i16) {
                $(if $crate::message_codec::structures!(@has version $($versions)?) {
                    $crate::message_codec::Value::write(&self.$field, writer, version);
                })+
                $crate::message_codec::write_tags(&self.unknown_tagged_fields, writer);
            }
        }

        impl $crate::message_codec::NullableValue for $name {
            fn read_nullable(
                reader: &mut $crate::wire::Reader<'_>,
                version: i16,
            ) -> Result<Option<$name>, $crate::wire::Malformed> {
                match reader.i8()? {
                    1 => $crate::message_codec::Value::read(reader, version).map(Some),
                    _ => Ok(None),
                }
            }

            fn write_nullable(
                value: Option<&$name>,
                writer: &mut $crate::wire::Writer,
                version: i16,
            ) {
                writer.i8(if value.is_some() { 1 } else { -1 });
                if let Some(value) = value {
                    $crate::message_codec::Value::write(value, writer, version);
                }
            }
        }
    )+};
}
pub(crate) use structures;

/// Encodes a message.
pub(crate) fn encode(message: &impl Value, version: i16) -> BytesMut {
    let mut writer = Writer::new();
    writer.set_flexible(true);
    message.write(&mut writer, version);
    writer.buffer().split()
}

/// Decodes a message from the front of `buffer`. For a request, `request_guard` has already bounded
/// the number of elements.
pub(crate) fn decode<T: Value>(buffer: &mut impl ByteBuf, version: i16) -> Result<T, Malformed> {
    let length = buffer.remaining();
    let body = buffer.peek_bytes(0..length);
    let mut reader = Reader::of_response(&body);
    let message = T::read(&mut reader, version)?;
    buffer.advance(reader.position());
    Ok(message)
}
