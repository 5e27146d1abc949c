//! The errors of Kerberos authentication.

/// Why Kerberos authentication cannot begin or has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The library cannot be loaded.
    #[error(
        "Kerberos needs the MIT GSSAPI library: install the package libgssapi-krb5-2 (Debian, \
         Ubuntu) or krb5-libs (RHEL, Amazon Linux): {0}"
    )]
    Library(String),
    /// The keytab or ticket cache of this process is unusable.
    #[error("cannot use the Kerberos credentials: {0}")]
    Credentials(String),
    /// The library has reported a failure that another attempt may not have, such as a replay.
    #[error("{0}")]
    Transient(String),
    /// The library has reported another failure.
    #[error("{0}")]
    Refused(String),
    /// The other side violates RFC 4752, or asks for something that Kafka's protocol lacks.
    #[error("{0}")]
    Protocol(&'static str),
}
