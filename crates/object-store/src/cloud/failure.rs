//! The failure of one request. Its message is built from the host, the status and the error code
//! only: URLs, response bodies and the library's messages can contain secrets.

use std::error::Error;

use hyper::StatusCode;

use crate::StoreError;

#[derive(Clone, Debug, thiserror::Error)]
#[error("{error}")]
pub(super) struct Failure {
    pub error: StoreError,
    /// Whether an immediate retry can succeed.
    pub is_transient: bool,
}

impl Failure {
    pub(super) fn transient(message: String) -> Failure {
        Failure {
            error: StoreError::Unavailable(message),
            is_transient: true,
        }
    }

    pub(super) fn of_status(host: &str, status: StatusCode, code: Option<&str>) -> Failure {
        let detail = code.map(|code| format!(" ({code})")).unwrap_or_default();
        let message = format!("{host} returned {status}{detail}");
        let error = match (status.as_u16(), code.unwrap_or_default()) {
            (_, "NoSuchBucket" | "ContainerNotFound") => StoreError::Invalid(format!(
                "the bucket does not exist: {message}. Create the bucket, or correct the URL"
            )),
            (300..=399, _)
            | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
                StoreError::Invalid(format!(
                    "{message}: check remote.log.storage.region and remote.log.storage.endpoint"
                ))
            }
            (401 | 403, _)
            | (
                _,
                "ExpiredToken" | "ExpiredTokenException" | "InvalidToken" | "InvalidIdentityToken",
            )
            | (_, "invalid_client" | "unauthorized_client") => StoreError::Denied(message),
            (408 | 409 | 429 | 500.., _)
            | (
                _,
                "RequestTimeout" | "BadDigest" | "XAmzContentChecksumMismatch" | "Crc64Mismatch",
            ) => {
                return Failure::transient(message);
            }
            _ => StoreError::Unavailable(message),
        };
        error.into()
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Failure {
        Failure {
            error,
            is_transient: false,
        }
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Failure {
        let mut causes = std::iter::successors(error.source(), |&it| it.source());
        let own = causes.find_map(|it| it.downcast_ref::<Failure>()).cloned();
        own.unwrap_or_else(|| {
            Failure::transient("a listing or an access token is unreadable".to_owned())
        })
    }
}
