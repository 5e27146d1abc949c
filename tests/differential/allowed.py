"""The intended differences from Kafka. DIFFERENCES.md gives the reason for each one."""

import re

import manual

# Patterns for the model and label, Kafka's outcome and drave's outcome. Each must match in full.
ALLOWED: dict[str, list[tuple[str, str, str]]] = {
    "zombie-init": [
        ("Transactions: open after tv. Bump by (previous|older) epoch after Begin", "False", "True")
    ],
    "late-init-retry": [
        ("Transactions: tv1 Bump by previous epoch after (Commit|Abort)", "NONE", "PRODUCER_FENCED")
    ],
    "commit-after-timeout": [
        (
            "Transactions: tv2 Commit by (current epoch after Timeout|previous epoch after Abort)",
            "INVALID_TXN_STATE",
            "PRODUCER_FENCED",
        )
    ],
    "abortable-error": [
        (
            "Transactions: tv1 (Produce|TxnOffsetCommit) .*",
            "TRANSACTION_ABORTABLE",
            "INVALID_TXN_STATE",
        )
    ],
    "static-rejoin": [
        ("Consumer: heartbeat by rejoining static member", "UNRELEASED_INSTANCE_ID", "NONE")
    ],
    "previous-epoch": [
        (
            "Consumer: heartbeat by static successor with an inherited epoch",
            "FENCED_MEMBER_EPOCH",
            "NONE",
        ),
        (
            r"Consumer: heartbeat by \w+ member with its previous epoch",
            "FENCED_MEMBER_EPOCH",
            "NONE",
        ),
    ],
    "first-shutdown": [
        (
            "Streams: status after shutdown request by first member",
            r"\[\[\d?\]\]",
            r"\[\[(\d, )?4\]\]",
        )
    ],
    "group-without-offsets": [
        (
            "Topics: OffsetDelete in a group without offsets",
            "NONE|UNKNOWN_TOPIC_OR_PARTITION",
            "GROUP_ID_NOT_FOUND",
        )
    ],
    "deleted-timestamps": [
        (
            "ListOffsets: ListOffsets of (a|max) timestamp after DeleteRecords",
            "wrong: (a deleted|no) record",
            "correct: .*",
        )
    ],
    "deleted-stable-offset": [
        (
            "ListOffsets: ListOffsets of latest after DeleteRecords",
            "stable offset before the start",
            "stable offset at the start",
        )
    ],
    "fetch-backlog": [("Fetch: wait of a Fetch that leaves records", "waits", "responds")],
    "unstable-fetch-offset": [
        ("Fetch: wait of a Fetch that starts beyond the last stable offset", "responds", "waits")
    ],
    "whole-batches": [("Fetch: partial batch in a Fetch that leaves records", "True", "False")],
    "unlimited-retention": [
        ("Configs: set (cleanup.policy=''|retention.bytes='-2')", "NONE", "INVALID_CONFIG"),
        ("Configs: subtract every cleanup.policy", "NONE", "INVALID_CONFIG"),
    ],
    "small-segments": [("Configs: set segment.bytes='1048575'", "INVALID_CONFIG", "NONE")],
}


def find(label: str, kafka: str, drave: str) -> str | None:
    for name, cases in ALLOWED.items():
        if any(all(map(re.fullmatch, patterns, (label, kafka, drave))) for patterns in cases):
            return name
    return None


def check_manual() -> None:
    listed = {name.strip("`") for name, _, _ in manual.table("Allowed differences")}
    manual.require_equal("allowed differences", listed, set(ALLOWED))
