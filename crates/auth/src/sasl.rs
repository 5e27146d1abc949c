//! The authentication state of a client connection.

use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

pub use drave_config::sasl::Mechanism;
use drave_storage::Unpoisoned;
use kafka_protocol::messages::ApiKey;
use tokio::sync::Notify;

use super::scram;

/// Minimum time before a client may re-authenticate, as in Kafka.
const REAUTHENTICATION_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Whether an API is available before authentication.
pub fn is_before_login(api_key: i16) -> bool {
    const BEFORE: [ApiKey; 3] = [
        ApiKey::ApiVersions,
        ApiKey::SaslHandshake,
        ApiKey::SaslAuthenticate,
    ];
    BEFORE.iter().any(|api| *api as i16 == api_key)
}

/// A placeholder mechanism that `drave doctor` requests to list the enabled mechanisms.
pub const ANY_MECHANISM: &str = "?";

/// The SASL mechanisms that a connection accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// SASL is disabled.
    Disabled,
    /// The connection is private, so every mechanism is accepted.
    Private,
    /// The connection is not private, so only mechanisms that don't reveal a secret are accepted.
    Unencrypted,
    /// Only the mechanisms in `sasl.enabled.mechanisms`, whether or not the connection is private.
    Only([Option<Mechanism>; Mechanism::ALL.len()]),
}

impl Rule {
    /// Accepts exactly the `enabled` mechanisms.
    pub fn only(enabled: &[Mechanism]) -> Rule {
        Rule::Only(Mechanism::ALL.map(|it| enabled.contains(&it).then_some(it)))
    }
}

/// The state of a SASL exchange.
pub enum Step {
    /// The client has not chosen a mechanism.
    Silent,
    /// The client has chosen this mechanism.
    Chosen(Mechanism),
    /// The client has sent its first SCRAM message.
    Named(Box<scram::Exchange>),
    /// The client has sent its first Kerberos token.
    Kerberos(drave_gssapi::ServerExchange),
    /// The client is authenticated.
    Proven(ClientIdentity),
    /// The broker has rejected the client's token and waits for the acknowledgement.
    TokenRejected,
    /// Authentication has failed.
    Failed,
}

/// The identity of an authenticated client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientIdentity {
    /// User name, without the principal type.
    pub user: Arc<str>,
    /// Id of the delegation token that took the place of a password.
    pub token: Option<Arc<str>>,
    /// The user's roles from the identity provider, as ACL principals.
    pub roles: Roles,
}

/// Role principals, such as `Role:billing`.
pub(crate) type Roles = Arc<[String]>;

impl ClientIdentity {
    /// The identity of a user without a delegation token or roles.
    pub fn of(user: impl Into<Arc<str>>) -> ClientIdentity {
        ClientIdentity {
            user: user.into(),
            token: None,
            roles: Roles::default(),
        }
    }
}

impl From<&str> for ClientIdentity {
    fn from(user: &str) -> ClientIdentity {
        ClientIdentity::of(user)
    }
}

/// The credential that a session authenticated with. Deleting it invalidates the session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionCredential {
    /// The password of this user.
    Password(Arc<str>),
    /// The delegation token with this id.
    Token(Arc<str>),
}

struct Session {
    proof: ClientIdentity,
    /// The principal with its type prefix, as used in ACLs.
    principal: Arc<str>,
    mechanism: Option<Mechanism>,
    since: Instant,
    /// The deadline for re-authentication (KIP-368).
    until: Option<Instant>,
}

/// The authentication state of one connection.
pub struct Login {
    rule: Rule,
    /// The principal from the client's certificate.
    certified: Option<Arc<str>>,
    progress: Mutex<Progress>,
    proven: Notify,
    /// Notified after each raw SASL token.
    pub raw_token_handled: Notify,
}

struct Progress {
    step: Step,
    /// The mechanism that the client chose last.
    mechanism: Option<Mechanism>,
    /// Whether the client sends raw SASL tokens, without Kafka's request headers.
    uses_raw_tokens: bool,
    session: Option<Session>,
}

impl Progress {
    /// Whether the client is authenticated, is not re-authenticating, and has an unexpired session.
    fn is_current(&self, now: Instant) -> bool {
        let session = self.session.as_ref();
        let is_over = session
            .and_then(|it| it.until)
            .is_some_and(|until| now >= until);
        matches!(self.step, Step::Proven(_)) && !is_over
    }
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Login({:?}, {:?})", self.rule, self.user())
    }
}

impl Login {
    /// Creates the state of a connection that has not authenticated yet.
    pub fn new(rule: Rule) -> Login {
        Login {
            rule,
            certified: None,
            progress: Mutex::new(Progress {
                step: Step::Silent,
                mechanism: None,
                uses_raw_tokens: false,
                session: None,
            }),
            proven: Notify::new(),
            raw_token_handled: Notify::new(),
        }
    }

    /// Sets the principal from the client's certificate. It applies unless the client uses SASL.
    pub fn certify(&mut self, principal: Option<Arc<str>>) {
        self.certified = principal;
    }

