//! Queries the members of a group of any protocol, and their assigned partitions.

use bytes::{Buf, Bytes};
use drave_api::upgrade_fields::group_pause;
use drave_client::{ClientError, Cluster, check, str_bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, GroupId,
};

use super::description::{Description, Member, address};
use super::{GROUP_ID_NOT_FOUND, NO_SUCH_GROUP, call_coordinator, share, streams};

/// Describes the group.
pub async fn describe(cluster: &Cluster, name: &str) -> Result<Description, ClientError> {
    match describe_once(cluster, name).await {
        // The group's protocol can change between two requests, when its first member joins.
        Err(error) if error.code() == Some(GROUP_ID_NOT_FOUND) => {
            describe_once(cluster, name).await
        }
        described => described,
    }
}

/// Tries the describe request of each group protocol in turn.
async fn describe_once(cluster: &Cluster, name: &str) -> Result<Description, ClientError> {
    let mut not_found = NO_SUCH_GROUP;
    let mut rules_out_protocol = |error: &ClientError| match error.code() {
        Some(GROUP_ID_NOT_FOUND) => true,
        Some(code) if code == ResponseError::UnsupportedVersion.code() => {
            not_found = "the group does not exist, or its protocol is disabled: see \
                         `kafka-features describe`";
            true
        }
        // Kafka before 4.0 has classic groups only.
        _ => matches!(error, ClientError::Unsupported(_)),
    };
    match describe_consumer_group(cluster, name).await {
        Err(error) if rules_out_protocol(&error) => {}
        described => return described,
    }
    match share::describe_group(cluster, name).await {
        Err(error) if rules_out_protocol(&error) => {}
        described => return described,
    }
    match streams::describe_group(cluster, name).await {
        Err(error) if rules_out_protocol(&error) => {}
        described => return described,
    }
    let request = DescribeGroupsRequest::default()
        .with_groups(vec![GroupId(str_bytes(name))])
        .with_unknown_tagged_fields(group_pause::request());
    let check = |response: &DescribeGroupsResponse| {
        let mut groups = response.groups.iter();
        groups.try_for_each(|group| {
            // The broker's message would only report that the group is not a classic group.
            let message = match group.error_code {
                GROUP_ID_NOT_FOUND => Some(not_found),
                _ => group.error_message.as_deref(),
            };
            check(group.error_code, || format!("group {name}"), message)
        })
    };
    let response = call_coordinator(cluster, name, &request, check).await?;
    let group = response.groups.into_iter().next().unwrap_or_default();
    let members = group.members.into_iter().map(|member| Member {
        id: member.member_id.to_string(),
        instance_id: member.group_instance_id.map(|id| id.to_string()),
        client_id: member.client_id.to_string(),
        host: address(&member.client_host),
        partitions: assigned(member.member_assignment).unwrap_or_default(),
    });
    let (state, fields) = (&group.group_state, &group.unknown_tagged_fields);
    Ok(Description::new(state, "classic", members, fields))
}

/// Describes a consumer-protocol group. Fails with [`GROUP_ID_NOT_FOUND`] for other groups.
async fn describe_consumer_group(
    cluster: &Cluster,
    name: &str,
) -> Result<Description, ClientError> {
    let ids = vec![GroupId(str_bytes(name))];
    let request = ConsumerGroupDescribeRequest::default()
        .with_group_ids(ids)
        .with_unknown_tagged_fields(group_pause::request());
    let check = |response: &ConsumerGroupDescribeResponse| {
        let mut groups = response.groups.iter();
        groups.try_for_each(|group| check(group.error_code, || format!("group {name}"), None))
    };
    let response = call_coordinator(cluster, name, &request, check).await?;
    let group = response.groups.into_iter().next().unwrap_or_default();
    let members = group.members.into_iter().map(|member| {
        let topics = member.assignment.topic_partitions.into_iter();
        let partitions = topics.flat_map(|topic| {
            let name = topic.topic_name.to_string();
            let partitions = topic.partitions.into_iter();
            partitions.map(move |partition| (name.clone(), partition))
        });
        Member {
            id: member.member_id.to_string(),
            instance_id: member.instance_id.map(|id| id.to_string()),
            client_id: member.client_id.to_string(),
            host: address(&member.client_host),
            partitions: partitions.collect(),
        }
    });
    let (state, fields) = (&group.group_state, &group.unknown_tagged_fields);
    Ok(Description::new(state, "consumer", members, fields))
}

/// Decodes the partitions of a consumer assignment: a version, a count, and topics with their
/// partitions. Returns `None` for other formats, such as a Connect worker's. No memory is allocated
/// for an invalid count.
fn assigned(mut assignment: Bytes) -> Option<Vec<(String, i32)>> {
    assignment.try_get_i16().ok()?;
    let mut assigned = Vec::new();
    for _ in 0..assignment.try_get_i32().ok()? {
        let length = usize::from(assignment.try_get_u16().ok()?);
        if length > assignment.remaining() {
            return None;
        }
        let topic = String::from_utf8(assignment.split_to(length).to_vec()).ok()?;
        for _ in 0..assignment.try_get_i32().ok()? {
            assigned.push((topic.clone(), assignment.try_get_i32().ok()?));
        }
    }
    Some(assigned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consumer_assignments_are_decoded() {
        let bytes = b"\0\x01\0\0\0\x01\0\x06orders\0\0\0\x02\0\0\0\0\0\0\0\x03\xff\xff\xff\xff";
        let orders = |partition| ("orders".to_owned(), partition);
        let owned = assigned(Bytes::from_static(bytes));
        assert_eq!(owned, Some(vec![orders(0), orders(3)]));
        assert_eq!(assigned(Bytes::new()), None);
        assert_eq!(assigned(Bytes::from_static(b"connect")), None);
    }
}
