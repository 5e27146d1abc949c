//! The path of the data directory changes under a broker, or a machine boots without its data disk.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::{Cluster, Node, signal, skipped};

const FLAGS: &[&str] = &["--disk-ballast-enable=false"];
const REPLACED: &str = "is no longer the directory that this broker opened";

fn log(node: &Node) -> String {
    fs::read_to_string(node.log()).unwrap()
}

fn write_order(cluster: &Cluster) {
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    let response = kafka.produce("orders", 0, Batch::of(&[("k", "v")]).encode());
    assert_eq!(response.error_code, code::NONE);
}

fn assert_has_order(cluster: &Cluster) {
    assert_eq!(cluster.kafka().read_all("orders", 0).len(), 1);
}

fn checksums(folder: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()) {
        if path.is_dir() {
            found.extend(checksums(&path));
        } else {
            let checksum = crc_fast::crc32_iscsi(&fs::read(&path).unwrap());
            found.insert(path, checksum);
        }
    }
    found
}

/// A broker runs on an empty directory. `replace` gets the real disk and the data path, and makes
/// the path lead to the disk. The broker then stops, and must leave the disk unchanged.
fn check_replacement<Guard>(
    prepare: impl FnOnce(&Path),
    replace: impl FnOnce(&Path, &Path) -> Guard,
) {
    let mut cluster = Cluster::start_with(1, FLAGS);
    write_order(&cluster);
    let (disk, data) = (cluster.dir().join("disk"), cluster.node(1).data());
    cluster.node_mut(1).kill();
    let before = checksums(&data);
    fs::rename(&data, &disk).unwrap();
    prepare(&data);
    let mut cluster = cluster.start_all();
    cluster.kafka().create("other", 1, &[]);

    let node = cluster.node_mut(1);
    signal("STOP", node.pid());
    let _guard = replace(&disk, &data);
    signal("TERM", node.pid());
    signal("CONT", node.pid());
    node.wait();
    assert_eq!(checksums(&data), before);
    node.start();
    cluster.wait_ready();
    assert_has_order(&cluster);
    cluster.node_mut(1).kill();
}

#[test]
fn a_directory_that_is_renamed_to_the_data_path_is_not_written() {
    check_replacement(
        |_| (),
        |disk, data| {
            fs::rename(data, data.with_extension("old")).unwrap();
            fs::rename(disk, data).unwrap();
        },
    );
}

#[test]
fn the_new_target_of_a_link_is_not_written() {
    check_replacement(
        |data| {
            fs::create_dir(data.with_extension("old")).unwrap();
            symlink(data.with_extension("old"), data).unwrap();
        },
        |disk, data| {
            fs::remove_file(data).unwrap();
            symlink(disk, data).unwrap();
        },
    );
}

struct BindMount(PathBuf);

impl BindMount {
    fn new(source: &Path, target: &Path) -> Option<BindMount> {
        let mut mount = Command::new("mount");
        let output = mount.arg("--bind").args([source, target]).output().ok()?;
        output.status.success().then(|| BindMount(target.into()))
    }

    fn is_possible() -> bool {
        let folder = tempfile::tempdir().unwrap();
        let is_possible = BindMount::new(folder.path(), folder.path()).is_some();
        if !is_possible {
            skipped("mounts", "bind mounts require root");
        }
        is_possible
    }
}

impl Drop for BindMount {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("-l").arg(&self.0).status());
    }
}

#[test]
fn a_disk_that_is_mounted_over_the_data_directory_is_not_written() {
    if BindMount::is_possible() {
        check_replacement(|_| (), |disk, data| BindMount::new(disk, data).unwrap());
    }
}

#[test]
fn a_broker_stops_if_its_disk_is_unmounted_and_leaves_the_mount_point_empty() {
    if !BindMount::is_possible() {
        return;
    }
    let cluster = Cluster::prepared(1, FLAGS);
    let (disk, data) = (cluster.dir().join("disk"), cluster.node(1).data());
    fs::create_dir(&disk).unwrap();
    fs::create_dir_all(&data).unwrap();
    let mount = BindMount::new(&disk, &data).unwrap();
    let mut cluster = cluster.start_all();
    write_order(&cluster);
    drop(mount);

    let node = cluster.node_mut(1);
    assert_eq!(node.wait().code(), Some(1));
    assert!(log(node).contains(&format!("{} {REPLACED}", data.display())));
    assert!(!log(node).contains("/proc/self"));
    assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
    node.set_flag("data", disk.to_str().unwrap());
    assert_has_order(&cluster.start_all());
}

fn id_file(node: &Node) -> PathBuf {
    node.data().with_file_name("cluster-id")
}

