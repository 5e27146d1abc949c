//! No send fails while all inter-broker and client-facing certificates and their CA are replaced,
//! with clients writing and reconnecting.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use drave_client::{
    Account, Cluster as Client, LATEST, Producer, ProducerConfig, SaslMechanism, ScramHash,
    Security, list_offsets,
};
use drave_tls::{Connector, Secret, Source, Trust, Truststore};

use crate::fixture::{PASSWORD, Site, run};
use crate::{lock_machine, print_line};

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 6;
/// Brokers check the files every 5 s.
const RELOAD_WAIT: Duration = Duration::from_secs(7);
const PAUSE: Duration = Duration::from_millis(5);

/// Creates a client that trusts these CAs.
fn client(site: &Site, cas: &[&str]) -> Client {
    let trusted = cas
        .iter()
        .map(|file| fs::read_to_string(site.file(file)).unwrap());
    let truststore = Truststore {
        source: Source::Inline("trusted", Secret::new(trusted.collect::<String>())),
        password: None,
    };
    let account = Account {
        user: "admin".to_owned(),
        password: PASSWORD.to_owned(),
        mechanism: SaslMechanism::Scram(ScramHash::Sha512),
    };
    let tls = Connector::trusting(Trust::load(&truststore, None).unwrap());
    let security = Security::new(Some(tls), Some(account));
    let retry_timeout = Duration::from_secs(30);
    Client::secured(&site.tls.join(","), "trials", retry_timeout, security)
}

/// Replaces a file atomically, as the manual instructs.
fn replace(path: &str, content: &[u8]) {
    let new = format!("{path}.new");
    fs::write(&new, content).unwrap();
    fs::set_permissions(&new, fs::Permissions::from_mode(0o600)).unwrap();
    fs::rename(new, path).unwrap();
}

/// Writes records until `stop` is set, and returns their number.
async fn write(producer: Producer, stop: &AtomicBool) -> usize {
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        let partition = count % PARTITIONS as usize;
        let sent = producer.send(partition, None, Some(b"steady")).await;
        sent.expect("a send fails");
        count += 1;
        tokio::time::sleep(PAUSE).await;
    }
    producer.flush().await.expect("a send fails");
    count
}

/// Whether a client that trusts only this CA can connect to the brokers.
async fn is_trusted(site: &Site, ca: &str) -> bool {
    let client = client(site, &[ca]);
    let mut trusted = 0;
    for address in &site.tls {
        trusted += usize::from(client.connection(address).await.is_ok());
    }
    assert!([0, site.tls.len()].contains(&trusted), "{trusted} brokers");
    trusted > 0
}

/// Runs clients that connect, write a record and disconnect.
async fn run_short_lived_clients(site: &Site, stop: &AtomicBool, written: &AtomicUsize) {
    while !stop.load(Ordering::Relaxed) {
        let client = client(site, &["ca.pem", "next/ca.pem"]);
        let producer = Producer::new(client, TOPIC, ProducerConfig::default(), |_| {}).await;
        let producer = producer.expect("a new client gets in");
        producer
            .send(0, None, Some(b"new"))
            .await
            .expect("a send fails");
        producer.flush().await.expect("a send fails");
        written.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(PAUSE * 10).await;
    }
}

/// Performs the operator's rotation procedure.
async fn rotate(site: &Site) {
    let trust = |files: &[&str]| {
        let certificates = files.iter().map(|file| fs::read(site.file(file)).unwrap());
        replace(
            &site.file("trusted.pem"),
            &certificates.collect::<Vec<_>>().concat(),
        );
    };
    trust(&["ca.pem", "next/ca.pem"]);
    tokio::time::sleep(RELOAD_WAIT).await;
    assert!(is_trusted(site, "ca.pem").await);
    for id in 1..=site.tls.len() {
        let new = fs::read(site.file(&format!("next/broker-{id}.pem"))).unwrap();
        replace(&site.file(&format!("broker-{id}.pem")), &new);
    }
    tokio::time::sleep(RELOAD_WAIT).await;
    assert!(
        is_trusted(site, "next/ca.pem").await,
        "the new certificates are served"
    );
    assert!(!is_trusted(site, "ca.pem").await, "the old ones are not");
    trust(&["next/ca.pem"]);
    // The second read closes the connections between brokers that have the old certificates.
    tokio::time::sleep(2 * RELOAD_WAIT).await;
}

#[test]
fn certificates_and_their_ca_are_rotated_under_load() {
    let _alone = lock_machine();
    let mut site = Site::start(3, &[]);
    let next = site.file("next");
    run(&["cert", "ca", "--out", &next]);
    for id in ["1", "2", "3"] {
        run(&[
            "cert",
            "broker",
            "--ca",
            &next,
            "--id",
            id,
            "--name",
            "127.0.0.1",
        ]);
    }
    site.admin().create(TOPIC, PARTITIONS);

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (stop, came) = (AtomicBool::new(false), AtomicUsize::new(0));
    let began = Instant::now();
    let steady = runtime.block_on(async {
        let all = client(&site, &["ca.pem", "next/ca.pem"]);
        let producer = Producer::new(all, TOPIC, ProducerConfig::default(), |_| {});
        let producer = producer.await.unwrap();
        let rotation = async {
            rotate(&site).await;
            stop.store(true, Ordering::Relaxed);
        };
        tokio::join!(
            write(producer, &stop),
            run_short_lived_clients(&site, &stop, &came),
            rotation
        )
        .0
    });
    let came = came.into_inner();

    // No old certificate is needed when all brokers reconnect.
    for id in 1..=3 {
        site.cluster.node_mut(id).kill();
    }
    for id in 1..=3 {
        site.cluster.node_mut(id).start();
    }
    site.wait_ready();
    let ends = runtime.block_on(async {
        let client = client(&site, &["next/ca.pem"]);
        list_offsets(&client, TOPIC, LATEST).await.unwrap()
    });
    print_line(&format!(
        "rotation: {steady} records of a steady client and {came} new clients in {:.0?}, no failed send",
        began.elapsed()
    ));
    assert_eq!(
        ends.values().sum::<i64>() as usize,
        steady + came,
        "records in the log"
    );
}
