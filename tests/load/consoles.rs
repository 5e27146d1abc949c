//! Cost of monitoring 10,000 partitions with 10 console users and `/metrics`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use crate::cluster::kafka::code;
use crate::cluster::latency::report_at_most;
use crate::cluster::{Cluster, Node};
use crate::print_line;

const TOPICS: usize = 100;
const PARTITIONS: i32 = 100;
const USERS: u8 = 10;
/// The refresh interval of the console page.
const REFRESH: Duration = Duration::from_secs(5);
const REFRESHES: u32 = 8;
/// The API paths that each view requests.
const VIEWS: [&[&str]; 4] = [
    &["cluster", "history", "moves", "lag"],
    &["cluster", "topics?per_page=100&sort=bytes"],
    &["cluster", "topics/topic-7?per_page=100"],
    &["cluster", "groups?per_page=100"],
];

const CORES_MAX: f64 = 0.05;
const VIEW_MAX: Duration = Duration::from_secs(1);
const SERIES_MAX: usize = 3_000;
const SCRAPE_MAX: Duration = Duration::from_millis(100);

/// Sends a GET request from 127.0.0.`user`. Returns the body and the latency.
fn get(node: &Node, user: u8, path: &str) -> (String, Duration) {
    let began = Instant::now();
    let to: SocketAddr = node.http().parse().expect("an address");
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    let from = SocketAddr::from(([127, 0, 0, user], 0));
    socket.bind(&from.into()).expect("loopback");
    socket.connect(&to.into()).expect("the broker");
    let mut stream = TcpStream::from(socket);
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("a request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a body");
    assert!(head.starts_with("HTTP/1.1 200"), "{path}: {response}");
    (body.to_owned(), began.elapsed())
}

/// Returns the number of CPU cores that the busiest broker uses while `work` runs.
fn cores(cluster: &Cluster, work: impl FnOnce()) -> f64 {
    let used = || [1, 2, 3].map(|id| cluster.node(id).cpu_seconds());
    let (began, before) = (Instant::now(), used());
    work();
    let spent = used().into_iter().zip(before).map(|(now, then)| now - then);
    spent.fold(0.0, f64::max) / began.elapsed().as_secs_f64()
}

#[test]
fn ten_console_users_and_a_scrape_use_little_cpu_with_10000_partitions() {
    let _alone = crate::lock_machine();
    let cluster = Cluster::start();
    let (kafka, node) = (cluster.kafka(), cluster.node(1));
    for topic in (0..TOPICS).map(|at| format!("topic-{at}")) {
        let (error, message) = kafka.try_create(&topic, PARTITIONS, 3, &[]);
        assert_eq!(error, code::NONE, "{message}");
        kafka.wait_leaders(&topic, PARTITIONS as usize);
    }
    // Wait until the preferred replicas lead and the state is persisted.
    std::thread::sleep(Duration::from_secs(30));
    let at_rest = cores(&cluster, || std::thread::sleep(REFRESH * 4));

    let mut slowest = Duration::ZERO;
    let watch = |user: u8| {
        std::thread::sleep(REFRESH * u32::from(user) / u32::from(USERS));
        let mut slowest = Duration::ZERO;
        for _ in 0..REFRESHES {
            for path in VIEWS[usize::from(user) % VIEWS.len()] {
                slowest = slowest.max(get(node, user + 1, &format!("/api/v1/{path}")).1);
            }
            std::thread::sleep(REFRESH);
        }
        slowest
    };
    let watched = cores(&cluster, || {
        std::thread::scope(|scope| {
            let users = (0..USERS).map(|user| scope.spawn(move || watch(user)));
            for user in users.collect::<Vec<_>>() {
                slowest = slowest.max(user.join().expect("a console"));
            }
        });
    });

    let mut scrapes: Vec<_> = (0..9).map(|_| get(node, 1, "/metrics?by=topic")).collect();
    scrapes.sort_by_key(|(_, took)| *took);
    let (text, scrape) = &scrapes[scrapes.len() / 2];
    let series = text.lines().filter(|line| !line.starts_with('#')).count();
    print_line(&format!(
        "the busiest broker: {at_rest:.3} cores when idle, {watched:.3} with ten consoles, of which the slowest response took \
         {slowest:.0?}; /metrics?by=topic: {series} series in {scrape:.0?}"
    ));
    assert!(watched <= CORES_MAX, "{watched:.3} cores");
    report_at_most("the slowest view", slowest, VIEW_MAX);
    assert!(series <= SERIES_MAX, "{series} series");
    report_at_most("a scrape", *scrape, SCRAPE_MAX);
}
