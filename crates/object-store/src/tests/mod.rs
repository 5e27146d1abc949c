//! The backends against directories and loopback mocks. `tests/remote/run` uses real servers.

mod credentials;
mod directory;
mod faults;
mod mock;

use crate::{Store, StoreError};

async fn keys(store: &Store, folder: &str) -> Result<Vec<String>, StoreError> {
    let mut keys = Vec::new();
    store.list(folder, |it| keys.push(it.key)).await?;
    keys.sort();
    Ok(keys)
}
