//! HTTP faults, limits and checksums.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;

use super::keys;
use super::mock::{AZURE_SAS, GOOGLE_KEY, Mock, RESET, S3_KEYS, error, response};
use crate::StoreError::{Denied, Invalid, NotFound, TimedOut, Unavailable, WrongSize};
use crate::descriptors_max;

fn partial(range: &str, body: &str) -> String {
    response(206, &format!("content-range: bytes {range}\r\n"), body)
}

#[tokio::test]
async fn a_transient_fault_is_retried_a_bounded_number_of_times() {
    let good = &partial("2-5/10", "cdef");
    let faults = [
        error(503, "SlowDown"),
        RESET.to_owned(),
        good.replace("cdef", "cd") + RESET,
        partial("2-5/10", "cd"),
        partial("2-5/10", "cdefgh"),
        partial("0-3/10", "abcd"),
        response(200, "", "abcdefghij"),
        "not HTTP\r\n\r\n".to_owned(),
    ];
    join_all(faults.map(async |fault| {
        let mock = Mock::scripted(&[fault.clone(), good.clone(), fault.clone()]).await;
        let store = mock.s3();
        assert_eq!(store.get_range("k", 2..6).await.unwrap(), "cdef");
        assert!(
            matches!(store.get_range("k", 2..6).await, Err(Unavailable(_))),
            "{fault}"
        );
        assert_eq!(mock.count("range: bytes=2-5"), 2 + 4, "{fault}");
    }))
    .await;
}

#[tokio::test]
async fn adjacent_ranges_share_a_request_regardless_of_response_chunking() {
    let chunked = "HTTP/1.1 206 Partial Content\r\ncontent-range: bytes 2-7/10\r\n\
        transfer-encoding: chunked\r\n\r\n2\r\ncd\r\n4\r\nefgh\r\n0\r\n\r\n";
    for good in [partial("2-7/10", "cdefgh"), chunked.to_owned()] {
        let mock = Mock::scripted(&[partial("2-7/10", "cdef"), good]).await;
        let parts = mock.s3().get_parts("k", 2, &[1, 3, 2]).await;
        assert_eq!(parts.unwrap(), ["c", "def", "gh"]);
        assert_eq!(mock.count("range: bytes=2-7"), 2);
    }
}

#[tokio::test]
async fn a_stalled_response_times_out_at_the_deadline() {
    for stalled in [String::new(), response(200, "", "abcd").replace("cd", "")] {
        let mut mock = Mock::scripted(&[stalled]).await;
        mock.config.remote_log_storage_timeout_ms = 100;
        assert!(matches!(mock.s3().get("k", 9).await, Err(TimedOut(_))));
        assert!(matches!(keys(&mock.s3(), "data").await, Err(TimedOut(_))));
    }
}

#[tokio::test]
async fn a_stalled_read_is_retried_before_the_deadline() {
    let good = &partial("2-5/10", "cdef");
    join_all(
        [String::new(), good.replace("cdef", "cd")].map(async |stalled| {
            let mock = Mock::scripted(&[stalled, good.clone()]).await;
            assert_eq!(mock.s3().get_range("k", 2..6).await.unwrap(), "cdef");
        }),
    )
    .await;
}

