//! Creates a network namespace for each broker and the links to its clients with the tool `ip`,
//! and deletes them when dropped.

use super::Connection;
use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// Size of a device's send queue. Large enough that no burst is dropped while the switch waits
/// for a CPU.
const DEVICE_PACKETS: u32 = 4096;

/// Namespaces and client links of one network.
#[derive(Debug)]
pub(super) struct Namespaces {
    /// Prefix of all names. Names of network devices have at most 15 bytes.
    tag: String,
    /// First three octets of the clients' subnet.
    clients: String,
    brokers: u32,
}

impl Namespaces {
    pub(super) fn new(brokers: u32) -> io::Result<Namespaces> {
        // The kernel deletes networks in the background, so names must not be reused.
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let (pid, number) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let subnet = pid.wrapping_mul(31).wrapping_add(number);
        let namespaces = Namespaces {
            tag: format!("d{pid:x}_{number}"),
            clients: format!("10.{}.{}", 192 + subnet / 256 % 32, subnet % 256),
            brokers,
        };
        let (tag, clients) = (&namespaces.tag, &namespaces.clients);
        let mut commands = format!(
            "link add {tag}c type bridge\nlink set {tag}c up\naddr add {clients}.254/24 dev {tag}c\n"
        );
        for id in 1..=brokers {
            let inside = namespaces.name(id);
            commands += &format!(
                "netns add {inside}\n\
                 link add {tag}c{id} type veth peer name c netns {inside}\n\
                 link set {tag}c{id} master {tag}c up\n"
            );
        }
        ip(&["-batch", "-"], &commands)?;
        for id in 1..=brokers {
            let host = namespaces.client_host(id);
            let commands = format!("link set lo up\naddr add {host}/24 dev c\nlink set c up\n");
            ip(&["-n", &namespaces.name(id), "-batch", "-"], &commands)?;
        }
        Ok(namespaces)
    }

    /// Host of a broker's client listener.
    pub(super) fn client_host(&self, id: u32) -> String {
        format!("{}.{id}", self.clients)
    }

    /// Host of a broker's peer listener.
    pub(super) fn peer_host(&self, id: u32) -> String {
        format!("10.127.0.{id}")
    }

    /// Name of a broker's namespace.
    pub(super) fn name(&self, id: u32) -> String {
        format!("{}n{id}", self.tag)
    }

    /// Name of a broker's TUN device when it is created.
    pub(super) fn device(&self, id: u32) -> String {
        format!("{}p{id}", self.tag)
    }

    /// Moves the TUN device into the broker's namespace and configures its address. It stays
    /// open in this process.
    pub(super) fn move_device(&self, id: u32) -> io::Result<()> {
        let (device, inside) = (self.device(id), self.name(id));
        ip(
            &["link", "set", "dev", &device, "netns", &inside, "name", "p"],
            "",
        )?;
        // With an IPv6 address, the kernel would send packets on its own.
        let commands = format!(
            "link set p txqueuelen {DEVICE_PACKETS} addrgenmode none\naddr add {}/24 dev p\nlink set p up\n",
            self.peer_host(id)
        );
        ip(&["-n", &inside, "-batch", "-"], &commands).map(drop)
    }

    /// Whether the client's socket of a connection is in the state ESTABLISHED.
    pub(super) fn is_established(&self, connection: Connection) -> io::Result<bool> {
        let Connection { client, server } = connection;
        let (inside, host) = (self.name(client.broker), self.peer_host(server.broker));
        let command = format!(
            "netns exec {inside} ss -Htn state established sport = :{} dst {host}:{}",
            client.port, server.port
        );
        let sockets = ip(&command.split(' ').collect::<Vec<_>>(), "")?;
        Ok(!sockets.is_empty())
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // Fails for parts that were not created because `new` failed.
        for id in 1..=self.brokers {
            ip(&["link", "del", &format!("{}c{id}", self.tag)], "").ok();
            ip(&["netns", "del", &self.name(id)], "").ok();
        }
        ip(&["link", "del", &format!("{}c", self.tag)], "").ok();
    }
}

/// Runs `ip` with commands on its standard input, and returns its output.
fn ip(arguments: &[&str], input: &str) -> io::Result<Vec<u8>> {
    let mut process = Command::new("ip")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot run `ip`: {error}")))?;
    let mut stdin = process.stdin.take().expect("piped");
    // Fails if `ip` has already exited; its standard error has the reason.
    stdin.write_all(input.as_bytes()).ok();
    drop(stdin);
    let ended = process.wait_with_output()?;
    if ended.status.success() {
        return Ok(ended.stdout);
    }
    let complaint = String::from_utf8_lossy(&ended.stderr);
    let line = format!("ip {}: {}", arguments.join(" "), complaint.trim());
    Err(io::Error::other(line))
}
