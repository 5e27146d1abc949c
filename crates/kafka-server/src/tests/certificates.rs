//! Tests of client authentication with TLS certificates.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use drave_auth::ca::CertificateAuthority;
use drave_auth::tls::Tls;
use drave_config::principal_rules::PrincipalRules;
use drave_config::tls_settings::{ClientCertificates, TlsSettings};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::*;

/// A CA, and a server that trusts it and an older CA.
struct Secured {
    folder: tempfile::TempDir,
    authority: CertificateAuthority,
    older: CertificateAuthority,
}

impl Secured {
    fn new() -> Secured {
        let authority = || CertificateAuthority::new("test", 1).unwrap();
        Secured {
            folder: tempfile::tempdir().unwrap(),
            authority: authority(),
            older: authority(),
        }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        path
    }

    async fn start(&self, are_required: bool, rules: &str) -> Server {
        let key = self.authority.issue(&["localhost".to_owned()], None, 1);
        let trusted = [self.older.certificate(), self.authority.certificate()].concat();
        let clients = ClientCertificates {
            are_required,
            truststore: drave_tls::Truststore::file(self.write("ca.pem", &trusted)),
            crls: None,
            principal_rules: Some(Arc::new(PrincipalRules::parse(rules).unwrap())),
        };
        let file = self.write("broker.pem", &key.unwrap());
        let access = Access {
            tls: Some(Tls::load(TlsSettings::of_file(&file, Some(clients)), "localhost").unwrap()),
            login: Rule::Disabled,
            listener: Arc::default(),
        };
        start_with(options(), access).await.0
    }

    /// Returns the principal that the server assigns to a client with this key and certificate.
    async fn principal_of(&self, server: &Server, pem: Option<&str>) -> std::io::Result<String> {
        let mut roots = rustls::RootCertStore::empty();
        let authority = self.authority.certificate().as_bytes();
        roots
            .add(CertificateDer::from_pem_slice(authority).unwrap())
            .unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match pem.map(str::as_bytes) {
            None => config.with_no_client_auth(),
            Some(pem) => config
                .with_client_auth_cert(
                    vec![CertificateDer::from_pem_slice(pem).unwrap()],
                    PrivateKeyDer::from_pem_slice(pem).unwrap(),
                )
                .unwrap(),
        };
        let socket = TcpStream::connect(server.address()).await?;
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let mut client = connector
            .connect("localhost".try_into().unwrap(), socket)
            .await?;
        client.write_all(&frame(METADATA, 1, b"who am I")).await?;
        client.flush().await?;
        let mut response = vec![0; client.read_i32().await? as usize];
        client.read_exact(&mut response).await?;
        Ok(String::from_utf8(response.split_off(4)).unwrap())
    }
}

#[tokio::test]
async fn the_principal_comes_from_the_client_certificate() {
    let secured = Secured::new();
    let alice = secured.authority.issue_to_client("alice", 1).unwrap();
    let older = secured.older.issue_to_client("bob, jr.", 1).unwrap();
    let expired = secured.authority.issue_to_client("alice", 0).unwrap();
    let foreign = CertificateAuthority::new("test", 1).unwrap();
    let foreign = foreign.issue_to_client("alice", 1).unwrap();

    for are_required in [true, false] {
        let server = secured.start(are_required, "DEFAULT").await;
        let principal_of = |pem| secured.principal_of(&server, pem);
        assert_eq!(principal_of(Some(&alice)).await.unwrap(), "User:CN=alice");
        assert_eq!(
            principal_of(Some(&older)).await.unwrap(),
            r"User:CN=bob\, jr."
        );
        for (refused, why) in [(&foreign, "UnknownCA"), (&expired, "CertificateExpired")] {
            let error = principal_of(Some(refused)).await.unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
        match principal_of(None).await {
            Ok(anonymous) => assert!(!are_required && anonymous == "User:ANONYMOUS"),
            Err(error) => assert!(
                are_required && error.to_string().contains("CertificateRequired"),
                "{error}"
            ),
        }
    }
}

#[tokio::test]
async fn a_certificate_that_matches_no_mapping_rule_is_refused() {
    let secured = Secured::new();
    let server = secured.start(true, "RULE:^CN=(a.*)$/$1/U").await;
    let issue = |name| secured.authority.issue_to_client(name, 1).unwrap();
    let alice = secured
        .principal_of(&server, Some(&issue("alice")))
        .await
        .unwrap();
    assert_eq!(alice, "User:ALICE");
    secured
        .principal_of(&server, Some(&issue("bob")))
        .await
        .unwrap_err();
}
