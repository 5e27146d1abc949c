//! Looks up the credentials of users. They are stored in the metadata, except for the password of
//! `admin`, which each broker reads from a file.

use std::num::NonZero;
use std::path::Path;
use std::sync::Arc;
use std::thread::available_parallelism;

use anyhow::{Context, ensure};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::rand;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use drave_metadata::state::image::Image;
use tokio::sync::Semaphore;

use super::failures::Failures;
use super::login::Basis;
use super::scram::{Credential, Mechanism};
use crate::scram::Hashing;

/// The built-in user that bootstraps the other accounts. It can always authenticate.
pub const ADMIN: &str = "admin";
/// Of the admin's credential, and of those who are unknown. Kafka's default.
const ITERATIONS: u32 = 4_096;
/// Of the number that a salt is.
const SALT_BITS: u32 = 130;
const PASSWORD_LENGTH_MIN: usize = 8;

/// Looks up the credentials of the admin user, SCRAM users and delegation tokens.
pub struct Accounts {
    /// By mechanism; none without logins.
    admin: Vec<(Mechanism, Credential)>,
    /// Recent authentication failures by client address.
    pub failures: Failures,
    /// Limits concurrent password checks, each of which takes milliseconds of CPU time.
    pub checking: Arc<Semaphore>,
}

impl Accounts {
    /// Reads the admin password from a file that other users must not be able to read.
    pub fn load(file: Option<&str>) -> anyhow::Result<Accounts> {
        // Whoever guesses passwords is not to have every core.
        let cores = available_parallelism().map_or(1, NonZero::get);
        let checking = Arc::new(Semaphore::new((cores / 2).max(1)));
        let Some(file) = file else {
            return Ok(Accounts {
                admin: Vec::new(),
                failures: Failures::default(),
                checking,
            });
        };
        let path = Path::new(file);
        super::files::check_private(path)?;
        let password = drave_base::text::read_file(path).with_context(|| file.to_owned())?;
        let password = password.trim_end_matches(['\r', '\n']).as_bytes();
        ensure!(
            password.len() >= PASSWORD_LENGTH_MIN,
            "{file}: the password must have at least {PASSWORD_LENGTH_MIN} bytes"
        );
        let salt = salt(&random().context("cannot generate random bytes")?);
        let admin = Mechanism::ALL.map(|mechanism| {
            let credential = Credential::of_password(mechanism, ITERATIONS, &salt, password);
            (mechanism, credential)
        });
        Ok(Accounts {
            admin: admin.into(),
            failures: Failures::default(),
            checking,
        })
    }

    /// Whether the credential that a session authenticated with still exists.
    pub fn know(&self, image: &Image, basis: &Basis) -> bool {
        match basis {
            Basis::Password(user) => **user == *ADMIN || image.clients.users.contains_key(&**user),
            Basis::Token(id) => image.tokens.get(id).is_some(),
        }
    }

    /// The credential of a user; `None` if there is none.
    pub fn find(&self, image: &Image, user: &str, mechanism: Mechanism) -> Option<Credential> {
        if user == ADMIN {
            let mut admin = self.admin.iter();
            return admin
                .find(|(of, _)| *of == mechanism)
                .map(|(_, it)| it.clone());
        }
        let credentials = image.clients.users.get(user)?;
        Credential::parse(credentials.get(mechanism.name())?)
    }

    /// A decoy credential for an unknown user, which matches no password. Its salt is stable, like
    /// a real user's, and a client can't derive it from the name.
    pub fn made_up(image: &Image, user: &str, mechanism: Mechanism) -> Credential {
        let salt = salt_of(image, user, mechanism);
        let never = random().unwrap_or_default();
        Credential::of_salted(mechanism, ITERATIONS, &salt, &never)
    }
}

/// The credential for a delegation token id, whether or not the token exists. Takes milliseconds of
/// CPU time.
pub fn of_token(image: &Image, id: &str, mechanism: Mechanism) -> Credential {
    let salt = salt_of(image, id, mechanism);
    let known = image.tokens.get(id).map(|token| token.secret.0.clone());
    let secret = known.unwrap_or_else(|| random().unwrap_or_default().into());
    let password = BASE64_STANDARD.encode(secret);
    Credential::of_password(mechanism, ITERATIONS, &salt, password.as_bytes())
}

/// The salt of a name that has none of its own. Before [`drave_metadata::state::feature_level::SECRET`] it follows from the
/// cluster's id, which only those learn who have logged in.
fn salt_of(image: &Image, name: &str, mechanism: Mechanism) -> Vec<u8> {
    let secret = image.secret.as_ref().map(|secret| &*secret.0);
    let key = secret.unwrap_or(image.cluster_id.as_bytes());
    salt(&mechanism.sign(key, name.as_bytes()))
}

fn random() -> Result<[u8; 32], Unspecified> {
    let mut bytes = [0; 32];
    rand::fill(&mut bytes).map(|()| bytes)
}

/// A salt as Kafka's tools make it: a number of [`SALT_BITS`], with the digits 0 to z.
fn salt(bytes: &[u8]) -> Vec<u8> {
    let mut number: Vec<u32> = bytes[..SALT_BITS.div_ceil(8) as usize]
        .iter()
        .map(|byte| (*byte).into())
        .collect();
    number[0] &= (1 << (SALT_BITS % 8)) - 1;
    let mut digits = Vec::new();
    while number.iter().any(|byte| *byte > 0) {
        let mut rest = 0;
        for byte in &mut number {
            let value = rest << 8 | *byte;
            (*byte, rest) = (value / 36, value % 36);
        }
        digits.push(char::from_digit(rest, 36).map_or(b'0', |digit| digit as u8));
    }
    digits.reverse();
    digits
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn salts_are_numbers_as_kafka_writes_them() {
        let mut number = [0; 32];
        number[16] = 71;
        assert_eq!(salt(&number), b"1z");
        assert_eq!(salt(&[0xff; 32]).len(), 26);
    }

    #[test]
    fn the_admin_is_known_by_a_file_that_only_its_owner_reads() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a secret word\n").unwrap();
        let load = || Accounts::load(file.path().to_str());
        let mode = |mode| std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode));
        mode(0o644).unwrap();
        assert!(load().err().unwrap().to_string().contains("chmod 600"));
        mode(0o600).unwrap();
        let accounts = load().unwrap();
        let image = Image::default();
        for mechanism in Mechanism::ALL {
            let admin = accounts.find(&image, ADMIN, mechanism).unwrap();
            assert!(admin.is_of(mechanism, b"a secret word"));
            assert!(accounts.find(&image, "eve", mechanism).is_none());
            let made_up = |user| Accounts::made_up(&image, user, mechanism).to_text();
            let salt = |user| made_up(user).split(",stored").next().map(str::to_owned);
            assert_eq!(salt("eve"), salt("eve"));
            assert_ne!(salt("eve"), salt("adam"));
            assert_ne!(made_up("eve"), made_up("eve"), "there is nothing to guess");
        }
        std::fs::write(&file, "short\n").unwrap();
        assert!(load().is_err());
    }
}
