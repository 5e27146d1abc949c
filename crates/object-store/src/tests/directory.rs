//! Tests of the local directory backend.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use drave_config::Config;
use futures_util::FutureExt;

use super::keys;
use crate::StoreError::{Invalid, NotFound, WrongSize};
use crate::directory::UPLOADS;
use crate::threads::{THREADS_MAX, Threads};
use crate::{Store, connect};

fn open(root: &Path) -> Store {
    let config = Config::default();
    Store::new(
        connect(&format!("file://{}", root.display()), &config).unwrap(),
        &config,
        Arc::default(),
    )
}

#[tokio::test]
async fn a_directory_stores_lists_and_deletes_objects() {
    let root = tempfile::tempdir().unwrap();
    let (store, key) = (open(root.path()), "data/00/a");
    store
        .put(key, vec!["ab".into(), "cd".into()])
        .await
        .unwrap();
    assert_eq!(store.get(key, 4).await.unwrap(), "abcd");
    assert_eq!(store.get_range(key, 1..4).await.unwrap(), "bcd");
    assert_eq!(store.get(key, 3).await, Err(WrongSize(key.into())));
    assert_eq!(store.get_range(key, 1..5).await, Err(WrongSize(key.into())));
    assert_eq!(keys(&store, "data").await.unwrap(), [key]);
    store.delete(key).await.unwrap();
    assert_eq!(store.size(key).await, Err(NotFound(key.into())));
}

#[tokio::test]
async fn reads_create_nothing_and_a_missing_root_is_not_a_missing_object() {
    let root = tempfile::tempdir().unwrap();
    let (empty, missing) = (open(root.path()), open(&root.path().join("unmounted")));
    assert_eq!(keys(&empty, "data").await, Ok(Vec::new()));
    assert!(matches!(empty.get("a/k", 9).await, Err(NotFound(_))));
    assert!(matches!(missing.get("a/k", 9).await, Err(Invalid(_))));
    assert!(matches!(
        missing.put("a/k", Vec::new()).await,
        Err(Invalid(_))
    ));
    assert!(keys(&missing, "data").await.is_err());
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn an_upload_removes_abandoned_temporary_files() {
    let root = tempfile::tempdir().unwrap();
    let (store, uploads) = (open(root.path()), root.path().join(UPLOADS));
    fs::create_dir(&uploads).unwrap();
    let [killed, running, other] =
        ["1.drave-upload", "2.drave-upload", "other"].map(|it| uploads.join(it));
    for old in [&killed, &other] {
        File::create(old)
            .unwrap()
            .set_modified(SystemTime::UNIX_EPOCH)
            .unwrap();
    }
    File::create(&running).unwrap();
    store.put("k", Vec::new()).await.unwrap();
    assert!(!killed.exists() && running.exists() && other.exists());
    assert_eq!(keys(&store, "").await.unwrap(), ["k"]);

    fs::rename(&uploads, root.path().join("elsewhere")).unwrap();
    std::os::unix::fs::symlink("elsewhere", &uploads).unwrap();
    assert!(store.put("k", Vec::new()).await.is_err());
}

#[test]
fn abandoned_calls_to_a_hung_mount_hold_only_their_stores_threads() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(1)
        .build()
        .unwrap();
    let (threads, mount) = (Threads::new(), Arc::new(tokio::sync::Mutex::new(())));
    runtime.block_on(async {
        let hang = mount.lock().await;
        for _ in 0..100 {
            let mount = mount.clone();
            assert!(
                threads
                    .run(move || drop(mount.blocking_lock()))
                    .now_or_never()
                    .is_none()
            );
        }
        assert_eq!(Arc::strong_count(&mount), 1 + THREADS_MAX);
        tokio::task::spawn_blocking(|| ()).await.unwrap();
        Threads::new().run(|| ()).await.unwrap();
        drop(hang);
        threads.run(|| ()).await.unwrap();
    });
}