/// A cluster with one record, whose brokers have a `cluster.id.file` as in the packages.
fn packaged(count: u16) -> Cluster {
    let mut cluster = Cluster::prepared(count, FLAGS);
    for node in cluster.nodes_mut() {
        node.set_flag("cluster-id-file", id_file(node).to_str().unwrap());
    }
    let mut cluster = cluster.start_all();
    write_order(&cluster);
    wait_healthy(&cluster);
    for node in cluster.nodes_mut() {
        eventually("the cluster id file", || fs::read(id_file(node)).ok());
    }
    cluster
}

fn wait_healthy(cluster: &Cluster) {
    let is_healthy = || cluster.cli(1, "cluster health").status.success();
    eventually("a healthy cluster", || is_healthy().then_some(()));
}

fn boot_without_disks(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::kill);
    for node in nodes {
        fs::rename(node.data(), node.data().with_file_name("disk")).unwrap();
        node.start();
    }
}

fn wait_for_the_question(node: &Node) {
    let remedy = format!("run `rm '{}'`", id_file(node).display());
    eventually("the remedy", || log(node).contains(&remedy).then_some(()));
    assert!(node.get("/health").contains("is the data disk mounted?"));
}

/// Each broker stops by itself, and is restarted as systemd would do.
fn return_disks(nodes: &mut [Node]) {
    for node in nodes {
        fs::rename(node.data(), node.data().with_file_name("hidden")).unwrap();
        fs::rename(node.data().with_file_name("disk"), node.data()).unwrap();
        assert_eq!(node.wait().code(), Some(1));
        assert!(log(node).contains(REPLACED));
        node.start();
    }
}

#[test]
fn brokers_that_boot_without_their_disks_wait_for_them() {
    for (count, without) in [(1, 1), (3, 2), (3, 3)] {
        let mut cluster = packaged(count);
        cluster.nodes_mut().iter_mut().for_each(Node::kill);
        let (without, with) = cluster.nodes_mut().split_at_mut(without);
        with.iter_mut().for_each(Node::start);
        boot_without_disks(without);
        without.iter().for_each(wait_for_the_question);
        return_disks(without);
        wait_healthy(&cluster);
        assert_has_order(&cluster);
    }
}

/// A cluster with one record, whose brokers run as one user with this home directory.
fn unpackaged(count: u16, home: &Path) -> Cluster {
    let mut cluster = Cluster::prepared(count, FLAGS);
    for node in cluster.nodes_mut() {
        node.set_home(home);
    }
    let cluster = cluster.start_all();
    write_order(&cluster);
    wait_until_recorded(&cluster, home);
    cluster
}

fn wait_until_recorded(cluster: &Cluster, home: &Path) {
    wait_healthy(cluster);
    let count = cluster.bootstrap().split(',').count();
    let data = cluster.dir().strip_prefix("/").unwrap();
    let state = home.join(".local/state/drave").join(data);
    for id in 1..=count {
        let file = state.join(format!("node{id}/data/broker-{id}.json"));
        eventually("the default cluster id file", || fs::read(&file).ok());
    }
}

/// Waits until the broker logs how to form a new cluster, and returns that command.
fn printed_remedy(node: &Node) -> String {
    eventually("the remedy", || {
        let log = log(node);
        let (_, rest) = log.split_once("instead, run `")?;
        Some(rest.split_once('`')?.0.to_owned())
    })
}

#[test]
fn by_default_brokers_without_their_disks_form_no_new_cluster() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = unpackaged(3, home.path());
    boot_without_disks(cluster.nodes_mut());
    for node in cluster.nodes_mut() {
        printed_remedy(node);
        assert!(node.get("/health").contains("is the data disk mounted?"));
    }
    return_disks(cluster.nodes_mut());
    wait_healthy(&cluster);
    assert_has_order(&cluster);
}

#[test]
fn a_user_starts_afresh_with_the_logged_command_or_another_directory() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = unpackaged(1, home.path());
    boot_without_disks(cluster.nodes_mut());
    drop(unpackaged(1, home.path()));

    let remedy = printed_remedy(cluster.node(1));
    cluster.node_mut(1).kill();
    let removed = Command::new("sh").args(["-c", &remedy]).status();
    assert!(removed.unwrap().success(), "{remedy}");
    write_order(&cluster.start_all());
}

#[test]
fn an_existing_cluster_gets_the_default_file_at_its_next_start() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(1, FLAGS);
    cluster.node_mut(1).kill();
    cluster.node_mut(1).set_home(home.path());
    wait_until_recorded(&cluster.start_all(), home.path());
}

