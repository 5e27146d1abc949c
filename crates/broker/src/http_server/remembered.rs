//! A short-lived cache of successful HTTP authentications.
//!
//! A browser sends its password with every request, and verifying a password takes milliseconds of
//! CPU time. Without the cache, an open console would incur that cost on every poll.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use drave_auth::scram::{Hashing, Mechanism};
use drave_base::limits::HTTP_LOGINS_REMEMBERED_MAX;
use drave_storage::Unpoisoned;
use uuid::Uuid;

/// After this time a password is checked again.
const FOR: Duration = Duration::from_secs(60);

/// What the metadata has of a user, by mechanism; `None` of one whom a file names.
type Credentials = Option<BTreeMap<String, String>>;

/// What somebody sends to log in.
#[derive(Clone, Copy)]
pub(super) struct Said<'a> {
    pub(super) user: &'a str,
    pub(super) password: &'a str,
    pub(super) address: IpAddr,
}

/// See above. Passwords themselves are not kept.
pub(super) struct Remembered {
    /// Random: what is kept says nothing about a password.
    key: Uuid,
    logins: Mutex<HashMap<Vec<u8>, (Credentials, Instant)>>,
}

impl Default for Remembered {
    fn default() -> Remembered {
        Remembered {
            key: Uuid::new_v4(),
            logins: Mutex::default(),
        }
    }
}

impl Remembered {
    fn sign(&self, said: Said<'_>) -> Vec<u8> {
        let Said {
            user,
            password,
            address,
        } = said;
        // Neither an address nor the length has a line break.
        let text = format!("{address}\n{}\n{user}{password}", user.len());
        Mechanism::Sha256.sign(self.key.as_bytes(), text.as_bytes())
    }

    /// Whether this was right not long ago, and the user has had no other password since.
    pub(super) fn has(&self, said: Said<'_>, credentials: &Credentials, now: Instant) -> bool {
        let signed = self.sign(said);
        let logins = self.logins.lock().unpoisoned();
        let known = logins.get(&signed);
        known.is_some_and(|(then, since)| then == credentials && now < *since + FOR)
    }

    /// Notes that it is right, with the credentials from before it was checked.
    pub(super) fn note(&self, said: Said<'_>, credentials: Credentials, now: Instant) {
        let signed = self.sign(said);
        let mut logins = self.logins.lock().unpoisoned();
        if logins.len() >= HTTP_LOGINS_REMEMBERED_MAX {
            logins.retain(|_, (_, since)| now < *since + FOR);
        }
        if logins.len() < HTTP_LOGINS_REMEMBERED_MAX {
            logins.insert(signed, (credentials, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_remembered_until_its_password_changes_and_no_longer_than_a_minute() {
        let remembered = Remembered::default();
        let said = Said {
            user: "alice",
            password: "secret",
            address: [10, 0, 0, 1].into(),
        };
        let credentials = |text: &str| Some(BTreeMap::from([("SCRAM".to_owned(), text.into())]));
        let (before, now) = (credentials("1"), Instant::now());
        assert!(!remembered.has(said, &before, now));
        remembered.note(said, before.clone(), now);
        assert!(remembered.has(said, &before, now));
        assert!(!remembered.has(said, &credentials("2"), now));
        assert!(!remembered.has(said, &None, now), "the user is deleted");
        assert!(!remembered.has(said, &before, now + FOR));
        let others = [
            Said {
                password: "secret ",
                ..said
            },
            Said {
                address: [10, 0, 0, 2].into(),
                ..said
            },
            Said {
                user: "alices",
                password: "ecret",
                ..said
            },
        ];
        for other in others {
            assert!(!remembered.has(other, &before, now));
        }
    }

    #[test]
    fn only_so_many_are_remembered() {
        let remembered = Remembered::default();
        let now = Instant::now();
        let note = |number: usize, now| {
            let user = number.to_string();
            let said = Said {
                user: &user,
                password: "",
                address: [10, 0, 0, 1].into(),
            };
            remembered.note(said, None, now);
            remembered.has(said, &None, now)
        };
        assert!((0..HTTP_LOGINS_REMEMBERED_MAX).all(|number| note(number, now)));
        assert!(!note(HTTP_LOGINS_REMEMBERED_MAX, now));
        assert!(note(HTTP_LOGINS_REMEMBERED_MAX, now + FOR));
    }
}
