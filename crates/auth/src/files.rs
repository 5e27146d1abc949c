//! Files that contain secrets: checks their permissions, and detects changes so that they are
//! reloaded.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context, ensure};
use drave_tls::{Certificate, Identity, Keystore};
use rustls::pki_types::UnixTime;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

/// How often files are checked for changes.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Fails if other users of the machine can read this secret file.
pub fn check_private(path: &Path) -> anyhow::Result<()> {
    let shown = path.display();
    let mode = fs::metadata(path)
        .with_context(|| shown.to_string())?
        .mode();
    ensure!(
        mode & 0o004 == 0,
        "{shown} is world-readable: {}",
        remedy(path)
    );
    Ok(())
}

/// Returns advice for making the file private. Kubernetes mounts secrets read-only, and is detected
/// by the `..data` link beside the files or, for a `subPath` mount, in the mount table.
fn remedy(path: &Path) -> String {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let is_sub_path = |line: &str| {
        let mut fields = line.split(' ').skip(3);
        fields.next().is_some_and(|root| root.contains("/..20"))
            && fields.next().is_some_and(|point| path.starts_with(point))
    };
    if path.ancestors().any(|it| it.join("..data").is_symlink()) || mounts.lines().any(is_sub_path)
    {
        "set defaultMode: 0440 on the Kubernetes volume, and fsGroup in the pod's securityContext"
            .to_owned()
    } else {
        format!("run chmod 600 {}", path.display())
    }
}

/// Reads a keystore. It may be world-readable only if a password protects the key, which is how
/// containers usually mount one.
pub(crate) fn identity(keystore: &Keystore) -> anyhow::Result<Identity> {
    let identity = keystore.load()?;
    if let Some(Err(error)) = keystore.source.path().map(check_private) {
        ensure!(identity.is_encrypted(), error);
        warn!(%error, "the keystore is protected only by its password");
    }
    Ok(identity)
}

/// Counts the requests to reload all files.
static RELOADS: LazyLock<watch::Sender<u64>> = LazyLock::new(|| watch::channel(0).0);

/// Reloads all files, even if no change was detected.
pub fn reload_all() {
    RELOADS.send_modify(|reloads| *reloads += 1);
}

/// Schedules a reload of all files for the time when the certificate becomes valid. The CA's clock
/// may be ahead, and no file change would trigger another reload.
pub(crate) fn reload_when_valid(certificate: &Certificate) {
    let valid_s = u64::try_from(certificate.not_before_s()).unwrap_or(0);
    let wait_s = valid_s.saturating_sub(UnixTime::now().as_secs());
    if let (1.., Ok(runtime)) = (wait_s, tokio::runtime::Handle::try_current()) {
        runtime.spawn(async move {
            tokio::time::sleep(Duration::from_secs(wait_s + 1)).await;
            reload_all();
        });
    }
}

/// The change time and inode of each file that exists. The change time covers permissions too.
type Stamps = Vec<Option<(i64, i64, u64)>>;

/// A set of watched files and their last observed state.
#[derive(Clone)]
pub(crate) struct Watched {
    files: Vec<PathBuf>,
    seen: Stamps,
}

impl Watched {
    /// Call this before the files are first read, so that no later change is missed.
    pub(crate) fn new(files: Vec<PathBuf>) -> Watched {
        let stamp = |file: &PathBuf| fs::metadata(file).ok().map(|it| stamp(&it));
        Watched {
            seen: files.iter().map(stamp).collect(),
            files,
        }
    }

    /// Calls `reread` whenever a file has been written or replaced, and on [`reload_all`]. `reread`
    /// may block. If it returns `true`, it is called again after the next interval.
    pub(crate) async fn follow(
        mut self,
        interval: Duration,
        reread: impl Fn() -> bool + Send + Sync + 'static,
    ) {
        let reread = Arc::new(reread);
        let mut reloads = RELOADS.subscribe();
        let mut is_due = false;
        loop {
            is_due |= timeout(interval, reloads.changed()).await.is_ok();
            for (file, seen) in self.files.iter().zip(&mut self.seen) {
                let now = tokio::fs::metadata(file).await.ok().map(|it| stamp(&it));
                is_due |= now.is_some() && now != *seen;
                *seen = now;
            }
            if is_due {
                let reread = Arc::clone(&reread);
                let Ok(is_due_again) = tokio::task::spawn_blocking(move || reread()).await else {
                    return;
                };
                is_due = is_due_again;
            }
        }
    }
}

fn stamp(metadata: &fs::Metadata) -> (i64, i64, u64) {
    (metadata.ctime(), metadata.ctime_nsec(), metadata.ino())
}

/// Watches files for changes from their current state.
pub(crate) async fn follow(
    files: Vec<PathBuf>,
    interval: Duration,
    reread: impl Fn() + Send + Sync + 'static,
) {
    let reread_once = move || {
        reread();
        false
    };
    Watched::new(files).follow(interval, reread_once).await;
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn the_remedy_for_a_world_readable_kubernetes_secret_names_default_mode() {
        let volume = tempfile::tempdir().unwrap();
        let path = |name| volume.path().join(name);
        fs::create_dir(path("..2026")).unwrap();
        fs::write(path("..2026/key"), "").unwrap();
        fs::set_permissions(path("..2026/key"), fs::Permissions::from_mode(0o644)).unwrap();
        symlink("..2026", path("..data")).unwrap();
        symlink("..data/key", path("key")).unwrap();
        let error = check_private(&path("key")).unwrap_err().to_string();
        assert!(
            error.contains("defaultMode") && !error.contains("chmod"),
            "{error}"
        );
    }
}
