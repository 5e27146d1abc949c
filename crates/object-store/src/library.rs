//! The backend of the `object_store` library.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use drave_config::Config;
use futures_util::stream::{BoxStream, StreamExt};
use object_store::local::LocalFileSystem;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::{Backend, Call, Listed, StoreError};

struct Library(Arc<dyn ObjectStore>);

/// Opens the store at `url`, without a request. Blocks on local files.
pub fn connect(url: &str, _: &Config) -> Result<Arc<dyn Backend>, StoreError> {
    let path = url
        .strip_prefix("file://")
        .ok_or_else(|| StoreError::Invalid(format!("{url} has an unknown scheme")))?;
    let directory = LocalFileSystem::new_with_prefix(path)
        .map_err(|error| StoreError::Invalid(error.to_string()))?;
    Ok(Arc::new(Library(Arc::new(directory.with_fsync(true)))))
}

fn failure(key: &str) -> impl Fn(object_store::Error) -> StoreError {
    move |error| match error {
        object_store::Error::NotFound { .. } => StoreError::NotFound(key.to_owned()),
        error => StoreError::Unavailable(error.to_string()),
    }
}

impl Backend for Library {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> Call<'a, ()> {
        Box::pin(async move {
            self.0
                .put(&key.into(), parts.into_iter().collect())
                .await
                .map(drop)
                .map_err(failure(key))
        })
    }

    fn get<'a>(&'a self, key: &'a str, bytes_max: usize) -> Call<'a, Bytes> {
        Box::pin(async move {
            let response = self.0.get(&key.into()).await.map_err(failure(key))?;
            if response.meta.size > bytes_max as u64 {
                return Err(StoreError::WrongSize(key.to_owned()));
            }
            response.bytes().await.map_err(failure(key))
        })
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Call<'a, Bytes> {
        Box::pin(async move {
            self.0
                .get_range(&key.into(), range)
                .await
                .map_err(failure(key))
        })
    }

    fn size<'a>(&'a self, key: &'a str) -> Call<'a, u64> {
        Box::pin(async move { Ok(self.0.head(&key.into()).await.map_err(failure(key))?.size) })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Call<'a, ()> {
        Box::pin(async move { self.0.delete(&key.into()).await.map_err(failure(key)) })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxStream<'a, Result<Listed, StoreError>> {
        let listing = self.0.list(Some(&folder.into()));
        Box::pin(listing.map(move |entry| {
            let entry = entry.map_err(failure(folder))?;
            Ok(Listed {
                key: entry.location.into(),
                bytes: entry.size,
            })
        }))
    }
}