#[test]
fn without_a_usable_home_a_broker_runs_and_rejoins_but_forms_no_cluster() {
    let mut cluster = Cluster::start_with(3, FLAGS);
    write_order(&cluster);
    for node in cluster.nodes_mut() {
        node.kill();
        // Not even root can create a directory below a file.
        let home = if node.id == 1 {
            node.log()
        } else {
            node.data()
        };
        node.set_home(&home);
    }
    fs::remove_dir_all(cluster.node(1).data()).unwrap();
    let mut cluster = cluster.start_all();
    wait_healthy(&cluster);
    assert_has_order(&cluster);

    boot_without_disks(cluster.nodes_mut());
    for node in cluster.nodes_mut() {
        let address = node.http();
        eventually("the listener", || TcpStream::connect(&address).ok());
        assert!(node.get("/health").contains("and forms no new cluster"));
    }
}

#[test]
fn a_new_cluster_forms_only_after_every_id_file_is_deleted() {
    let mut cluster = packaged(3);
    boot_without_disks(cluster.nodes_mut());
    for id in 1..=3 {
        if id > 1 {
            let refusal = format!("does not form a new one; see its log broker={id}");
            eventually(&refusal, || log(cluster.node(1)).find(&refusal));
        }
        let node = cluster.node_mut(id);
        wait_for_the_question(node);
        node.kill();
        fs::remove_file(id_file(node)).unwrap();
        node.start();
    }
    wait_healthy(&cluster);
    write_order(&cluster);
}

#[test]
fn one_broker_without_its_disk_is_rebuilt_and_survives_a_late_mount() {
    let mut cluster = packaged(3);
    boot_without_disks(&mut cluster.nodes_mut()[..1]);
    wait_healthy(&cluster);
    return_disks(&mut cluster.nodes_mut()[..1]);
    wait_healthy(&cluster);
    cluster.node_mut(2).kill();
    assert_has_order(&cluster);
}

#[test]
fn the_directory_of_another_cluster_is_refused_until_the_id_file_is_deleted() {
    let (mut trial, mut cluster) = (packaged(1), packaged(1));
    trial.node_mut(1).kill();
    let node = cluster.node_mut(1);
    node.kill();
    node.set_flag("data", trial.node(1).data().to_str().unwrap());
    node.start();
    assert_eq!(node.wait().code(), Some(1));
    assert!(log(node).contains("is the data disk mounted? To use this directory, delete"));
    fs::remove_file(id_file(node)).unwrap();
    assert_has_order(&cluster.start_all());
}

#[test]
fn a_broker_stops_if_only_its_store_is_replaced() {
    let mut cluster = Cluster::start_with(1, FLAGS);
    write_order(&cluster);
    let (own, store) = (
        cluster.dir().join("own"),
        cluster.node(1).data().join("store"),
    );
    fs::rename(&store, &own).unwrap();
    fs::create_dir(&store).unwrap();
    assert_eq!(cluster.node_mut(1).wait().code(), Some(1));
    assert!(log(cluster.node(1)).contains(&format!("{} {REPLACED}", store.display())));
    fs::remove_dir(&store).expect("the new directory is still empty");
    symlink(own, store).unwrap();
    assert_has_order(&cluster.start_all());
}

/// A link to another file system stands for the mount, and needs no root.
#[test]
fn a_broker_refuses_whatever_lies_below_the_mount_point_of_its_disk() {
    let (mut cluster, disk) = (packaged(1), tempfile::tempdir_in("/dev/shm").unwrap());
    let node = cluster.node_mut(1);
    let (data, hidden) = (node.data(), node.data().with_file_name("hidden"));
    node.kill();
    let (mut copy, before) = (Command::new("cp"), fs::read(id_file(node)).unwrap());
    assert!(
        copy.arg("-aT")
            .args([&data, disk.path()])
            .status()
            .unwrap()
            .success()
    );
    fs::rename(&data, &hidden).unwrap();
    symlink(disk.path(), &data).unwrap();
    node.start();
    eventually("the new mount point", || {
        fs::read(id_file(node)).ok().filter(|it| *it != before)
    });
    node.kill();

    fs::remove_file(&data).unwrap();
    for refusals in 1..=2 {
        node.start();
        assert_eq!(node.wait().code(), Some(1));
        assert_eq!(
            log(node).matches("nothing is mounted there").count(),
            refusals
        );
        if refusals == 1 {
            assert!(!data.exists());
            fs::rename(&hidden, &data).unwrap();
        }
    }
    fs::remove_file(id_file(node)).unwrap();
    assert_has_order(&cluster.start_all());
}
