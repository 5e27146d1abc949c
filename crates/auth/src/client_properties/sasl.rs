//! The `sasl.*` properties of a client.

use anyhow::{Context, bail};
use drave_client::{Account, Kerberos, SaslMechanism};

use super::kerberos;
use super::oauth::{self, OAuth};
use super::settings::{Pairs, Settings, quoted};

pub(super) enum Sasl {
    Password(Account),
    OAuth(Box<OAuth>),
    Kerberos(Kerberos),
}

impl Sasl {
    pub(super) fn read(settings: Settings<'_>) -> anyhow::Result<Sasl> {
        let name = settings.get(&["sasl.mechanism", "sasl.mechanisms"])?;
        let name = match name {
            Some(name) => name,
            None if kerberos::is_implied(settings)? => kerberos::MECHANISM.to_owned(),
            None => bail!("sasl.mechanism is missing"),
        };
        if name.trim().eq_ignore_ascii_case(kerberos::MECHANISM) {
            return Ok(Sasl::Kerberos(kerberos::read(settings)?));
        }
        if name.trim().eq_ignore_ascii_case(oauth::MECHANISM) {
            return Ok(Sasl::OAuth(Box::new(OAuth::read(settings)?)));
        }
        let mechanism = SaslMechanism::by_name(name.trim()).with_context(|| {
            let name = quoted(&name);
            format!(
                "sasl.mechanism is {name}: use SCRAM-SHA-512, SCRAM-SHA-256, PLAIN, OAUTHBEARER or \
                 GSSAPI"
            )
        })?;
        let mut options = settings.jaas_options()?;
        let is_token = (options.get("tokenauth")).is_some_and(|it| it.eq_ignore_ascii_case("true"));
        let mut credential = |name: &str| {
            let value = settings.get(&[&format!("sasl.{name}")])?;
            let missing = || format!("set sasl.{name}, or {name} in sasl.jaas.config");
            value.or_else(|| options.remove(name)).with_context(missing)
        };
        Ok(Sasl::Password(Account {
            user: credential("username")?,
            password: credential("password")?,
            mechanism: if is_token {
                mechanism.by_token()
            } else {
                mechanism
            },
        }))
    }

    pub(super) fn portable(&self) -> anyhow::Result<Pairs> {
        let account = match self {
            Sasl::Password(account) => account,
            Sasl::OAuth(oauth) => return oauth.portable(),
            Sasl::Kerberos(_) => bail!(kerberos::NOT_PORTABLE),
        };
        let mut pairs = vec![
            ("sasl.mechanism", account.mechanism.name().to_owned()),
            ("sasl.username", account.user.clone()),
            ("sasl.password", account.password.clone()),
        ];
        if let SaslMechanism::Token(_) = account.mechanism {
            let module = "ScramLoginModule required tokenauth=true;";
            pairs.push(("sasl.jaas.config", module.to_owned()));
        }
        Ok(pairs)
    }
}
