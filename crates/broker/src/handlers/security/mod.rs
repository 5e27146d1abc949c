//! Handlers for authentication, ACLs, credentials and quotas.

pub(crate) mod acls;
pub(crate) mod authentication;
pub(crate) mod client_quotas;
pub(crate) mod delegation_tokens;
pub(crate) mod scram_credentials;
