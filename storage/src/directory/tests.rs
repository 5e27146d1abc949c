//! Formatting, locking and identity checks of a data directory, and its records of peers.

use super::*;

fn reason(result: Result<DataDirectory, StorageError>) -> String {
    match result {
        Err(StorageError::Directory { reason, .. } | StorageError::Lost { reason, .. }) => reason,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

#[test]
fn a_directory_that_has_lost_its_store_is_refused() {
    let path = tempfile::tempdir().unwrap();
    let directory = DataDirectory::open_or_format(path.path(), 3).unwrap();
    directory.check_store().expect("a new directory");
    let options = crate::EngineOptions::default();
    drop(crate::Engine::open(&directory.store_path(), options).unwrap());
    directory.set_cluster_id(77).unwrap();
    directory.check_store().expect("the store exists");
    let synced = path.path().join("store/synced");
    let kept = fs::read(&synced).unwrap();
    for lost in [None, Some(&[][..]), Some(&[0; 8192])] {
        match lost {
            None => fs::remove_file(&synced).unwrap(),
            Some(bytes) => fs::write(&synced, bytes).unwrap(),
        }
        let refused = directory.check_store().expect_err("no usable watermark");
        assert!(refused.to_string().contains("watermark file"), "{refused}");
    }
    fs::write(&synced, kept).unwrap();
    directory.check_store().expect("the store is complete");
    for gone in [path.path().join("store/rocksdb"), path.path().join("store")] {
        fs::remove_dir_all(gone).unwrap();
        let refused = directory.check_store().expect_err("the store is missing");
        assert!(
            refused.to_string().contains("has lost its store"),
            "{refused}"
        );
    }
}

#[test]
fn a_directory_keeps_its_id_and_binds_to_one_cluster() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("a/b");
    let first = DataDirectory::open_or_format(&path, 3).unwrap();
    let id = first.directory_id();
    assert_eq!((first.broker_id(), first.cluster_id()), (3, None));
    first.set_cluster_id(77).unwrap();
    drop(first);
    let again = DataDirectory::open_or_format(&path, 3).unwrap();
    assert_eq!(again.directory_id(), id);
    assert_eq!(again.cluster_id(), Some(77));
    again.set_cluster_id(77).unwrap();
    assert!(again.set_cluster_id(78).is_err());
    assert_eq!(again.cluster_id(), Some(77));

    fs::remove_dir_all(&path).unwrap();
    drop(again);
    let wiped = DataDirectory::open_or_format(&path, 3).unwrap();
    assert_ne!(wiped.directory_id(), id);
}

#[test]
fn a_foreign_or_corrupt_directory_is_refused_and_left_unchanged() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path();
    fs::write(path.join("photo.jpg"), b"x").unwrap();
    assert!(reason(DataDirectory::open_or_format(path, 1)).contains("photo.jpg"));
    assert_eq!(fs::read_dir(path).unwrap().count(), 1);

    // A new volume, and network storage with a visible snapshot directory.
    let volume = &parent.path().join("volume");
    for name in ["lost+found", ".snapshot"] {
        fs::create_dir_all(volume.join(name)).unwrap();
    }
    DataDirectory::open_or_format(volume, 1).unwrap();

    let path = &parent.path().join("data");
    drop(DataDirectory::open_or_format(path, 1).unwrap());
    let identity = fs::read(path.join(IDENTITY)).unwrap();
    let other = reason(DataDirectory::open_or_format(path, 2));
    assert!(
        other.contains("belongs to broker 1, this is broker 2"),
        "{other}"
    );
    assert_eq!(fs::read(path.join(IDENTITY)).unwrap(), identity);

    let newer = String::from_utf8(identity.clone())
        .unwrap()
        .replace("\"format_version\": 4", "\"format_version\": 9, \"new\": 1");
    for (text, expected) in [
        (newer.as_str(), "format 9"),
        ("", "corrupt"),
        ("{\"format_version\": 1}", "corrupt"),
    ] {
        fs::write(path.join(IDENTITY), text).unwrap();
        let found = reason(DataDirectory::open_or_format(path, 1));
        assert!(found.contains(expected), "{found}");
        assert_eq!(fs::read_to_string(path.join(IDENTITY)).unwrap(), text);
    }
}