    /// Returns the mechanisms that the client may choose. The result is empty if SASL is disabled.
    pub fn mechanisms(&self) -> impl Iterator<Item = Mechanism> {
        let rule = self.rule;
        let allowed = move |mechanism: &Mechanism| match rule {
            Rule::Disabled => false,
            Rule::Private => true,
            Rule::Unencrypted => !mechanism.exposes_credentials(),
            Rule::Only(enabled) => enabled.contains(&Some(*mechanism)),
        };
        Mechanism::ALL.into_iter().filter(allowed)
    }

    /// Whether the client must still authenticate or re-authenticate.
    pub fn is_missing(&self) -> bool {
        // This runs for every request, so read the clock only if SASL is enabled.
        self.rule != Rule::Disabled
            && !(self.progress.lock().unpoisoned()).is_current(Instant::now())
    }

    /// The reason to reject a request of this API in the current state, if any.
    pub fn refuses(&self, api_key: i16) -> Option<&'static str> {
        if !self.is_missing() {
            return None;
        }
        if !is_before_login(api_key) {
            return Some(
                "the client sent a request before authenticating: this listener requires SASL",
            );
        }
        let progress = self.progress.lock().unpoisoned();
        let is_under_way = matches!(
            progress.step,
            Step::Chosen(_) | Step::Named(_) | Step::Kerberos(_)
        );
        (is_under_way && api_key == ApiKey::ApiVersions as i16)
            .then_some("the client sent an unexpected request during SASL authentication")
    }

    /// The authenticated user.
    pub fn user(&self) -> Option<Arc<str>> {
        if self.rule == Rule::Disabled {
            return None;
        }
        let progress = self.progress.lock().unpoisoned();
        progress
            .session
            .as_ref()
            .map(|session| session.proof.user.clone())
    }

    /// The credential that the client authenticated with, if the cluster manages it.
    pub fn basis(&self) -> Option<SessionCredential> {
        if self.rule == Rule::Disabled {
            return None;
        }
        let progress = self.progress.lock().unpoisoned();
        let session = progress.session.as_ref();
        let session = session.filter(|it| {
            !matches!(
                it.mechanism,
                Some(Mechanism::OAuthBearer | Mechanism::Gssapi)
            )
        })?;
        let proof = &session.proof;
        Some(match &proof.token {
            Some(token) => SessionCredential::Token(token.clone()),
            None => SessionCredential::Password(proof.user.clone()),
        })
    }

    /// The client's principal, or `None` if it is not authenticated.
    pub fn authenticated_principal(&self) -> Option<Arc<str>> {
        match self.rule {
            Rule::Disabled => self.certified.clone(),
            _ => self.user().map(|_| self.principal()),
        }
    }

    /// The client's principal with its type prefix, as used in ACLs.
    pub fn principal(&self) -> Arc<str> {
        self.principal_and_roles().0
    }

    /// The client's principal and its roles from the identity provider.
    pub fn principal_and_roles(&self) -> (Arc<str>, Roles) {
        static ANONYMOUS: LazyLock<Arc<str>> = LazyLock::new(|| "User:ANONYMOUS".into());
        if self.rule == Rule::Disabled {
            let certified = self.certified.as_ref().unwrap_or(&ANONYMOUS);
            return (certified.clone(), Roles::default());
        }
        let progress = self.progress.lock().unpoisoned();
        match &progress.session {
            Some(session) => (session.principal.clone(), session.proof.roles.clone()),
            None => (ANONYMOUS.clone(), Roles::default()),
        }
    }

    /// Whether the client may start a SASL handshake, either to authenticate for the first time or
    /// to renew an expiring session. After a failure, the client must reconnect.
    pub fn may_begin(&self) -> bool {
        let progress = self.progress.lock().unpoisoned();
        match (&progress.step, &progress.session) {
            (Step::Silent, _) => self.rule != Rule::Disabled,
            (Step::Proven(_), Some(session)) => {
                session.until.is_some() && session.since.elapsed() >= REAUTHENTICATION_INTERVAL_MIN
            }
            _ => false,
        }
    }

    /// Sets the client's mechanism. Re-authentication must use the same mechanism.
    pub fn choose(&self, mechanism: Mechanism) -> bool {
        if !self.may_begin() {
            return false;
        }
        let mut progress = self.progress.lock().unpoisoned();
        let before = progress
            .session
            .as_ref()
            .and_then(|session| session.mechanism);
        let is_allowed = before.is_none_or(|before| before == mechanism);
        if is_allowed {
            progress.step = Step::Chosen(mechanism);
            progress.mechanism = Some(mechanism);
        }
        is_allowed
    }

    /// Expects raw SASL tokens instead of SaslAuthenticate requests, as before Kafka 1.0.
    pub fn use_raw_tokens(&self) {
        self.progress.lock().unpoisoned().uses_raw_tokens = true;
    }

    /// Whether the client's next message is a raw SASL token.
    pub fn uses_raw_tokens(&self) -> bool {
        if self.rule == Rule::Disabled {
            return false;
        }
        let progress = self.progress.lock().unpoisoned();
        progress.uses_raw_tokens && !matches!(progress.step, Step::Proven(_))
    }

    /// Whether the client has completed a GSSAPI exchange.
    pub fn is_proven_by_kerberos(&self) -> bool {
        let progress = self.progress.lock().unpoisoned();
        matches!(progress.step, Step::Proven(_)) && progress.mechanism == Some(Mechanism::Gssapi)
    }

    /// Takes the current step. The state is [`Step::Failed`] until [`Login::put`] is called.
    pub fn take(&self) -> Step {
        std::mem::replace(&mut self.progress.lock().unpoisoned().step, Step::Failed)
    }

    /// Sets the next step; `lifetime` limits the session. Returns `false` if the client previously
    /// authenticated with a different identity.
    pub fn put(&self, step: Step, lifetime: Option<Duration>) -> bool {
        let mut progress = self.progress.lock().unpoisoned();
        if let Step::Proven(proof) = &step {
            let before = progress.session.as_ref();
            if before.is_some_and(|before| before.proof.user != proof.user) {
                return false;
            }
            let now = Instant::now();
            progress.session = Some(Session {
                principal: format!("User:{}", proof.user).into(),
                proof: proof.clone(),
                mechanism: progress.mechanism,
                since: now,
                until: lifetime.map(|lifetime| now + lifetime),
            });
            self.proven.notify_one();
        }
        progress.step = step;
        true
    }

    /// Waits until the client is authenticated, if authentication is required.
    pub async fn proven(&self) {
        while self.rule != Rule::Disabled && self.user().is_none() {
            self.proven.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_enabled_mechanisms_are_offered() {
        let enabled = [Mechanism::Plain, Mechanism::Scram(scram::Mechanism::Sha512)];
        let login = Login::new(Rule::only(&enabled));
        let offered: Vec<_> = login.mechanisms().map(|it| it.name()).collect();
        assert_eq!(offered, ["SCRAM-SHA-512", "PLAIN"]);
    }

    #[test]
    fn only_authentication_apis_are_allowed_before_authentication() {
        let login = Login::new(Rule::Private);
        let allowed = |api: ApiKey| login.refuses(api as i16).is_none();
        assert!(allowed(ApiKey::ApiVersions) && allowed(ApiKey::SaslAuthenticate));
        assert!(!allowed(ApiKey::Metadata) && !allowed(ApiKey::Produce));
        assert!(login.choose(Mechanism::Plain));
        assert!(!allowed(ApiKey::ApiVersions) && allowed(ApiKey::SaslAuthenticate));
        drop(login.take());
        assert!(!login.choose(Mechanism::Plain), "only one attempt");
        assert!(!allowed(ApiKey::Metadata), "authentication is incomplete");
        assert!(login.put(Step::Proven(ClientIdentity::of("alice")), None));
        assert!(allowed(ApiKey::Metadata));
        assert_eq!(login.user().as_deref(), Some("alice"));
        assert_eq!(&*login.principal(), "User:alice");
        let without_sasl = Login::new(Rule::Disabled);
        assert_eq!(without_sasl.refuses(ApiKey::Metadata as i16), None);
    }

    #[test]
    fn an_expiring_session_can_be_renewed_only_by_the_same_user() {
        let login = Login::new(Rule::Private);
        assert!(login.choose(Mechanism::Plain));
        let minute = Duration::from_secs(60);
        let lifetime = Some(minute);
        let age_session = |by: Duration| {
            let mut progress = login.progress.lock().unpoisoned();
            let session = progress.session.as_mut().unwrap();
            session.since -= by;
            session.until = session.until.map(|until| until - by);
        };
        let proven = |user: &str| Step::Proven(ClientIdentity::of(user));
        assert!(login.put(proven("alice"), lifetime));
        assert!(!login.is_missing());
        assert!(!login.choose(Mechanism::Plain), "too early");
        age_session(REAUTHENTICATION_INTERVAL_MIN);
        assert!(!login.choose(Mechanism::Scram(scram::Mechanism::Sha256)));
        assert!(login.choose(Mechanism::Plain) && login.is_missing());
        assert!(!login.put(proven("bob"), lifetime), "different user");
        assert!(login.put(proven("alice"), lifetime) && !login.is_missing());
        age_session(minute + Duration::from_millis(1));
        assert!(login.is_missing(), "the session has expired");
        assert_eq!(&*login.principal(), "User:alice");
    }

    #[test]
    fn no_mechanism_that_exposes_credentials_is_offered_on_a_connection_that_is_not_private() {
        let names = |rule| {
            Login::new(rule)
                .mechanisms()
                .map(Mechanism::name)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            names(Rule::Private),
            [
                "SCRAM-SHA-512",
                "SCRAM-SHA-256",
                "PLAIN",
                "OAUTHBEARER",
                "GSSAPI"
            ]
        );
        assert_eq!(
            names(Rule::Unencrypted),
            ["SCRAM-SHA-512", "SCRAM-SHA-256", "GSSAPI"]
        );
        assert!(names(Rule::Disabled).is_empty());
    }
}
