//! Looks up the credentials of users. They are stored in the metadata, except for the password of
//! `admin`, which each broker reads from a file.

use std::hint::black_box;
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
use super::sasl::SessionCredential;
use super::scram::{Credential, Mechanism};
use crate::scram::Hashing;

/// The built-in user that bootstraps the other accounts. It can always authenticate.
pub const ADMIN: &str = "admin";
/// PBKDF2 iterations for the admin's credential and for decoys. Kafka's default.
const ITERATIONS: u32 = 4_096;
/// Number of bits in the integer that a salt encodes.
const SALT_BITS: u32 = 130;
const PASSWORD_LENGTH_MIN: usize = 8;

/// Looks up the credentials of the admin user, SCRAM users and delegation tokens.
pub struct Accounts {
    /// The admin's credential for each mechanism; empty if SASL is disabled.
    admin: Vec<(Mechanism, Credential)>,
    /// Recent authentication failures by client address.
    pub failures: Failures,
    /// Limits concurrent password checks, each of which takes milliseconds of CPU time.
    pub checking: Arc<Semaphore>,
}

impl Accounts {
    /// Reads the admin password from a file that other users must not be able to read.
    pub fn load(file: Option<&str>) -> anyhow::Result<Accounts> {
        // Password guessing must not occupy every core.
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
        let password = drave_primitives::text::read_file(path).with_context(|| file.to_owned())?;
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
    pub fn credential_exists(&self, image: &Image, basis: &SessionCredential) -> bool {
        match basis {
            SessionCredential::Password(user) => {
                **user == *ADMIN || image.clients.users.contains_key(&**user)
            }
            SessionCredential::Token(id) => image.tokens.get(id).is_some(),
        }
    }

    /// Returns a user's credential, or a decoy if the user has no credential for this mechanism.
    ///
    /// Timing must not reveal which users exist, so every call builds a decoy, searches the users
    /// and parses one credential. For an unknown name, it parses and discards the credential of the
    /// next user in the map.
    pub fn credential(&self, image: &Image, user: &str, mechanism: Mechanism) -> Credential {
        let decoy = Accounts::decoy(image, user, mechanism);
        if user == ADMIN {
            // The admin user's name is public, so timing reveals nothing here.
            let admin = self.admin.iter().find(|(of, _)| *of == mechanism);
            return admin.map_or(decoy, |(_, it)| it.clone());
        }
        let decoy_text = black_box(decoy.to_text());
        let users = &image.clients.users;
        let nearest = users
            .get_next(user)
            .or(users.get_min().map(|(a, b)| (a, b)));
        let (is_own, text) = nearest
            .and_then(|(name, stored)| Some((name == user, stored.get(mechanism.name())?)))
            .unwrap_or((false, &decoy_text));
        let parsed = black_box(Credential::parse(text));
        parsed.filter(|_| is_own).unwrap_or(decoy)
    }

    /// A decoy credential for an unknown user, which matches no password. Its salt is stable, like
    /// a real user's, and a client can't derive it from the name.
    fn decoy(image: &Image, user: &str, mechanism: Mechanism) -> Credential {
        let salt = salt_of(image, user, mechanism);
        let never = random().unwrap_or_default();
        Credential::of_salted(mechanism, ITERATIONS, &salt, &never)
    }
}

/// The credential for a delegation token id, whether or not the token exists. Takes milliseconds of
/// CPU time.
pub fn of_token(image: &Image, id: &str, mechanism: Mechanism) -> Credential {
    let salt = salt_of(image, id, mechanism);
    let decoy = random().unwrap_or_default();
    let known = image.tokens.get(id);
    let secret = known.map_or(&decoy[..], |token| &token.secret.0[..]);
    let password = BASE64_STANDARD.encode(secret);
    Credential::of_password(mechanism, ITERATIONS, &salt, password.as_bytes())
}

/// Derives the salt for a name that has no stored salt. Until the cluster has a secret, the
/// salt is derived from the cluster id, which only authenticated clients can read.
fn salt_of(image: &Image, name: &str, mechanism: Mechanism) -> Vec<u8> {
    let secret = image.secret.as_ref().map(|secret| &*secret.0);
    let key = secret.unwrap_or(image.cluster_id.as_bytes());
    salt(&mechanism.sign(key, name.as_bytes()))
}

fn random() -> Result<[u8; 32], Unspecified> {
    let mut bytes = [0; 32];
    rand::fill(&mut bytes).map(|()| bytes)
}

/// Encodes a salt as Kafka's tools do: a number of [`SALT_BITS`] bits in base 36.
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
    use crate::scram::PARSED;

    /// Adds a user whose password is its name.
    fn add_user(image: &mut Image, user: &str, mechanisms: &[Mechanism]) {
        let stored = mechanisms.iter().map(|it| {
            let credential = Credential::of_password(*it, 1, b"salt", user.as_bytes());
            (it.name().to_owned(), credential.to_text())
        });
        let users = &mut image.clients.users;
        users.insert(user.to_owned(), stored.collect());
    }

    #[test]
    fn known_and_unknown_users_each_cost_one_parsed_credential() {
        let accounts = Accounts::load(None).unwrap();
        let mut image = Image::default();
        for (added, mechanisms) in [
            ("bob", &Mechanism::ALL[..]),
            ("dave", &[Mechanism::Sha256]),
            ("frank", &[]),
        ] {
            for user in ["alice", "bob", "carol", "dave", "zoe"] {
                for mechanism in Mechanism::ALL {
                    PARSED.set(0);
                    accounts.credential(&image, user, mechanism);
                    assert_eq!(PARSED.get(), 1, "{user}, {mechanism:?}");
                }
            }
            add_user(&mut image, added, mechanisms);
        }
    }

    #[test]
    fn an_unknown_user_never_gets_the_credential_of_another_user() {
        let accounts = Accounts::load(None).unwrap();
        let mut image = Image::default();
        add_user(&mut image, "bob", &[Mechanism::Sha256]);
        let bob = accounts.credential(&image, "bob", Mechanism::Sha256);
        assert!(bob.is_of(Mechanism::Sha256, b"bob"));
        let unknown = [ADMIN, "bo", "bobby", "zoe"].map(|it| (it, Mechanism::Sha256));
        for (user, mechanism) in unknown.into_iter().chain([("bob", Mechanism::Sha512)]) {
            let decoy = accounts.credential(&image, user, mechanism);
            assert_eq!(decoy.iterations, ITERATIONS, "{user}");
            assert!(!decoy.is_of(mechanism, b"bob"), "{user}");
        }
    }

    #[test]
    fn salts_are_base_36_numbers_as_in_kafka() {
        let mut number = [0; 32];
        number[16] = 71;
        assert_eq!(salt(&number), b"1z");
        assert_eq!(salt(&[0xff; 32]).len(), 26);
    }

    #[test]
    fn the_admin_password_is_loaded_only_from_a_private_file() {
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
            let admin = accounts.credential(&image, ADMIN, mechanism);
            assert!(admin.is_of(mechanism, b"a secret word"));
            let decoy = |user| accounts.credential(&image, user, mechanism).to_text();
            let salt = |user| decoy(user).split(",stored").next().map(str::to_owned);
            assert_eq!(salt("eve"), salt("eve"));
            assert_ne!(salt("eve"), salt("adam"));
            assert_ne!(decoy("eve"), decoy("eve"), "decoy keys are random");
        }
        std::fs::write(&file, "short\n").unwrap();
        assert!(load().is_err());
    }
}
