//! A client for the REST API of Confluent Schema Registry, which drave, Apicurio, Karapace and
//! Redpanda implement too.
//!
//! - A [`Transport`] carries requests: [`HttpTransport`], or a direct call within a broker.
//! - [`Client`] has a method for each request.
//! - [`Decoder`] decodes records to JSON, and caches their schemas.
//! - [`FieldDecoder`] also checks that a schema belongs to the record's topic.
//! - [`copy`] copies one registry into another, with the same ids.

mod client;
pub mod copy;
mod decoder;
mod error;
mod field;
mod field_decoder;
mod http_transport;
mod model;
mod references;
#[cfg(test)]
mod testing;
mod transport;

pub use self::client::{Client, Deleted, Deletion};
pub use self::decoder::{
    Decoded, Decoder, DecoderLimits, Framed, KEY_HEADER, Parse, Problem, VALUE_HEADER,
};
pub use self::error::{ApiError, is_outage, optional};
pub use self::field::Field;
pub use self::field_decoder::FieldDecoder;
pub use self::http_transport::{HttpTransport, basic_authorization};
pub use self::model::{COMPATIBILITY_LEVEL, Config, Definition, Reference, Verdict, Version};
pub use self::transport::Transport;
