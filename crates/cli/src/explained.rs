//! Preserves the underlying client error when a command replaces it with a longer explanation.

use drave_client::ClientError;

/// An error whose message already includes its causes, so `source` returns `None`.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Explained {
    pub message: String,
    pub cause: Option<ClientError>,
}

/// Returns the client error behind `error`, even if `error` was replaced by an explanation.
pub(crate) fn client_error(error: &anyhow::Error) -> Option<&ClientError> {
    match error.downcast_ref::<Explained>() {
        Some(explained) => explained.cause.as_ref(),
        None => error
            .chain()
            .find_map(|cause| cause.downcast_ref::<ClientError>()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::causes;

    #[test]
    fn the_missing_topic_is_found_in_a_wrapped_error() {
        let refused = drave_client::check_topic(3, "a.b", None).unwrap_err();
        let explained = anyhow::Error::new(Explained {
            message: "gave up after 1 s".to_owned(),
            cause: Some(refused.clone()),
        });
        assert_eq!(causes(&explained), "gave up after 1 s");
        for error in [explained, anyhow::Error::new(refused).context("start")] {
            let missing = client_error(&error).and_then(ClientError::missing_topic);
            assert_eq!(missing, Some("a.b"));
        }
        let invalid = drave_client::check_topic(17, "a.b", None).unwrap_err();
        assert_eq!(invalid.missing_topic(), None);
    }
}
