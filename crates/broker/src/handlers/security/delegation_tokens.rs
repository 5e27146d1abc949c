//! CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken and DescribeDelegationToken
//! (KIP-48, KIP-373).
//!
//! Any authenticated principal can request tokens for itself, unless it authenticated with a token.
//! Access to the tokens of other principals is authorized here, per token.

use std::sync::Arc;

use aws_lc_rs::rand;
use drave_auth::authorizer::Resource;
use drave_auth::sasl::SessionCredential;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::clients;
use drave_metadata::state::command::{Command, ConfigResource};
use drave_metadata::state::image::Image;
use drave_metadata::state::names::kafka_uuid;
use drave_metadata::state::tokens::{SECRET_BYTES, Secret, Token};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use kafka_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use kafka_protocol::protocol::StrBytes;
use tracing::info;
use uuid::Uuid;

use super::authentication::Session;
use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::groups::group_members::text;
use crate::handlers::outcome::done_or_refusal;
use crate::limits::{TOKEN_BYTES_MAX, TOKENS_MAX, TOKENS_PER_USER_MAX};

/// Kafka's principal type for users.
const USER: &str = "User";
/// First version whose responses include the token's requester.
const REQUESTER_SINCE: i16 = 3;
/// The timestamp in an error response.
const NO_TIME: i64 = -1;

type Outcome<T> = Result<T, ResponseError>;

impl Session {
    /// The requesting principal, if it may use the delegation token APIs.
    fn requester(&self) -> Outcome<Arc<str>> {
        let login = &self.connection.login;
        let is_by_token = matches!(login.basis(), Some(SessionCredential::Token(_)));
        let proven = login.authenticated_principal().filter(|_| !is_by_token);
        proven.ok_or(ResponseError::DelegationTokenRequestNotAllowed)
    }
}

/// Type and name of a principal.
fn parts(principal: &str) -> (StrBytes, StrBytes) {
    let (of, name) = principal.split_once(':').unwrap_or((USER, principal));
    (text(of.to_owned()), text(name.to_owned()))
}

async fn submit(broker: &Broker, command: Command) -> Outcome<()> {
    let done = done_or_refusal(broker.metadata.submit(command).await);
    done.map_err(|refusal| {
        let error = ResponseError::try_from_code(refusal.code);
        error.unwrap_or(ResponseError::UnknownServerError)
    })
}

pub(crate) async fn create_token(
    session: Arc<Session>,
    context: Context,
    request: CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let caller = session.connection.login.principal();
    let name = request.owner_principal_name.as_deref().unwrap_or_default();
    let owner = match request.owner_principal_type.as_deref() {
        _ if name.is_empty() => caller.to_string(),
        Some(of) if !of.is_empty() => format!("{of}:{name}"),
        _ => format!("{USER}:{name}"),
    };
    let (owner_type, owner_name) = parts(&owner);
    let mut response = CreateDelegationTokenResponse::default()
        .with_principal_type(owner_type)
        .with_principal_name(owner_name);
    if context.version >= REQUESTER_SINCE {
        let (requester_type, requester_name) = parts(&caller);
        response = response
            .with_token_requester_principal_type(requester_type)
            .with_token_requester_principal_name(requester_name);
    }
    match create(&session, &context, &request, owner).await {
        Ok(token) => response
            .with_issue_timestamp_ms(token.issued_at_ms)
            .with_expiry_timestamp_ms(token.expires_at_ms)
            .with_max_timestamp_ms(token.expires_at_ms_max)
            .with_token_id(text(token.id))
            .with_hmac(token.secret.0.into()),
        Err(error) => response
            .with_error_code(error.code())
            .with_issue_timestamp_ms(NO_TIME)
            .with_expiry_timestamp_ms(NO_TIME)
            .with_max_timestamp_ms(NO_TIME),
    }
}