#[tokio::test]
async fn a_listing_skips_keys_that_are_not_normalized_paths() {
    let names = [
        "a", "/x", "../x", ".", "a/", "x&#x1;", "x&#9;y", "x\ty", "b&#39;",
    ];
    let s3 = names.map(|it| {
        format!(
            "<Contents><Key>p/data/{it}</Key><Size>1</Size>\
             <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        )
    });
    let azure = names.map(|it| {
        format!(
            "<Blob><Name>p/data/{it}</Name><Properties><Content-Length>1</Content-Length>\
             <Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified>\
             <Content-Type>a/b</Content-Type></Properties></Blob>"
        )
    });
    let s3 = format!("<ListBucketResult>{}</ListBucketResult>", s3.concat());
    let azure = format!(
        "<EnumerationResults><Blobs>{}</Blobs></EnumerationResults>",
        azure.concat()
    );
    for (scheme, credentials, body) in [
        ("s3", S3_KEYS, &s3),
        ("gs", GOOGLE_KEY, &s3),
        ("az", AZURE_SAS, &azure),
    ] {
        let mock = Mock::scripted(&[response(200, "", body)]).await;
        let store = mock.open(scheme, credentials).unwrap();
        assert_eq!(keys(&store, "data").await.unwrap(), ["data/a", "data/b'"]);
    }
}

#[tokio::test]
async fn a_range_past_the_end_of_an_object_fails_with_wrong_size() {
    for short in [
        error(416, "InvalidRange"),
        partial("2-3/4", "cd"),
        response(200, "", ""),
    ] {
        let mock = Mock::scripted(&[short]).await;
        assert_eq!(
            mock.s3().get_range("k", 2..6).await,
            Err(WrongSize("k".into()))
        );
    }
}

#[tokio::test]
async fn an_oversized_body_is_refused_before_it_is_fully_received() {
    for rest in [
        "content-length: 99999999999999\r\n\r\n",
        "transfer-encoding: chunked\r\n\r\n5\r\nabcde\r\n",
    ] {
        let mock = Mock::scripted(&[
            format!("HTTP/1.1 200 OK\r\n{rest}"),
            response(200, "", "abcd"),
        ])
        .await;
        let store = mock.s3();
        assert_eq!(store.get("k", 4).await, Err(WrongSize("k".into())));
        assert_eq!(store.get("k", 4).await.unwrap(), "abcd");
    }
}

#[tokio::test]
async fn a_missing_bucket_is_not_reported_as_a_missing_object() {
    let mock = Mock::scripted(&[error(404, "NoSuchBucket")]).await;
    assert!(matches!(mock.s3().get("k", 9).await, Err(Invalid(_))));
    assert!(matches!(mock.s3().size("k").await, Err(Invalid(_))));
    assert!(matches!(mock.s3().delete("k").await, Err(Invalid(_))));
    let proxy = Mock::scripted(&[response(404, "", "no route")]).await;
    assert!(matches!(proxy.s3().get("k", 9).await, Err(Unavailable(_))));
    let missing = error(404, "NoSuchKey");
    let mock = Mock::scripted(&[
        missing.clone(),
        missing,
        response(200, "", "<ListBucketResult/>"),
    ])
    .await;
    assert_eq!(mock.s3().get("k", 9).await, Err(NotFound("k".into())));
    assert_eq!(mock.s3().size("k").await, Err(NotFound("k".into())));
}

#[tokio::test]
async fn a_denial_is_not_retried_and_reveals_no_secret() {
    for (scheme, credentials) in [("s3", S3_KEYS), ("gs", GOOGLE_KEY), ("az", AZURE_SAS)] {
        let mock = Mock::scripted(&[error(403, "AccessDenied")]).await;
        let store = mock.open(scheme, credentials).unwrap();
        let host = mock.url.trim_start_matches("http://");
        let denied = Denied(format!("{host} returned 403 Forbidden (AccessDenied)"));
        assert_eq!(store.get("k", 9).await.unwrap_err(), denied);
        assert_eq!(keys(&store, "data").await.unwrap_err(), denied);
        assert_eq!(mock.count(""), 2);
    }
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let mock = Mock::scripted(&[response(307, "location: /other\r\n", "")]).await;
    assert!(matches!(mock.s3().get("k", 9).await, Err(Invalid(_))));
    assert_eq!(mock.count(""), 1);
}

/// The values are the published check values of CRC-32C and CRC-64/NVME.
#[tokio::test]
async fn an_upload_has_a_checksum_and_is_retried_after_a_lost_response() {
    for (scheme, credentials, checksum) in [
        ("s3", S3_KEYS, "x-amz-checksum-crc32c: 4waSgw=="),
        ("gs", GOOGLE_KEY, r#""crc32c":"4waSgw==""#),
        ("az", AZURE_SAS, "x-ms-content-crc64: iJh5CoYUi64="),
    ] {
        let mock = Mock::scripted(&[RESET.to_owned(), response(200, "", "123456789")]).await;
        let parts = vec!["1234".into(), "".into(), "56789".into()];
        mock.open(scheme, credentials)
            .unwrap()
            .put("k", parts)
            .await
            .unwrap();
        assert_eq!((mock.count(checksum), mock.count("\n123456789")), (2, 2));
    }
}

#[tokio::test]
async fn a_listing_continues_after_a_failed_page() {
    let page = |key: &str, next: &str| {
        let body = format!(
            "<ListBucketResult><Contents><Key>p/data/{key}</Key><Size>1</Size>\
             <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>\
             <NextContinuationToken>{next}</NextContinuationToken></ListBucketResult>"
        );
        response(200, "", &body)
    };
    let mock = Mock::scripted(&[
        page("a", "more"),
        error(500, "InternalError"),
        page("b", ""),
    ])
    .await;
    assert_eq!(
        keys(&mock.s3(), "data").await.unwrap(),
        ["data/a", "data/b"]
    );
    assert_eq!(
        (mock.count("prefix=p%2Fdata%2F"), mock.count("token=more")),
        (3, 2)
    );
    let endless = Mock::scripted(&[page("a", "more")]).await;
    assert!(keys(&endless.s3(), "data").await.is_err());
}

#[tokio::test]
async fn a_truncated_listing_without_a_token_is_an_error() {
    for (scheme, credentials, root, token) in [
        ("s3", S3_KEYS, "ListBucketResult", "NextContinuationToken"),
        (
            "gs",
            GOOGLE_KEY,
            "ListBucketResult",
            "NextContinuationToken",
        ),
        ("az", AZURE_SAS, "EnumerationResults", "NextMarker"),
    ] {
        let page = |is_truncated: bool, rest: &str| {
            let flag = format!("<IsTruncated>{is_truncated}</IsTruncated>");
            response(200, "", &format!("<{root}><Blobs/>{flag}{rest}</{root}>"))
        };
        let cut_off = response(200, "", &format!("<{root}><Blobs/>"));
        for (first, is_complete) in [
            (page(true, &format!("<{token}>more</{token}>")), true),
            (page(false, ""), true),
            (page(true, ""), false),
            (page(true, &format!("<{token}/>")), false),
            (page(true, &format!("<{token}> </{token}>")), false),
            (cut_off, false),
        ] {
            let (last, sent) = (page(false, ""), first.clone());
            let mock =
                Mock::start(move |it| if it.contains("=more") { &last } else { &sent }.clone());
            let mock = mock.await;
            let listed = keys(&mock.open(scheme, credentials).unwrap(), "data").await;
            assert_eq!(listed.is_ok(), is_complete, "{scheme} {first}: {listed:?}");
        }
    }
}

#[tokio::test]
async fn connections_are_limited_and_reused() {
    let mock = Mock::scripted(&[response(200, "", "a")]).await;
    let (store, limit) = (mock.s3(), descriptors_max(usize::MAX));
    let outcomes = join_all((0..10 * limit).map(|_| store.get("k", 1))).await;
    assert!(outcomes.iter().all(Result::is_ok));
    // Each connection of another test in this process can displace an idle connection.
    assert!(mock.server.connections.load(Ordering::Relaxed) <= 4 * limit);
}
