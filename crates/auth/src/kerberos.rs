//! SASL GSSAPI on the broker: verifies Kerberos tickets, and maps their principals to users.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use drave_config::kerberos::Rules;
use drave_config::{Config, listeners};
use drave_gssapi::{Error, ServerExchange, ServerKeys, ServerStep};
use tokio::sync::Semaphore;

use super::accounts::ADMIN;
use super::files::check_private;
use super::sasl::{ClientIdentity, Step};

/// The file in the data directory in which the library records recent tokens. Its default directory
/// is read-only in a hardened container.
const REPLAY_CACHE: &str = ".kerberos-replays";
/// The number of threads that clients which are not yet authenticated can keep busy.
const THREADS_MAX: usize = 2;

/// Authenticates the Kerberos clients of all listeners.
pub struct Kerberos {
    listeners: BTreeMap<String, ServerKeys>,
    rules: Rules,
    default_realm: String,
    /// Whether `super.users` names the built-in superuser.
    accepts_admin: bool,
    threads: Arc<Semaphore>,
}

/// Why a client is not authenticated.
#[derive(Debug)]
pub enum Failure {
    /// The client may be told this reason. It also holds the client's principal, if it is known.
    Refused(String, Option<String>),
    /// Another attempt may succeed. The reason may name the broker's files.
    Unavailable(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Refused(_) | Error::Protocol(_) => Failure::Refused(error.to_string(), None),
            _ => Failure::Unavailable(error.to_string()),
        }
    }
}

impl Kerberos {
    /// Loads the library and checks the keytabs. Returns `None` if no listener uses Kerberos.
    pub async fn load(config: &Config) -> anyhow::Result<Option<Arc<Kerberos>>> {
        let replay_cache = config.data.join(REPLAY_CACHE);
        let keys = listeners::of(config)?.into_iter().filter_map(|listener| {
            let service = listener.kerberos?;
            let keys = ServerKeys {
                principal: service.principal,
                keytab: service.keytab,
                replay_cache: replay_cache.to_string_lossy().into_owned(),
            };
            Some((listener.name, keys))
        });
        let listeners: BTreeMap<_, _> = keys.collect();
        if listeners.is_empty() {
            return Ok(None);
        }
        let rules = Rules::parse(&config.sasl_kerberos_principal_to_local_rules)?;
        let mut superusers = config.super_users.iter().flat_map(|it| it.split(';'));
        let accepts_admin = superusers.any(|it| it.trim().strip_prefix("User:") == Some(ADMIN));
        let load = move || {
            let default_realm = drave_gssapi::default_realm()?;
            ensure!(
                default_realm.is_some() || !rules.needs_default_realm(),
                "the rule DEFAULT in sasl.kerberos.principal.to.local.rules needs default_realm in \
                 /etc/krb5.conf, or in the file that KRB5_CONFIG names"
            );
            for (name, keys) in &listeners {
                let checked = check_private(Path::new(&keys.keytab))
                    .and_then(|()| Ok(ServerExchange::begin(keys)?));
                checked.with_context(|| format!("listener {name}: keytab {}", keys.keytab))?;
            }
            Ok(Some(Arc::new(Kerberos {
                listeners,
                rules,
                default_realm: default_realm.unwrap_or_default(),
                accepts_admin,
                threads: Arc::new(Semaphore::new(THREADS_MAX)),
            })))
        };
        tokio::task::spawn_blocking(load).await?
    }

    /// Whether the clients of this listener can use Kerberos.
    pub fn serves(&self, listener: &str) -> bool {
        self.listeners.contains_key(listener)
    }

    /// Processes a client's message, which begins an exchange unless `current` has one. Returns the
    /// next step and the reply.
    pub async fn step(
        self: Arc<Self>,
        listener: String,
        current: Step,
        message: Vec<u8>,
    ) -> Result<(Step, Vec<u8>), Failure> {
        let stopping = || Failure::Unavailable("the broker is stopping".to_owned());
        let thread = self.threads.clone().acquire_owned().await;
        let step = move || {
            let _thread = thread;
            let exchange = match current {
                Step::Kerberos(exchange) => exchange,
                _ => ServerExchange::begin(&self.listeners[&listener])?,
            };
            match exchange.step(&message)? {
                ServerStep::Challenge(exchange, reply) => Ok((Step::Kerberos(exchange), reply)),
                ServerStep::Authenticated(principal) => {
                    Ok((Step::Proven(self.identity(principal)?), Vec::new()))
                }
            }
        };
        (tokio::task::spawn_blocking(step).await).map_err(|_| stopping())?
    }

    fn identity(&self, principal: String) -> Result<ClientIdentity, Failure> {
        let reason = match self.rules.apply(&principal, &self.default_realm) {
            // A realm's ordinary principal `admin` must not become a superuser by its name alone.
            Ok(user) if user == ADMIN && !self.accepts_admin => format!(
                "the principal {principal} maps to the built-in superuser {ADMIN}: add User:{ADMIN} \
                 to super.users to allow that, or map it to another name"
            ),
            Ok(user) => return Ok(ClientIdentity::of(user)),
            Err(error) => error.to_string(),
        };
        Err(Failure::Refused(reason, Some(principal)))
    }
}
