//! SASL GSSAPI on the broker: verifies Kerberos tickets, and maps their principals to users.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use drave_config::kerberos::{Rules, Service};
use drave_config::{Config, listeners};
use drave_gssapi::{Error, ServerExchange, ServerKeys, ServerStep};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::sync::Semaphore;

use super::accounts::ADMIN;
use super::files::check_private;
use super::sasl::{ClientIdentity, Step};

/// The number of threads that clients which are not yet authenticated can keep busy.
const THREADS_MAX: usize = 2;

/// Authenticates the Kerberos clients of all listeners.
pub struct Kerberos {
    listeners: BTreeMap<String, (ServerKeys, Rules)>,
    /// The library records recent tokens in this file, which is in memory so that clients can
    /// authenticate when the disk is full or read-only.
    _replay_cache: OwnedFd,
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
        let services = listeners::of(config)?.into_iter();
        let services: Vec<_> = services
            .filter_map(|it| Some((it.name, it.kerberos?)))
            .collect();
        if services.is_empty() {
            return Ok(None);
        }
        let mut superusers = config.super_users.iter().flat_map(|it| it.split(';'));
        let accepts_admin = superusers.any(|it| it.trim().strip_prefix("User:") == Some(ADMIN));
        let load = move || {
            let default_realm = drave_gssapi::default_realm()?;
            let replay_cache = memfd_create("kerberos-replays", MemfdFlags::CLOEXEC)?;
            let mut listeners = BTreeMap::new();
            for (name, service) in services {
                let loaded = load_service(service, default_realm.as_deref(), &replay_cache);
                let loaded = loaded.with_context(|| format!("listener {name}"))?;
                listeners.insert(name, loaded);
            }
            Ok(Some(Arc::new(Kerberos {
                listeners,
                _replay_cache: replay_cache,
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
            let (keys, rules) = &self.listeners[&listener];
            let stepped = match current {
                Step::Kerberos(exchange) => exchange.step(&message),
                _ => ServerExchange::begin(keys, &message),
            };
            match stepped? {
                ServerStep::Challenge(exchange, reply) => Ok((Step::Kerberos(exchange), reply)),
                ServerStep::Authenticated(principal) => {
                    Ok((Step::Proven(self.identity(rules, principal)?), Vec::new()))
                }
            }
        };
        (tokio::task::spawn_blocking(step).await).map_err(|_| stopping())?
    }

    fn identity(&self, rules: &Rules, principal: String) -> Result<ClientIdentity, Failure> {
        let reason = match rules.apply(&principal, &self.default_realm) {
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

/// Checks a listener's keytab, and parses its rules. Blocks.
fn load_service(
    service: Service,
    default_realm: Option<&str>,
    replay_cache: &OwnedFd,
) -> anyhow::Result<(ServerKeys, Rules)> {
    let Service {
        mut principal,
        keytab,
        rules,
    } = service;
    let (rules, has_realm) = (Rules::parse(&rules)?, principal.contains('@'));
    ensure!(
        default_realm.is_some() || has_realm && !rules.needs_default_realm(),
        "a principal without a realm, and the rule DEFAULT in \
         sasl.kerberos.principal.to.local.rules, need default_realm in /etc/krb5.conf, or in the \
         file that KRB5_CONFIG names"
    );
    if !has_realm {
        principal = format!("{principal}@{}", default_realm.unwrap_or_default());
    }
    check_private(Path::new(&keytab)).context("keytab")?;
    let keys = ServerKeys {
        principal,
        keytab,
        replay_cache: format!("/proc/self/fd/{}", replay_cache.as_raw_fd()),
    };
    keys.check()
        .with_context(|| format!("keytab {}", keys.keytab))?;
    Ok((keys, rules))
}
