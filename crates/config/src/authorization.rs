//! Decides whether ACLs are enforced.

use super::{AuthorizerMode, Config, listeners};

/// Returns the `authorizer` setting. By default, ACLs are enforced on all listeners if any listener
/// authenticates its clients. Only the operator can choose `Off`.
pub fn mode_of(config: &Config) -> AuthorizerMode {
    config.authorizer.unwrap_or_else(|| {
        if listeners::any_authenticates(config) {
            AuthorizerMode::On
        } else {
            AuthorizerMode::Auto
        }
    })
}
