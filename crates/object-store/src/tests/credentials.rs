//! The sources of credentials. Every token and metadata service is the test's own mock.

use std::time::Duration;

use drave_config::Config;
use drave_primitives::Unpoisoned;

use super::mock::{Mock, S3_KEYS, error, response};
use crate::{StoreError, connect};

#[tokio::test]
async fn credentials_files_are_parsed_in_each_tools_format() {
    let s3 = [
        "[a]\naws_session_token=x\n[default] # main\naws_access_key_id = id ; new\naws_secret_access_key = s/+=",
        "[profile only]\naws_access_key_id=id\naws_secret_access_key=s",
        "# keys\nexport AWS_ACCESS_KEY_ID=\"id\"\nexport AWS_SECRET_ACCESS_KEY='s';\nAWS_SESSION_TOKEN=",
        "User name,Access key ID,Secret access key\nu,id,s\n",
        r#"{"AccessKey": {"AccessKeyId": "id", "SecretAccessKey": "s"}}"#,
        r#"{"accessKey": "id", "secretKey": "s", "api": "s3v4"}"#,
    ];
    let azure = [
        "AZURE_STORAGE_ACCOUNT=id\nAZURE_STORAGE_KEY=cw==",
        "DefaultEndpointsProtocol=https;AccountName=id;AccountKey=cw==;EndpointSuffix=x",
        "AZURE_STORAGE_CONNECTION_STRING=\"AccountName=id;AccountKey=cw==;\"",
    ];
    for (scheme, files, expected) in [
        ("s3", &s3[..], "Credential=id/"),
        ("az", &azure[..], "SharedKey id:"),
    ] {
        for text in files {
            let windows = format!("\u{feff}{}", text.replace('\n', " \r\n"));
            let utf16: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), windows.as_bytes(), &utf16] {
                let mock = Mock::scripted(&[response(200, "", "")]).await;
                mock.open(scheme, bytes).unwrap().get("k", 0).await.unwrap();
                let request = mock.server.requests.lock().unpoisoned().pop().unwrap();
                assert!(
                    request.contains(expected) && !request.contains("token"),
                    "{text}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_malformed_file_is_rejected_without_revealing_its_content() {
    let mock = Mock::scripted(&[String::new()]).await;
    for (scheme, text, expected) in [
        ("s3", "PASSWORD=hunter2", "no credentials"),
        ("s3", "hunter2", "line 1 is not NAME=VALUE"),
        (
            "s3",
            "# keys\r\nsecretKey: hunter2=",
            "line 2 is not NAME=VALUE",
        ),
        (
            "s3",
            "$Env:AWS_SECRET_ACCESS_KEY=\"hunter2\"",
            "line 1 is not NAME=VALUE",
        ),
        (
            "s3",
            "SET AWS_SECRET_ACCESS_KEY=hunter2",
            "line 1 is not NAME=VALUE",
        ),
        (
            "s3",
            "Access key ID;Secret access key\nid;hunter2",
            "CSV with commas",
        ),
        ("s3", "A\0=\0hunter2", "UTF-16 without a byte order mark"),
        (
            "s3",
            "AWS_SECRET_ACCESS_KEY=hunter2",
            "AWS_ACCESS_KEY_ID is missing",
        ),
        ("s3", "AWS_ACCESS_KEY_ID=hunter2\u{1}", "not ASCII"),
        ("s3", "[a]\nx=hunter2\n[b]\nx=1", "AWS_PROFILE"),
        (
            "s3",
            "AWS_WEB_IDENTITY_TOKEN_FILE=/dev/null",
            "AWS_ROLE_ARN is missing",
        ),
        ("gs", "{\n\"hunter2\"", "line 2"),
        (
            "gs",
            r#"{"type": "external_account", "disable_oauth": "hunter2"}"#,
            "service_account",
        ),
        ("az", "AccountName=a;AccountKey=hunter2!", "malformed"),
        (
            "az",
            "AZURE_CLIENT_SECRET=hunter2",
            "AZURE_TENANT_ID is missing",
        ),
    ] {
        let message = mock.open(scheme, text).err().unwrap().to_string();
        assert!(
            message.contains(expected) && !message.contains("hunter2"),
            "{message}"
        );
    }
}

#[tokio::test]
async fn changed_credentials_are_used_only_if_they_work() {
    let mock = Mock::start(|request| {
        if request.contains("=wrong/")
            || (request.contains("=reader/") && request.starts_with("PUT"))
        {
            error(403, "AccessDenied")
        } else if request.contains("list-type") {
            response(200, "", "<ListBucketResult/>")
        } else {
            response(200, "", "")
        }
    })
    .await;
    let store = mock.s3();
    // The probes take 1, 2 and 4 requests.
    for (id, requests) in [("wrong", 1), ("reader", 2), ("new", 5)] {
        store.put("k", Vec::new()).await.unwrap();
        mock.write("credentials", S3_KEYS.replace("=id", &format!("={id}")));
        while mock.count(&format!("={id}/")) < requests {
            store.put("k", Vec::new()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    let before = mock.count("=id/");
    store.put("k", Vec::new()).await.unwrap();
    assert_eq!(mock.count("=id/"), before);
}

/// Issues the token `granted` in the format of each provider, and serves objects to its holders.
fn token_service(request: &str) -> String {
    let body = if request.starts_with("GET /b/p/k") {
        if !request.contains(" granted\r\n") {
            return error(403, "AccessDenied");
        }
        "object"
    } else if request.contains("WebIdentityToken=hunter2") {
        return error(400, "InvalidIdentityToken");
    } else if request.contains("WebIdentityToken=jwt") {
        "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>id</AccessKeyId>\
         <SecretAccessKey>s</SecretAccessKey><SessionToken>granted</SessionToken>\
         <Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></R>"
    } else if request.contains("/api/token ") || request.contains("/security-credentials/ ") {
        "word\n"
    } else {
        r#"{"AccessKeyId": "id", "SecretAccessKey": "s", "Token": "granted", "Expiration": "2100-01-01T00:00:00Z",
            "access_token": "granted", "expires_in": 3600, "expires_on": "4102444800"}"#
    };
    response(200, "", body)
}

#[tokio::test]
async fn a_web_identity_token_is_exchanged_once_for_many_requests() {
    let mock = Mock::start(token_service).await;
    let (url, token) = (&mock.url, mock.write("token", "jwt"));
    let variables = format!(
        "AWS_WEB_IDENTITY_TOKEN_FILE={token}\nAWS_ROLE_ARN=r\nAWS_ENDPOINT_URL_STS={url}
         AZURE_FEDERATED_TOKEN_FILE={token}\nAZURE_CLIENT_ID=c\nAZURE_TENANT_ID=t\nAZURE_AUTHORITY_HOST={url}/"
    );
    for (scheme, exchange) in [
        ("s3", "WebIdentityToken=jwt"),
        ("az", "client_assertion=jwt"),
    ] {
        let store = mock.open(scheme, &variables).unwrap();
        for _ in 0..3 {
            assert_eq!(store.get("k", 9).await.unwrap(), "object");
        }
        assert_eq!(mock.count(exchange), 1);
    }
    mock.write("token", "hunter2");
    let refused = mock.open("s3", &variables).unwrap().get("k", 9).await;
    assert!(matches!(refused, Err(StoreError::Denied(it)) if !it.contains("hunter2")));
}

#[tokio::test]
async fn instance_credentials_are_used_only_if_enabled() {
    for (scheme, variable) in [
        ("s3", "AWS_EC2_METADATA_SERVICE_ENDPOINT"),
        ("s3", "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
        ("az", "IDENTITY_ENDPOINT"),
    ] {
        let mut mock = Mock::start(token_service).await;
        let (url, token) = (&mock.url, mock.write("token", "t"));
        let variables = format!(
            "{variable}={url}\nAWS_EC2_METADATA_SERVICE_ENDPOINT={url}\nAWS_CONTAINER_AUTHORIZATION_TOKEN_FILE={token}"
        );
        let refused = mock.open(scheme, &variables).err().unwrap();
        assert!(refused.to_string().contains("instance.credentials"));
        mock.config.remote_log_storage_instance_credentials = true;
        assert_eq!(
            mock.open(scheme, &variables)
                .unwrap()
                .get("k", 9)
                .await
                .unwrap(),
            "object"
        );
    }
}

/// The library takes Google's metadata addresses from the environment only, so this test runs
/// itself in a child process.
#[tokio::test]
async fn google_instance_credentials_are_used_only_if_enabled() {
    if let Ok(url) = std::env::var("DRAVE_TEST_METADATA_MOCK") {
        let mut config = Config {
            remote_log_storage_endpoint: Some(url),
            ..Config::default()
        };
        assert!(connect("gs://b/p", &config).is_err());
        config.remote_log_storage_instance_credentials = true;
        assert_eq!(
            connect("gs://b/p", &config)
                .unwrap()
                .get("k", 9)
                .await
                .unwrap(),
            "object"
        );
        return;
    }
    let mock = Mock::start(token_service).await;
    let host = mock.url.trim_start_matches("http://");
    let child = tokio::process::Command::new(std::env::current_exe().unwrap())
        .arg("google_instance_credentials_are_used_only_if_enabled")
        .env_clear()
        .envs([
            ("GCE_METADATA_HOST", host),
            ("GCE_METADATA_IP", host),
            ("DRAVE_TEST_METADATA_MOCK", &mock.url),
        ])
        .output();
    let output = child.await.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(mock.count("/computeMetadata/"), 1);
}
