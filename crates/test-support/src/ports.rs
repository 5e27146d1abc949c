//! Chooses free ports for test brokers.

use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;

/// Start of the port range, which ends below the kernel's ephemeral ports so that a restarted
/// broker finds its port free.
const FIRST: u16 = 10_000;
const COUNT: u16 = 22_000;

/// Returns free ports, usually consecutive. A counter that all test processes share rotates through
/// the range, so that concurrent tests get different ports.
pub fn free_ports(count: usize) -> Vec<u16> {
    let user = fs::metadata("/proc/self").expect("this process").uid();
    let path = std::env::temp_dir().join(format!("drave-test-ports-{user}"));
    let mut options = File::options();
    let mut file = (options.read(true).write(true).create(true).truncate(false))
        .open(path)
        .expect("a file that all tests share");
    file.lock().expect("a lock that ends with the process");
    let mut next = String::new();
    file.read_to_string(&mut next).expect("text");
    let mut next = next.trim().parse().unwrap_or(0);

    let mut found = Vec::new();
    for _ in 0..COUNT {
        if found.len() == count {
            break;
        }
        let candidate = FIRST + next;
        next = (next + 1) % COUNT;
        // Also try to connect, because binding may succeed despite a listener with SO_REUSEADDR.
        if TcpStream::connect(("127.0.0.1", candidate)).is_err()
            && TcpListener::bind(("127.0.0.1", candidate)).is_ok()
        {
            found.push(candidate);
        }
    }
    assert_eq!(found.len(), count, "free ports");
    file.rewind().expect("the start");
    write!(file, "{next:<5}").expect("written");
    found
}

/// Returns the first of `count` consecutive free ports.
pub fn free_ports_in_a_row(count: usize) -> u16 {
    loop {
        let ports = free_ports(count);
        if usize::from(ports[count - 1].abs_diff(ports[0])) == count - 1 {
            return ports[0];
        }
    }
}
