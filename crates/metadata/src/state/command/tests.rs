//! The golden bytes of the metadata commands, malformed commands, and round trips of replies.

use drave_config::protocol::SecurityProtocol;

use super::*;
use crate::state::acls::{Operation, PatternType, Permission, ResourceType};
use crate::state::tokens::tests::token;

fn replica(broker: u32) -> ReplicaId {
    ReplicaId {
        broker,
        directory: 7,
    }
}

fn acl() -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        pattern: PatternType::Prefixed,
        name: "t".into(),
        principal: "User:a".into(),
        host: "*".into(),
        operation: Operation::ClusterAction,
        permission: Permission::Allow,
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Every command, with the bytes that all later versions must read.
fn golden() -> Vec<(Command, &'static str)> {
    let id = Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    let uuid_hex = "100102030405060708090a0b0c0d0e0f10";
    assert_eq!(hex(&encode(&id)), format!("01{uuid_hex}"));
    vec![
        (
            Command::FormCluster { cluster_id: id },
            "0100100102030405060708090a0b0c0d0e0f10",
        ),
        (
            Command::RegisterBroker(BrokerRegistration {
                replica: replica(1),
                incarnation: 2,
                host: "h".into(),
                port: 9092,
                peer_address: "127.0.0.1:9093".parse().unwrap(),
                rack: Some("r".into()),
                fenced: false,
                endpoints: Vec::new(),
            }),
            "01010107020168fb8423007f000001fb852301017200",
        ),
        (
            Command::FenceBroker {
                broker: 1,
                incarnation: 2,
            },
            "01020102",
        ),
        (
            Command::UnfenceBroker {
                broker: 1,
                incarnation: 2,
            },
            "01030102",
        ),
        (
            Command::CreateTopics(vec![TopicToCreate {
                name: "t".into(),
                id,
                placements: vec![vec![replica(1), replica(2)]],
                configs: vec![("k".into(), "v".into())],
            }]),
            "0104010174100102030405060708090a0b0c0d0e0f100102010702070101 6b0176",
        ),
        (
            Command::DeleteTopic { id },
            "0105100102030405060708090a0b0c0d0e0f10",
        ),
        (
            Command::CreatePartitions {
                topic: id,
                first: 1,
                placements: vec![vec![replica(3)]],
            },
            "0106100102030405060708090a0b0c0d0e0f100101010307",
        ),
        (
            Command::AlterConfigs {
                resource: ConfigResource::Broker("1".into()),
                changes: vec![("k".into(), None)],
                replace_all: true,
            },
            "010701013101016b0001",
        ),
        (
            Command::AlterConfigs {
                resource: ConfigResource::Group("g".into()),
                changes: vec![("k".into(), Some("v".into()))],
                replace_all: false,
            },
            "0107020167 01016b010176 00",
        ),
        (
            Command::AlterConfigs {
                resource: ConfigResource::Role("r".into()),
                changes: vec![("k".into(), Some("v".into()))],
                replace_all: false,
            },
            "0107030172 01016b010176 00",
        ),
        (Command::AllocateProducerIds { count: 1000 }, "0108fbe803"),
        (
            Command::CreateCoordinators {
                replicas: vec![vec![replica(1)]],
            },
            "010901010107",
        ),
        (
            Command::ForgetBroker {
                broker: 1,
                incarnation: 2,
            },
            "010a0102",
        ),
        (
            Command::DeleteTopicOnce { id, request: id },
            "010b100102030405060708090a0b0c0d0e0f10100102030405060708090a0b0c0d0e0f10",
        ),
        (Command::RaiseFeatureLevel(FeatureLevel(2)), "010c02"),
        (
            Command::MoveReplicas(vec![
                PlacementChange {
                    place: Place::Partition {
                        topic: id,
                        index: 1,
                    },
                    replicas: Some(vec![replica(3)]),
                },
                PlacementChange {
                    place: Place::Coordinator(2),
                    replicas: None,
                },
            ]),
            "010d0200100102030405060708090a0b0c0d0e0f100101010307010200",
        ),
        (
            Command::MoveReplicasIf(vec![(
                PlacementChange {
                    place: Place::Coordinator(2),
                    replicas: None,
                },
                Some(Expected {
                    replicas: vec![4, 5],
                    author: crate::state::expected::Author::Balancer,
                }),
            )]),
            "011c 01 010200 01 020405 03",
        ),
        (
            Command::EndMove {
                place: Place::Coordinator(2),
                since: 9,
            },
            "010e010209",
        ),
        (
            Command::AlterAcls {
                add: vec![acl()],
                remove: vec![],
            },
            "010f 01 0001 0174 06557365723a61 012a 0701 00",
        ),
        (
            Command::RegisterListeners(
                BrokerRegistration {
                    replica: replica(1),
                    incarnation: 2,
                    host: "h".into(),
                    port: 9092,
                    peer_address: "127.0.0.1:9093".parse().unwrap(),
                    rack: None,
                    fenced: false,
                    endpoints: Vec::new(),
                },
                vec![Endpoint {
                    listener: "A".into(),
                    protocol: SecurityProtocol::SaslSsl,
                    address: "h:9094".parse().unwrap(),
                }],
            ),
            "0110 0107020168fb8423007f000001fb85230000 01 0141 03 020168fb8623",
        ),
        (
            Command::CreateToken(token("t")),
            "0111 0174 0a557365723a616c696365 0a557365723a6361726f6c 01 08557365723a626f62 02 14 28 02 0708",
        ),
        (
            Command::SetTokenExpiry {
                id: "t".into(),
                expires_at_ms: Some(3),
            },
            "0112 0174 01 06",
        ),
        (Command::RemoveExpiredTokens { now_ms: 3 }, "0113 06"),
        (Command::SetSecret(Secret(vec![7, 8])), "0114 02 0708"),
        (
            Command::SetSchemaHistory(Uuid::from_u128(9)),
            "011b 10 00000000000000000000000000000009",
        ),
    ]
}

