//! Checks valid settings against this machine, for `drave config check` and the broker's log.
//!
//! The results are only warnings, because a proxy or a disposable cluster can justify them. They
//! contain no host names, which an anonymized bundle would not recognize in a sentence.

use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::{anyhow, ensure};
use drave_config::{Config, HostPort, cluster_id_file, listeners};
use rustix::fs::{Access, access, statfs};

/// The file systems that keep their files in memory, by their type in statfs(2).
const VOLATILE: [(u32, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];

/// Warns of files that are in the wrong place.
pub fn misplaced_files(config: &Config) -> Vec<String> {
    let warnings = [
        volatile_data(&config.data),
        cluster_id_file::unusable(config),
    ];
    warnings.into_iter().flatten().collect()
}

/// Warns if a reboot would delete the data directory.
fn volatile_data(data: &Path) -> Option<String> {
    let kind = statfs(nearest_existing(data)?).ok()?.f_type as u32;
    let (_, name) = VOLATILE.iter().find(|it| it.0 == kind)?;
    Some(format!(
        "the data directory is on {name}, so a reboot deletes all records of this broker: set \
         data to a directory on a disk, and check that the disk is mounted"
    ))
}

/// Fails if this user can neither write nor create the data directory and its store.
pub(crate) fn check_writable(data: &Path) -> anyhow::Result<()> {
    check_directory(data)?;
    check_directory(&data.join("store"))
}

fn check_directory(data: &Path) -> anyhow::Result<()> {
    let Some(existing) = nearest_existing(data) else {
        return Ok(());
    };
    let path = existing.display();
    ensure!(
        !matches!(existing.try_exists(), Ok(false)),
        "data: {path} is a link without a target: check that the disk is mounted"
    );
    ensure!(existing.is_dir(), "data: {path} is not a directory");
    access(existing.as_path(), Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
        anyhow!(
            "data: user {} cannot write to {path}: {error}; make the broker's user the owner of \
             {} (chown -R), and check that its disk is mounted read-write",
            rustix::process::getuid().as_raw(),
            data.display()
        )
    })
}

fn nearest_existing(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors()
        .find(|it| it.symlink_metadata().is_ok())
        .map(Path::to_owned)
}

/// Warns of listeners that other machines cannot reach. Blocks while it resolves host names.
pub fn unreachable_listeners(config: &Config) -> Vec<String> {
    let mut warnings: Vec<String> = peer_listener(config).into_iter().collect();
    for listener in listeners::of(config).unwrap_or_default() {
        let address = &listener.address;
        let Some(bound) = bound_ip(address) else {
            continue;
        };
        let name = format!("client listener {} (listen or listeners)", listener.name);
        let advertised = listener.advertised((bound, address.port).into());
        if !is_explicit_loopback(address) {
            warnings.extend(check_bound(&name, address, bound, &external(&advertised)));
        }
    }
    warnings
}

fn peer_listener(config: &Config) -> Option<String> {
    let address = &config.peer_listen;
    let is_proxied = is_explicit_loopback(address) && config.peer_advertise.is_some();
    let bound = bound_ip(address).filter(|_| !is_proxied)?;
    let brokers = config.brokers();
    let others = brokers.iter().filter(|it| it.0 != config.node_id);
    // A name that does not resolve yet belongs to another machine.
    let remote = others
        .map(|it| resolve(&it.1))
        .find(|ips| !ips.iter().any(IpAddr::is_loopback))?;
    // If /etc/hosts hides this machine's addresses, another broker shows which IP version is used.
    let own = external(config.peer_advertised());
    let targets = if own.is_empty() { remote } else { own };
    check_bound("peer_listen", address, bound, &targets)
}

/// Compares the address that a listener binds with the `targets` that other machines connect to.
fn check_bound(
    name: &str,
    address: &HostPort,
    bound: IpAddr,
    targets: &[IpAddr],
) -> Option<String> {
    let is_ipv6_only = !targets.is_empty() && targets.iter().all(IpAddr::is_ipv6);
    let port = address.port;
    if bound.is_loopback() {
        let wildcard = if is_ipv6_only { "[::]" } else { "0.0.0.0" };
        let or_hosts = if is_explicit_loopback(address) {
            ""
        } else {
            ", or correct the entry of its host name in /etc/hosts"
        };
        return Some(format!(
            "{name} binds the loopback address {bound}, so other machines cannot connect: set it \
             to this machine's IP address or to {wildcard}:{port}{or_hosts}"
        ));
    }
    (bound.is_ipv4() && is_ipv6_only).then(|| {
        format!(
            "{name} binds the IPv4 address {bound}, but the advertised host has only IPv6 \
             addresses: set it to [::]:{port}, unless a proxy forwards the connections"
        )
    })
}

/// A listener binds the first address of its host that belongs to this machine. Returns `None` for
/// the name of another machine, and for an empty host, which means all addresses.
fn bound_ip(address: &HostPort) -> Option<IpAddr> {
    if address.host.is_empty() {
        return None;
    }
    let is_local = |ip: &IpAddr| UdpSocket::bind((*ip, 0_u16)).is_ok();
    (address.ip()).or_else(|| resolve(address).into_iter().find(is_local))
}

fn is_explicit_loopback(address: &HostPort) -> bool {
    address.host.contains("localhost") || address.ip().is_some_and(|ip| ip.is_loopback())
}

/// The addresses of a host that other machines can use.
fn external(address: &HostPort) -> Vec<IpAddr> {
    let mut ips = resolve(address);
    ips.retain(|ip| !ip.is_loopback());
    ips
}

fn resolve(address: &HostPort) -> Vec<IpAddr> {
    let found = (address.host.as_str(), address.port).to_socket_addrs();
    found.into_iter().flatten().map(|it| it.ip()).collect()
}
