//! Subscriptions of members that use the classic protocol, read from their protocol metadata.

use bytes::{Buf, Bytes};

use crate::command::MemberRecord;

/// Whether any of the members subscribes to the topic. An unparsable subscription is assumed to
/// include every topic.
pub fn subscribes<'a>(members: impl IntoIterator<Item = &'a MemberRecord>, topic: &str) -> bool {
    let mut subscriptions = members.into_iter().flat_map(|member| &member.protocols);
    subscriptions.any(|(_, metadata)| {
        subscribed_topics(metadata.clone()).is_none_or(|topics| topics.iter().any(|t| t == topic))
    })
}

/// Parses a consumer's subscription: a version, a count, and names with 16-bit lengths.
fn subscribed_topics(mut metadata: Bytes) -> Option<Vec<String>> {
    metadata.try_get_i16().ok()?;
    let count = usize::try_from(metadata.try_get_i32().ok()?).ok()?;
    let mut topics = Vec::new();
    for _ in 0..count {
        let length = usize::from(metadata.try_get_u16().ok()?);
        if length > metadata.remaining() {
            return None;
        }
        topics.push(String::from_utf8(metadata.split_to(length).to_vec()).ok()?);
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_is_parsed_and_a_malformed_one_is_rejected() {
        let metadata = Bytes::from_static(b"\0\x01\0\0\0\x01\0\x06orders\xff\xff\xff\xff");
        assert_eq!(
            subscribed_topics(metadata),
            Some(vec!["orders".to_string()])
        );
        let huge = Bytes::from_static(b"\0\x01\x7f\xff\xff\xff\0\x06ord");
        assert_eq!(subscribed_topics(huge), None);
        assert_eq!(subscribed_topics(Bytes::new()), None);
    }
}