#[test]
fn the_encoding_of_every_command_is_stable() {
    for (command, bytes) in golden() {
        let bytes = bytes.replace(' ', "");
        assert_eq!(hex(&encode(&command)), bytes, "{command:?}");
        assert_eq!(decode::<Command>(&encode(&command)), Ok(command));
    }
}

#[test]
fn oversized_length_fields_are_refused_before_allocation() {
    // CreateTopics with 2^63 topics, in 12 bytes.
    let bytes = [&[FORMAT, 4, 0xfd][..], &(1u64 << 63).to_le_bytes()].concat();
    assert!(matches!(
        decode::<Command>(&bytes),
        Err(FormatError::Malformed(_))
    ));
    assert_eq!(decode::<Command>(&[9, 0]), Err(FormatError::Version(9)));
    assert!(decode::<Command>(&[]).is_err());
    assert!(
        decode::<Command>(&[FORMAT, 200]).is_err(),
        "an unknown command"
    );
    let mut long = encode(&Command::AllocateProducerIds { count: 1 }).to_vec();
    long.push(0);
    assert!(decode::<Command>(&long).is_err(), "trailing bytes");
}

#[test]
fn replies_round_trip() {
    for reply in [
        Reply::Done,
        Reply::Refused(Refusal::new(ResponseError::InvalidConfig, "no")),
        Reply::Topics(vec![
            Ok(TopicCreated {
                id: Uuid::from_u128(5),
                partitions: 3,
                replication_factor: 2,
            }),
            Err(Refusal::new(ResponseError::TopicAlreadyExists, "there")),
        ]),
        Reply::ProducerIds {
            first: 1000,
            count: 1000,
        },
        Reply::Moves(vec![
            Ok(()),
            Err(Refusal::new(ResponseError::InvalidRequest, "no")),
        ]),
    ] {
        assert_eq!(decode::<Reply>(&encode(&reply)), Ok(reply));
    }
}
