//! The file `generation.json`: the [generation](super::generation) of a data directory, and whether
//! the directory is fenced.
//!
//! The file is replaced atomically, and exists only after a recovery. Earlier releases ignore it,
//! so a recovery does not prevent a rollback.

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::directory::checked;
use crate::directory::generation::{Fence, Generation};
use crate::directory::identity::{lost, refused};
use crate::error::StorageError;
use crate::files::replace_file;
use crate::limits::GENERATION_BYTES_MAX;

const GENERATION: &str = "generation.json";

/// Contents of the file. Persisted: a change needs a new feature level.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationState {
    /// The directory's generation.
    pub generation: Generation,
    /// Why no broker may use the directory.
    pub fence: Option<Fence>,
}

impl GenerationState {
    pub(super) fn read(path: &Path) -> Result<GenerationState, StorageError> {
        let bytes = match fs::read(path.join(GENERATION)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => {
                read.map_err(|it| refused(path, format!("{GENERATION} can't be read: {it}")))?
            }
        };
        checked::decode(&bytes).ok_or_else(|| lost(path, format!("has a corrupt {GENERATION}")))
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), StorageError> {
        let io = |source| StorageError::Io {
            operation: "writing the generation of the data directory",
            source,
        };
        let bytes = checked::encode(self);
        if bytes.len() > GENERATION_BYTES_MAX {
            return Err(io(io::ErrorKind::FileTooLarge.into()));
        }
        replace_file(&path.join(GENERATION), &bytes).map_err(io)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::generation::{DirectoryKey, Recovery};

    const GOLDEN: &str = "{\"state\":\
        {\"generation\":[{\"number\":1,\"plan\":\"ae8b14860a799888\",\
        \"participants\":[[1,\"00000000-0000-0000-ffff-ffffffffffff\"]],\"lost\":[],\
        \"other_survivors\":[4]}],\"fence\":\"other_plan\"},\"checksum\":387545078}";

    #[test]
    fn the_generation_file_has_a_stable_format_and_a_checksum() {
        let recovery = Recovery {
            number: 1,
            plan: Recovery::digest(b"123456789"),
            participants: [DirectoryKey::new(1, u128::MAX)].into(),
            lost: [].into(),
            other_survivors: Some([4].into()),
        };
        let state = GenerationState {
            generation: Generation([recovery].into()),
            fence: Some(Fence::OtherPlan),
        };
        let folder = tempfile::tempdir().unwrap();
        let (path, file) = (folder.path(), folder.path().join(GENERATION));
        state.write(path).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), GOLDEN);
        assert_eq!(GenerationState::read(path).unwrap(), state);
        fs::write(&file, GOLDEN.replace("[4]", "[5]")).unwrap();
        assert!(GenerationState::read(path).is_err());
    }
}
