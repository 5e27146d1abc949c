//! Finds the broker's directories that other users of the machine can read, for `drave doctor`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use drave_config::Config;
use drave_config::remote::Location;
use tokio::sync::{Semaphore, oneshot};

const TIMEOUT: Duration = Duration::from_secs(1);
/// Limits the check to one thread. A network mount can hang, and must not delay a shutdown.
static THREAD: Semaphore = Semaphore::const_new(1);

/// Returns the settings that name exposed directories; `None` if a file system does not respond.
pub(crate) async fn exposed_directories(config: &Config) -> Option<Vec<String>> {
    let mut directories = vec![("data", config.data.clone())];
    let url = config.remote_log_storage_url.as_deref();
    if let Some(Ok(Location::Directory(path))) = url.map(Location::parse) {
        directories.push(("remote.log.storage.url", path));
    }
    let check = async {
        let permit = THREAD.acquire().await.ok()?;
        let (sender, receiver) = oneshot::channel();
        let work = move || {
            let exposed = directories.iter().filter(|(_, path)| is_exposed(path));
            drop(sender.send(exposed.map(|it| it.0.to_owned()).collect()));
            drop(permit);
        };
        std::thread::Builder::new().spawn(work).ok()?;
        receiver.await.ok()
    };
    tokio::time::timeout(TIMEOUT, check).await.ok()?
}

/// Only subdirectories hold data, so a readable root alone, as on a volume, reveals nothing.
fn is_exposed(root: &Path) -> bool {
    let is_open =
        |path: &Path| fs::metadata(path).is_ok_and(|it| it.is_dir() && it.mode() & 0o001 != 0);
    let is_of_file_system = |name: &[u8]| name.starts_with(b".") || name == b"lost+found";
    let mut entries = fs::read_dir(root).into_iter().flatten().flatten();
    is_open(root)
        && entries
            .any(|it| !is_of_file_system(it.file_name().as_encoded_bytes()) && is_open(&it.path()))
}