async fn create(
    session: &Session,
    context: &Context,
    request: &CreateDelegationTokenRequest,
    owner: String,
) -> Outcome<Token> {
    let (requester, broker) = (session.requester()?, &session.broker);
    let image = broker.metadata.image();
    if (session.connection.login.basis())
        .is_some_and(|it| !broker.accounts.credential_exists(&image, &it))
    {
        return Err(ResponseError::DelegationTokenRequestNotAllowed);
    }
    let may_create = || {
        let (permissions, user) = (&context.permissions, Resource::User(&owner));
        permissions.authorize(Operation::CreateTokens, user)
            && permissions.allows_by_acl(Operation::CreateTokens, user)
    };
    if *owner != *requester && !may_create() {
        return Err(ResponseError::DelegationTokenAuthorizationFailed);
    }
    let renewers = request.renewers.iter();
    let renewers = renewers.map(|it| format!("{}:{}", it.principal_type, it.principal_name));
    let renewers: Vec<String> = renewers.collect();
    let are_users = request
        .renewers
        .iter()
        .all(|it| &*it.principal_type == USER);
    if !are_users || !owner.starts_with("User:") {
        return Err(ResponseError::InvalidPrincipalType);
    }
    let bytes = owner.len() + renewers.iter().map(String::len).sum::<usize>();
    if bytes > TOKEN_BYTES_MAX || !has_capacity(&image, &requester) {
        return Err(ResponseError::PolicyViolation);
    }
    let mut secret = vec![0; SECRET_BYTES];
    rand::fill(&mut secret).map_err(|_| ResponseError::UnknownServerError)?;
    let life_ms_max = ms(broker.config.delegation_token_max_lifetime_ms);
    let life_ms = match request.max_lifetime_ms {
        requested if requested > 0 => requested.min(life_ms_max),
        _ => life_ms_max,
    };
    let now_ms = broker.raft.clock().now_ms();
    let expires_at_ms_max = now_ms.saturating_add(life_ms);
    let token = Token {
        id: kafka_uuid(Uuid::new_v4()),
        owner,
        requester: requester.to_string(),
        renewers,
        issued_at_ms: now_ms,
        expires_at_ms: renewed(broker, now_ms).min(expires_at_ms_max),
        expires_at_ms_max,
        secret: Secret(secret),
    };
    // Fail if the user changes concurrently: deleting a user must remove this token too.
    let user = clients::user(token.owner.strip_prefix("User:").unwrap_or_default());
    let user = ConfigResource::Broker(clients::key(&user));
    submit(
        broker,
        image.if_unchanged(user, Command::CreateToken(token.clone())),
    )
    .await?;
    let Token { id, owner, .. } = &token;
    info!(client = %context.client, %requester, owner, id, "created a delegation token");
    Ok(token)
}

fn ms(setting: u64) -> i64 {
    i64::try_from(setting).unwrap_or(i64::MAX)
}

/// The expiry timestamp that Kafka returns with an error.
fn expiry_for_error(error: ResponseError) -> i64 {
    match error {
        ResponseError::DelegationTokenRequestNotAllowed => NO_TIME,
        _ => 0,
    }
}

/// The expiry time of a token that is renewed now.
fn renewed(broker: &Broker, now_ms: i64) -> i64 {
    now_ms.saturating_add(ms(broker.config.delegation_token_expiry_time_ms))
}

fn has_capacity(image: &Image, requester: &str) -> bool {
    let own = image.tokens.count_requested_by(requester);
    image.tokens.len() < TOKENS_MAX && own < TOKENS_PER_USER_MAX
}

/// Sets a token's expiry time to the result of `end`. `None` expires the token immediately.
async fn set_end(
    session: &Session,
    secret: &[u8],
    end: impl FnOnce(i64) -> Option<i64>,
) -> Outcome<Option<i64>> {
    let (requester, broker) = (session.requester()?, &session.broker);
    let image = broker.metadata.image();
    let token = image.tokens.by_secret(secret);
    let token = token.ok_or(ResponseError::DelegationTokenNotFound)?;
    let now_ms = broker.raft.clock().now_ms();
    if token.is_over(now_ms) {
        return Err(ResponseError::DelegationTokenExpired);
    }
    if !token.may_renew(&requester) {
        return Err(ResponseError::DelegationTokenOwnerMismatch);
    }
    let expires_at_ms = end(now_ms).map(|end| end.min(token.expires_at_ms_max));
    let id = token.id.clone();
    submit(broker, Command::SetTokenExpiry { id, expires_at_ms }).await?;
    Ok(expires_at_ms)
}

