//! Queries about the broker that receives them.

use serde::{Deserialize, Serialize};

/// Asks for the settings whose directories other users of the broker's machine can read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ExposedDirectories;
