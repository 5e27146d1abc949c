//! What a certificate is used for, as its extended key usage names it.

use std::fmt;

/// The end of a connection that a certificate authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The end that connects.
    Client,
    /// The end that accepts.
    Server,
}

impl Purpose {
    pub(crate) fn oid(self) -> &'static str {
        match self {
            Purpose::Client => "1.3.6.1.5.5.7.3.2",
            Purpose::Server => "1.3.6.1.5.5.7.3.1",
        }
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Purpose::Client => "clientAuth",
            Purpose::Server => "serverAuth",
        })
    }
}
