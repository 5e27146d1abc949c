//! Fuzz tests: random and mutated client bytes are read as frames or rejected, and never cause a
//! panic.

use std::time::Duration;

use drave_corpus::{config, edited, edits, noise};
use drave_protocol::header;
use proptest::prelude::*;

use super::budget::Budget;
use super::frame::{FrameError, FrameReader};
use super::pace::Pace;

const FRAME_BYTES_MAX: usize = 1 << 20;

/// Reads frames and their headers until an error. Returns the frame count and the error.
fn read_all(bytes: &[u8], bytes_max: usize) -> (usize, FrameError) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().build().expect("a runtime");
    let budget = Budget::new(
        bytes_max,
        drave_base::response_budget::ResponseBudget::new(usize::MAX),
    );
    let mut frames = FrameReader::new(bytes, budget, bytes_max, Pace::default());
    let mut count = 0;
    loop {
        match runtime.block_on(frames.next(Duration::from_secs(10), || false)) {
            Ok(frame) => {
                header::decode(&frame.bytes).ok();
                count += 1;
            }
            Err(error) => return (count, error),
        }
    }
}

/// Returns a sequence of requests of several sizes.
fn good() -> Vec<u8> {
    let request = |length: usize| {
        let header = [0, 3, 0, 9, 0, 0, 0, 1, 0, 2, b'm', b'e', 0];
        let body = [&header[..], &vec![7; length]].concat();
        [&(body.len() as u32).to_be_bytes()[..], &body].concat()
    };
    [0, 1, 200, 5_000, 40_000].map(request).concat()
}

#[test]
fn the_fuzz_seed_input_is_valid() {
    let (frames, end) = read_all(&good(), FRAME_BYTES_MAX);
    assert!(frames == 5 && matches!(end, FrameError::Closed), "{end:?}");
}

#[test]
fn tls_and_http_clients_are_recognised() {
    let tls = [0x16, 3, 1, 0, 200, 1, 0, 0, 196, 3, 3];
    for (bytes, message) in [
        (
            &tls[..],
            "the client uses TLS, but this listener is not encrypted",
        ),
        (b"GET /metrics HTTP/1.1\r\n", "the client uses HTTP"),
        (b"dravpeer", "the client uses the protocol between brokers"),
        (
            b"SSH-2.0-OpenSSH_9.2\r\n",
            "invalid request size of 1397966893 bytes",
        ),
    ] {
        let (frames, end) = read_all(bytes, FRAME_BYTES_MAX);
        assert!(frames == 0 && end.to_string().starts_with(message), "{end}");
    }
}

/// One frame of this length would exhaust the budget, and a few would exhaust the memory. Bytes
/// that never arrive must not be charged or allocated.
#[test]
fn a_length_prefix_alone_allocates_and_charges_nothing() {
    let bytes_max = i32::MAX as usize;
    for length in [i32::MAX, i32::MAX - 1, 1 << 30] {
        for _ in 0..300 {
            let (frames, end) = read_all(&length.to_be_bytes(), bytes_max);
            assert!(
                frames == 0 && matches!(end, FrameError::Truncated),
                "{end:?}"
            );
        }
    }
}

proptest! {
    #![proptest_config(config(2_000))]

    #[test]
    fn the_frame_reader_never_panics_on_random_bytes(bytes in noise(300)) {
        read_all(&bytes, FRAME_BYTES_MAX);
        // With a valid length, so that the header is decoded too.
        let length = (bytes.len() as u32).to_be_bytes();
        let (frames, _) = read_all(&[&length, &bytes[..]].concat(), FRAME_BYTES_MAX);
        prop_assert_eq!(frames, 1);
    }

    #[test]
    fn the_frame_reader_never_panics_on_mutated_streams(edits in edits()) {
        read_all(&edited(&good(), &edits), FRAME_BYTES_MAX);
    }
}
