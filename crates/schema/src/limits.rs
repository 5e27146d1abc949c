//! The limits that all schema languages share.

use crate::{Error, Import};

/// Maximum size of a schema's text.
pub const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a schema's text together with all schemas that it refers to.
pub const TOTAL_BYTES_MAX: usize = 16 << 20;
/// Maximum number of a schema's direct and indirect references.
pub const IMPORTS_MAX: usize = 1_000;
/// Maximum size of a decoded record's JSON.
pub const JSON_BYTES_MAX: usize = 4 << 20;
/// Maximum number of incompatibilities that a comparison lists.
pub const INCOMPATIBILITIES_MAX: usize = 100;

pub(crate) fn check_size(text: &str, imports: &[Import]) -> Result<(), Error> {
    let total = text.len() + imports.iter().map(|it| it.text.len()).sum::<usize>();
    let problem = if text.len() > SCHEMA_BYTES_MAX {
        format!("the schema exceeds {SCHEMA_BYTES_MAX} bytes")
    } else if imports.len() > IMPORTS_MAX {
        format!("the schema has more than {IMPORTS_MAX} direct and indirect references")
    } else if total > TOTAL_BYTES_MAX {
        format!("the schema and its references exceed {TOTAL_BYTES_MAX} bytes")
    } else {
        return Ok(());
    };
    Err(Error::Limit(problem))
}
