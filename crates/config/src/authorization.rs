//! Decides whether ACLs are enforced.

use super::listeners::{self, Listener};
use super::{AuthorizerMode, Config};

/// Returns the `authorizer` setting. By default, ACLs are enforced on all listeners if any listener
/// authenticates its clients. Only the operator can choose `Off`.
pub fn mode_of(config: &Config) -> AuthorizerMode {
    config.authorizer.unwrap_or_else(|| {
        let listeners = listeners::of(config).unwrap_or_default();
        if listeners.iter().any(Listener::authenticates_clients) {
            AuthorizerMode::On
        } else {
            AuthorizerMode::Auto
        }
    })
}
