//! Delegation tokens (KIP-48): expiring credentials with which an application authenticates on
//! behalf of a user. Pure.
//!
//! Each token has its own random secret, whereas Kafka derives all secrets from one key in the
//! broker configuration. There is therefore no key to configure or rotate, and a leaked token
//! reveals nothing about other tokens.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

/// Length of a token's secret, the same as that of Kafka's HMAC-SHA-512.
pub const SECRET_BYTES: usize = 64;

/// A token's secret. The client receives it at creation and uses it, in base64, as the password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub Vec<u8>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// A persisted token. Principals include their type, as in `User:alice`. Times are ms since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The token id, which the client uses as its SCRAM user name.
    pub id: String,
    /// The principal that the token authenticates.
    pub owner: String,
    /// The principal that requested the token.
    pub requester: String,
    /// The principals that can renew or expire the token, besides its owner.
    pub renewers: Vec<String>,
    /// The creation time.
    pub issued_at_ms: i64,
    /// The expiry time, unless the token is renewed.
    pub expires_at_ms: i64,
    /// The latest expiry time that a renewal can set.
    pub expires_at_ms_max: i64,
    /// The credential that Kafka calls the token's HMAC.
    pub secret: Secret,
}

impl Token {
    /// Whether the token has expired. It is still valid at exactly `expires_at_ms`.
    pub fn is_over(&self, now_ms: i64) -> bool {
        self.expires_at_ms < now_ms
    }

    /// Whether the principal can renew or expire the token.
    pub fn may_renew(&self, principal: &str) -> bool {
        self.owner == principal || self.renewers.iter().any(|it| it == principal)
    }

    /// Whether the principal can describe the token regardless of ACLs.
    pub fn may_describe(&self, principal: &str) -> bool {
        self.requester == principal || self.may_renew(principal)
    }
}

/// A property by which tokens are looked up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    /// The first variant, so that the index begins with the earliest expiry time.
    Expiry(i64),
    Owner(String),
    Requester(String),
    /// The time of a lookup by digest reveals nothing about the secrets.
    SecretDigest(Vec<u8>),
}

impl Key {
    fn of_secret(secret: &[u8]) -> Key {
        Key::SecretDigest(digest(&SHA256, secret).as_ref().to_vec())
    }

    fn all_of(token: &Token) -> [Key; 4] {
        [
            Key::Expiry(token.expires_at_ms),
            Key::Owner(token.owner.clone()),
            Key::Requester(token.requester.clone()),
            Key::of_secret(&token.secret.0),
        ]
    }
}

/// All tokens of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tokens {
    by_id: OrdMap<String, Arc<Token>>,
    /// Each key of each token, with the token's id.
    index: OrdSet<(Key, String)>,
}

impl Tokens {
    /// Number of tokens, including expired ones that are not removed yet.
    #[expect(clippy::len_without_is_empty, reason = "callers need only the count")]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Iterates over the tokens in order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = &Token> {
        self.by_id.values().map(Arc::as_ref)
    }

    /// Finds a token by its id, even if it has expired.
    pub fn get(&self, id: &str) -> Option<&Token> {
        self.by_id.get(id).map(Arc::as_ref)
    }

    /// Finds a token by its secret.
    pub fn by_secret(&self, secret: &[u8]) -> Option<&Token> {
        self.get(self.ids_with(Key::of_secret(secret)).next()?)
    }

    /// Number of tokens that a principal has requested.
    pub fn count_requested_by(&self, principal: &str) -> usize {
        self.ids_with(Key::Requester(principal.to_owned())).count()
    }

    /// The ids of the tokens that have expired.
    pub fn expired(&self, now_ms: i64) -> impl Iterator<Item = &String> {
        let expired = self.index.range(..(Key::Expiry(now_ms), String::new()));
        expired.map(|(_, id)| id)
    }

    fn ids_with(&self, key: Key) -> impl Iterator<Item = &String> {
        let rest = self.index.range((key.clone(), String::new())..);
        rest.take_while(move |it| it.0 == key).map(|(_, id)| id)
    }

    /// Adds a token, replacing any token with the same id.
    pub fn insert(&mut self, token: Token) {
        self.remove(&token.id);
        for key in Key::all_of(&token) {
            self.index.insert((key, token.id.clone()));
        }
        self.by_id.insert(token.id.clone(), Arc::new(token));
    }

    fn remove(&mut self, id: &str) -> Option<Arc<Token>> {
        let token = self.by_id.remove(id)?;
        for key in Key::all_of(&token) {
            self.index.remove(&(key, token.id.clone()));
        }
        Some(token)
    }

    /// Sets a token's expiry time, or removes the token if the time is `None`. Returns `false` if
    /// the token does not exist.
    pub(crate) fn set_end(&mut self, id: &str, expires_at_ms: Option<i64>) -> bool {
        let Some(token) = self.remove(id) else {
            return false;
        };
        if let Some(expires_at_ms) = expires_at_ms {
            let mut token = Arc::unwrap_or_clone(token);
            token.expires_at_ms = expires_at_ms.min(token.expires_at_ms_max);
            self.insert(token);
        }
        true
    }

    pub(crate) fn remove_expired(&mut self, now_ms: i64) {
        for id in Vec::from_iter(self.expired(now_ms).cloned()) {
            self.remove(&id);
        }
    }

    pub(crate) fn remove_owned_by(&mut self, principal: String) {
        for id in Vec::from_iter(self.ids_with(Key::Owner(principal)).cloned()) {
            self.remove(&id);
        }
    }
}