pub(crate) async fn renew_token(
    session: Arc<Session>,
    _context: Context,
    request: RenewDelegationTokenRequest,
) -> RenewDelegationTokenResponse {
    let longest = |now_ms| renewed(&session.broker, now_ms);
    let end = |now_ms: i64| {
        Some(match request.renew_period_ms {
            requested if requested > 0 => now_ms.saturating_add(requested).min(longest(now_ms)),
            _ => longest(now_ms),
        })
    };
    let response = RenewDelegationTokenResponse::default();
    match set_end(&session, &request.hmac, end).await {
        Ok(end) => response.with_expiry_timestamp_ms(end.unwrap_or(NO_TIME)),
        Err(error) => response
            .with_error_code(error.code())
            .with_expiry_timestamp_ms(expiry_for_error(error)),
    }
}

/// Expires a token after the requested period, or immediately if the period is negative.
pub(crate) async fn expire_token(
    session: Arc<Session>,
    _context: Context,
    request: ExpireDelegationTokenRequest,
) -> ExpireDelegationTokenResponse {
    let after_ms = request.expiry_time_period_ms;
    let end = |now_ms: i64| (after_ms >= 0).then(|| now_ms.saturating_add(after_ms));
    let response = ExpireDelegationTokenResponse::default();
    match set_end(&session, &request.hmac, end).await {
        Ok(end) => response.with_expiry_timestamp_ms(end.unwrap_or(after_ms)),
        Err(error) => response
            .with_error_code(error.code())
            .with_expiry_timestamp_ms(expiry_for_error(error)),
    }
}

pub(crate) async fn describe_tokens(
    session: Arc<Session>,
    context: Context,
    request: DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    let response = DescribeDelegationTokenResponse::default();
    let requester = match session.requester() {
        Ok(requester) => requester,
        Err(error) => return response.with_error_code(error.code()),
    };
    let request_all = request.owners.is_none();
    let owners = request.owners.map(|owners| {
        let owners = owners.iter();
        let owners = owners.map(|it| format!("{}:{}", it.principal_type, it.principal_name));
        owners.collect::<Vec<_>>()
    });
    // As in Kafka, the filter also matches a token's renewers and its requester.
    let is_asked = |token: &&Token| {
        let mut owners = owners.iter().flatten();
        request_all || owners.any(|owner| token.may_describe(owner))
    };
    let is_shown = |token: &&Token| {
        let permissions = &context.permissions;
        token.may_describe(&requester)
            || permissions.allows_by_acl(Operation::Describe, Resource::DelegationToken(&token.id))
            || permissions.allows_by_acl(Operation::DescribeTokens, Resource::User(&token.owner))
    };
    let image = session.broker.metadata.image();
    let tokens = image.tokens.iter().filter(is_asked).filter(is_shown);
    let described = tokens.map(|token| described(token, context.version));
    response.with_tokens(described.collect())
}

fn described(token: &Token, version: i16) -> DescribedDelegationToken {
    let (owner_type, owner_name) = parts(&token.owner);
    let renewers = token.renewers.iter().map(|renewer| {
        let (of, name) = parts(renewer);
        DescribedDelegationTokenRenewer::default()
            .with_principal_type(of)
            .with_principal_name(name)
    });
    let mut described = DescribedDelegationToken::default();
    if version >= REQUESTER_SINCE {
        let (requester_type, requester_name) = parts(&token.requester);
        described = described
            .with_token_requester_principal_type(requester_type)
            .with_token_requester_principal_name(requester_name);
    }
    described
        .with_principal_type(owner_type)
        .with_principal_name(owner_name)
        .with_issue_timestamp(token.issued_at_ms)
        .with_expiry_timestamp(token.expires_at_ms)
        .with_max_timestamp(token.expires_at_ms_max)
        .with_token_id(text(token.id.clone()))
        .with_hmac(token.secret.0.clone().into())
        .with_renewers(renewers.collect())
}