#[test]
fn the_ballast_is_deleted_to_record_a_restarted_peer_on_a_full_disk() {
    let path = tempfile::tempdir().unwrap();
    let directory = DataDirectory::open_or_format(path.path(), 1).unwrap();
    let ballast = directory.store_path().join("ballast");
    fs::create_dir(directory.store_path()).unwrap();
    fs::write(&ballast, b"").unwrap();
    let first = Incarnations::default().with_next();
    assert!(directory.record_peer(2, 20, &first, None).unwrap());
    assert!(ballast.exists(), "the disk has space");

    crate::files::FULL_WHILE_EXISTS.set(Some(ballast));
    let second = first.with_next();
    assert!(directory.record_peer(2, 20, &second, None).unwrap());
    assert_eq!(directory.peer_directories(), [(2, 20, second.current())]);
}

#[test]
fn a_directory_in_use_is_refused() {
    let path = tempfile::tempdir().unwrap();
    let _held = DataDirectory::open_or_format(path.path(), 1).unwrap();
    let found = reason(DataDirectory::open_or_format(path.path(), 1));
    assert!(found.contains("in use"), "{found}");
}

#[test]
fn a_restored_copy_is_detected_by_brokers_that_saw_a_newer_incarnation() {
    let (path, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let other = tempfile::tempdir().unwrap();
    let open = |path: &Path| DataDirectory::open_or_format(path, 3).unwrap();
    let at = || "host:1".to_owned();
    let first = open(path.path());
    let id = first.directory_id();
    first.start_incarnation().unwrap();
    drop(first);
    fs::copy(path.path().join(IDENTITY), copy.path().join(IDENTITY)).unwrap();

    let witness = DataDirectory::open_or_format(other.path(), 1).unwrap();
    let second = open(path.path()).start_incarnation().unwrap();
    assert!(witness.record_peer(3, id, &second, None).unwrap());
    drop(witness);
    let witness = DataDirectory::open_or_format(other.path(), 1).unwrap();
    let restored = open(copy.path());
    let incarnations = restored.start_incarnation().unwrap();
    assert!(!witness.record_peer(3, id, &incarnations, None).unwrap());
    assert!(
        witness.record_peer(3, id + 1, &incarnations, None).unwrap(),
        "a new directory"
    );
    // Incarnations that no peer has seen are accepted.
    open(path.path()).start_incarnation().unwrap();
    let now = open(path.path()).start_incarnation().unwrap();
    assert!(witness.record_peer(3, id, &now, None).unwrap());
    // The metadata registers an incarnation that this broker has not seen.
    let later = open(path.path()).start_incarnation().unwrap().current();
    witness.record_registration(3, id, later, at()).unwrap();
    assert!(!witness.record_peer(3, id, &now, None).unwrap());
    witness
        .record_registration(3, id, now.current(), at())
        .unwrap();
    assert!(
        !witness.record_peer(3, id, &now, None).unwrap(),
        "an outdated incarnation"
    );

    assert!(restored.mark_outdated().to_string().contains("older"));
    drop(restored);
    let again = reason(DataDirectory::open_or_format(copy.path(), 3));
    assert!(again.contains("restored from a backup"), "{again}");
}

#[test]
fn a_pending_operator_decision_survives_restarts() {
    let path = tempfile::tempdir().unwrap();
    let open = || DataDirectory::open_or_format(path.path(), 1);
    let first = open().unwrap();
    let met = first.start_incarnation().unwrap().with_next().current();
    first.require_decision("two ways on").unwrap();
    drop(first);
    for _ in 0..2 {
        assert_eq!(reason(open()), "two ways on");
    }
    let stopped = DataDirectory::open_stopped(path.path(), 1).unwrap();
    stopped.decide(&[met]).unwrap();
    drop(stopped);
    assert!(open().unwrap().incarnations().may_include(met));
}

#[test]
fn a_peers_newest_address_is_kept_until_the_peer_is_removed() {
    let path = tempfile::tempdir().unwrap();
    let open = || DataDirectory::open_or_format(path.path(), 1).unwrap();
    let first = open();
    let at = |host: &str| Some(host.to_owned());
    let one = Incarnations::default().with_next();
    let two = one.with_next();
    let wiped = Incarnations::default().with_next();
    assert!(first.record_peer(2, 20, &one, at("a")).unwrap());
    assert!(first.record_peer(3, 30, &one, at("c")).unwrap());
    first
        .record_registration(2, 20, two.current(), "b".to_owned())
        .unwrap();
    first
        .record_registration(2, 20, one.current(), "a".to_owned())
        .unwrap();
    assert!(first.record_peer(2, 20, &two, None).unwrap());
    drop(first);
    let again = open();
    let known = |broker: u32, host: &str| (broker, host.to_owned());
    assert_eq!(again.peer_addresses(), [known(3, "c"), known(2, "b")]);
    assert!(again.record_peer(2, 21, &wiped, at("d")).unwrap());
    assert_eq!(again.peer_addresses(), [known(3, "c"), known(2, "d")]);
    again.forget_peer_address(2).unwrap();
    // A restart replays the registration from the metadata log.
    again
        .record_registration(2, 20, two.current(), "b".to_owned())
        .unwrap();
    assert_eq!(again.peer_addresses(), [known(3, "c")]);
    assert!(!again.check_peer(2, 20, &one), "only the address is gone");
}

#[test]
fn a_version_1_identity_is_read_and_gets_a_checksum_when_it_changes() {
    let path = tempfile::tempdir().unwrap();
    let text = "{\"format_version\":1,\"broker_id\":7,\
             \"directory_id\":\"00000000-0000-0000-0000-000000000001\",\"cluster_id\":null}";
    fs::write(path.path().join(IDENTITY), text).unwrap();
    let first = DataDirectory::open_or_format(path.path(), 7).unwrap();
    assert_eq!((first.directory_id(), first.cluster_id()), (1, None));
    first.set_cluster_id(9).unwrap();
    drop(first);
    let again = DataDirectory::open_or_format(path.path(), 7).unwrap();
    assert_eq!((again.directory_id(), again.cluster_id()), (1, Some(9)));
    assert_eq!(again.identity().format_version, 4);
}

#[test]
fn a_bit_flip_never_yields_a_different_valid_identity() {
    let path = tempfile::tempdir().unwrap();
    let made = DataDirectory::open_or_format(path.path(), 3).unwrap();
    made.set_cluster_id(77).unwrap();
    let incarnations = made.start_incarnation().unwrap();
    made.record_peer(4, 5, &incarnations, Some("b4:1".to_owned()))
        .unwrap();
    let identity = made.identity().clone();
    let file = path.path().join(IDENTITY);
    let bytes = fs::read(&file).unwrap();
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        fs::write(&file, flipped).unwrap();
        if let Ok(found) = Identity::read(path.path()) {
            assert_eq!(found.as_ref(), Some(&identity), "bit {bit}");
        }
    }
}

#[test]
fn the_recovery_mark_of_an_empty_directory_lasts_until_it_is_cleared() {
    let path = tempfile::tempdir().unwrap();
    DataDirectory::mark_recovered(path.path()).unwrap();
    let directory = DataDirectory::open_or_format(path.path(), 3).unwrap();
    assert!(directory.is_recovered().unwrap());
    directory.clear_recovered().unwrap();
    assert!(!directory.is_recovered().unwrap());
}