impl FromIterator<Token> for Tokens {
    fn from_iter<I: IntoIterator<Item = Token>>(all: I) -> Tokens {
        let mut tokens = Tokens::default();
        all.into_iter().for_each(|token| tokens.insert(token));
        tokens
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A token that alice owns and bob may renew. It expires at time 10 unless it is renewed.
    pub(crate) fn token(id: &str) -> Token {
        Token {
            id: id.to_owned(),
            owner: "User:alice".to_owned(),
            requester: "User:carol".to_owned(),
            renewers: vec!["User:bob".to_owned()],
            issued_at_ms: 1,
            expires_at_ms: 10,
            expires_at_ms_max: 20,
            secret: Secret(vec![7, 8]),
        }
    }

    #[test]
    fn a_renewal_cannot_extend_a_token_beyond_its_maximum_lifetime() {
        let mut tokens: Tokens = [token("a"), token("b")].into_iter().collect();
        assert!(!token("a").is_over(10) && token("a").is_over(11));
        assert!(tokens.set_end("a", Some(99)) && !tokens.set_end("c", Some(99)));
        assert_eq!(tokens.get("a").unwrap().expires_at_ms, 20);
        assert_eq!(tokens.expired(10).count(), 0);
        tokens.remove_expired(11);
        assert!(tokens.get("a").is_some() && tokens.get("b").is_none());
        assert!(tokens.set_end("a", None) && tokens == Tokens::default());
    }

    #[test]
    fn only_the_owner_requester_and_renewers_can_describe_a_token() {
        let tokens: Tokens = [token("a")].into_iter().collect();
        let token = tokens.by_secret(&[7, 8]).unwrap();
        assert!(tokens.by_secret(&[7]).is_none() && tokens.by_secret(&[]).is_none());
        let may = |user| (token.may_renew(user), token.may_describe(user));
        assert_eq!(may("User:alice"), (true, true));
        assert_eq!(may("User:bob"), (true, true));
        assert_eq!(may("User:carol"), (false, true));
        assert_eq!(may("User:eve"), (false, false));
        assert!(
            !format!("{token:?}").contains('8'),
            "secrets stay out of logs"
        );
    }

    #[test]
    fn the_cost_of_an_operation_on_one_token_is_constant() {
        let numbered = |number: usize| Token {
            owner: format!("User:{number}"),
            requester: format!("User:{number}"),
            secret: Secret(number.to_be_bytes().into()),
            ..token(&number.to_string())
        };
        drave_corpus::growth::assert_constant(500, |count| {
            let mut tokens: Tokens = (0..count).map(numbered).collect();
            move || {
                tokens.insert(numbered(99));
                assert_eq!(tokens.by_secret(&99_usize.to_be_bytes()).unwrap().id, "99");
                assert_eq!(tokens.count_requested_by("User:99"), 1);
                tokens.remove_expired(10);
                tokens.remove_owned_by("User:99".to_owned());
                assert_eq!(tokens.len(), count - 1);
            }
        });
    }
}
