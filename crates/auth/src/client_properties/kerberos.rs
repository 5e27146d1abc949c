//! The properties of a client that uses SASL GSSAPI.

use anyhow::{Context, ensure};
use drave_base::jaas::keytab_path;
use drave_client::Kerberos;
use drave_gssapi::ClientKeys;

use super::settings::Settings;

pub(super) const MECHANISM: &str = "GSSAPI";
/// A request must not make a broker use its own keytabs or tickets.
pub(super) const NOT_PORTABLE: &str =
    "a mirror cannot store Kerberos credentials: use --mirror-secret, with a keytab on each broker";
const SERVICE_NAME: &str = "sasl.kerberos.service.name";
const KEYTAB: &str = "sasl.kerberos.keytab";

/// Whether properties without `sasl.mechanism` are meant for Kerberos, which is Kafka's default.
pub(super) fn is_implied(settings: Settings<'_>) -> anyhow::Result<bool> {
    let jaas = settings.get(&["sasl.jaas.config"])?;
    let has_module = jaas.is_some_and(|it| it.contains("Krb5LoginModule"));
    Ok(has_module || settings.get(&[SERVICE_NAME, KEYTAB])?.is_some())
}

pub(super) fn read(settings: Settings<'_>) -> anyhow::Result<Kerberos> {
    ensure!(settings.local.is_some(), NOT_PORTABLE);
    let mut options = settings.jaas_options()?;
    let uses_keytab = options
        .get("useKeyTab")
        .map(|it| it.eq_ignore_ascii_case("true"));
    if uses_keytab == Some(false) {
        options.remove("keyTab");
    }
    let mut get =
        |property, option| anyhow::Ok(settings.get(&[property])?.or(options.remove(option)));
    let service_name = get(SERVICE_NAME, "serviceName")?.unwrap_or_else(|| "kafka".to_owned());
    let keys = ClientKeys {
        principal: get("sasl.kerberos.principal", "principal")?,
        keytab: get(KEYTAB, "keyTab")?.map(|it| keytab_path(&it).to_owned()),
        ticket_cache: options.remove("ticketCache"),
    };
    ensure!(
        uses_keytab != Some(true) || keys.keytab.is_some(),
        "sasl.jaas.config has useKeyTab=true, but no keyTab"
    );
    // The library reports an unreadable keytab only as a lack of credentials.
    if let Some(keytab) = &keys.keytab {
        std::fs::File::open(keytab).with_context(|| format!("keytab {keytab}"))?;
    }
    Ok(Kerberos::new(service_name, keys))
}
