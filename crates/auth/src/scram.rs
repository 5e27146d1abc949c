//! The server side of SCRAM (RFC 5802, RFC 7677). Pure: the caller supplies the credentials and the
//! nonce.
//!
//! The server stores no password, only the keys that verify a proof. An unknown user gets a fake
//! credential, so that authentication fails at the same step and after the same work as with a
//! wrong password.

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
pub use drave_config::sasl::ScramMechanism as Mechanism;

#[cfg(test)]
thread_local! {
    /// The number of credentials that this thread has parsed.
    pub(crate) static PARSED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// The cryptographic functions of a mechanism.
pub trait Hashing {
    /// Computes the digest.
    fn hash(self, bytes: &[u8]) -> Vec<u8>;
    /// Computes the HMAC.
    fn sign(self, key: &[u8], text: &[u8]) -> Vec<u8>;
    /// Derives the salted password with PBKDF2.
    fn salt(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8>;
}

impl Hashing for Mechanism {
    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Mechanism::Sha256 => &digest::SHA256,
            Mechanism::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, bytes).as_ref().to_vec()
    }

    fn sign(self, key: &[u8], text: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Mechanism::Sha256 => hmac::HMAC_SHA256,
            Mechanism::Sha512 => hmac::HMAC_SHA512,
        };
        hmac::sign(&hmac::Key::new(algorithm, key), text)
            .as_ref()
            .to_vec()
    }

    fn salt(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            Mechanism::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Mechanism::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = vec![0; self.hash(&[]).len()];
        let iterations = iterations.try_into().unwrap_or(std::num::NonZeroU32::MIN);
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted);
        salted
    }
}

/// A stored SCRAM credential, which can verify a client's proof but not produce one.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// PBKDF2 iteration count of the salted password.
    pub iterations: u32,
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Credential {
    /// Derives a credential from a password that the client has salted.
    pub fn of_salted(
        mechanism: Mechanism,
        iterations: u32,
        salt: &[u8],
        salted_password: &[u8],
    ) -> Credential {
        Credential {
            iterations,
            salt: salt.to_vec(),
            stored_key: mechanism.hash(&mechanism.sign(salted_password, b"Client Key")),
            server_key: mechanism.sign(salted_password, b"Server Key"),
        }
    }

    pub(crate) fn of_password(
        mechanism: Mechanism,
        iterations: u32,
        salt: &[u8],
        password: &[u8],
    ) -> Credential {
        let salted = mechanism.salt(password, salt, iterations);
        Credential::of_salted(mechanism, iterations, salt, &salted)
    }

    /// Whether the password matches. Takes milliseconds of CPU time.
    pub fn is_of(&self, mechanism: Mechanism, password: &[u8]) -> bool {
        let other = Credential::of_password(mechanism, self.iterations, &self.salt, password);
        constant_time::verify_slices_are_equal(&other.stored_key, &self.stored_key).is_ok()
    }

    /// Encodes the credential in the text format of Kafka's tools and the metadata.
    pub fn to_text(&self) -> String {
        let encode = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
        format!(
            "iterations={},salt={},stored_key={},server_key={}",
            self.iterations,
            encode(&self.salt),
            encode(&self.stored_key),
            encode(&self.server_key)
        )
    }

    /// Parses the format of [`Credential::to_text`]; `None` if a field is missing or invalid.
    pub fn parse(text: &str) -> Option<Credential> {
        #[cfg(test)]
        PARSED.set(PARSED.get() + 1);
        let field = |name: &str| {
            let mut fields = text.split(',');
            fields.find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
        };
        let bytes = |name: &str| BASE64_STANDARD.decode(field(name)?).ok();
        Some(Credential {
            iterations: field("iterations")?.parse().ok()?,
            salt: bytes("salt")?,
            stored_key: bytes("stored_key")?,
            server_key: bytes("server_key")?,
        })
    }
}

/// Why a SCRAM exchange failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// A message is invalid or uses an unsupported feature.
    #[error("a malformed message")]
    Malformed,
    /// The user is unknown or the proof does not match.
    #[error("a wrong name or password")]
    Wrong,
}

/// The client's first message.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientFirst<'a> {
    /// The unescaped user name.
    pub user: String,
    /// Whether `user` is the id of a delegation token (Kafka's `tokenauth` extension).
    pub by_token: bool,
    /// The GS2 header, which the client repeats in base64 in its final message.
    header: &'a str,
    bare: &'a str,
    nonce: &'a str,
}

impl<'a> ClientFirst<'a> {
    /// Parses a `client-first-message`. Channel binding is not supported.
    pub fn parse(message: &'a [u8]) -> Result<ClientFirst<'a>, Refused> {
        let text = std::str::from_utf8(message).map_err(|_| Refused::Malformed)?;
        let mut parts = text.splitn(3, ',');
        let (binding, authorized, bare) = (parts.next(), parts.next(), parts.next());
        let bare = bare.ok_or(Refused::Malformed)?;
        let authorized = authorized.unwrap_or_default();
        // Channel binding (`p=…`) and acting as another user are not supported.
        if !matches!(binding, Some("n" | "y"))
            || !(authorized.is_empty() || authorized.starts_with("a="))
        {
            return Err(Refused::Malformed);
        }
        let mut fields = bare.split(',');
        let mut field = |name: &str| fields.next().and_then(|field| field.strip_prefix(name));
        let user = field("n=").and_then(unescape).ok_or(Refused::Malformed)?;
        let nonce = field("r=")
            .filter(|nonce| !nonce.is_empty())
            .ok_or(Refused::Malformed)?;
        let acts_as_other = authorized
            .strip_prefix("a=")
            .is_some_and(|name| unescape(name).as_ref() != Some(&user));
        // Reject other extensions, because the client may rely on them.
        let by_token = match fields.next() {
            None | Some("tokenauth=false") => false,
            Some("tokenauth=true") => true,
            Some(_) => return Err(Refused::Malformed),
        };
        if user.is_empty() || acts_as_other || fields.next().is_some() {
            return Err(Refused::Malformed);
        }
        Ok(ClientFirst {
            user,
            by_token,
            header: &text[..text.len() - bare.len()],
            bare,
            nonce,
        })
    }

    /// Creates the server's first message. `nonce` is the server's part of the nonce.
    pub fn answer(
        self,
        mechanism: Mechanism,
        credential: Credential,
        nonce: &str,
    ) -> (Exchange, String) {
        let server_first = format!(
            "r={}{nonce},s={},i={}",
            self.nonce,
            BASE64_STANDARD.encode(&credential.salt),
            credential.iterations
        );
        let exchange = Exchange {
            mechanism,
            credential,
            header: BASE64_STANDARD.encode(self.header),
            messages: format!("{},{server_first},", self.bare),
            client_nonce: self.nonce.to_owned(),
            nonce: format!("{}{nonce}", self.nonce),
            user: self.user,
            by_token: self.by_token,
        };
        (exchange, server_first)
    }
}

/// Decodes the escapes for `,` and `=` in a name.
pub(crate) fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut plain = parts.next()?.to_owned();
    for part in parts {
        let (sign, rest) = (part.get(..2)?, part.get(2..)?);
        plain.push(match sign {
            "2C" => ',',
            "3D" => '=',
            _ => return None,
        });
        plain.push_str(rest);
    }
    Some(plain)
}

/// A SCRAM exchange that waits for the client's proof.
pub struct Exchange {
    mechanism: Mechanism,
    credential: Credential,
    header: String,
    /// The messages exchanged so far, in the form that both sides sign.
    messages: String,
    client_nonce: String,
    nonce: String,
    user: String,
    /// Whether the user name is the id of a delegation token, as in [`ClientFirst`].
    pub by_token: bool,
}

impl Exchange {
    /// Verifies the client's final message. Returns the user, and the message that authenticates
    /// the server to the client.
    pub fn finish(self, message: &[u8]) -> Result<(String, String), Refused> {
        let text = std::str::from_utf8(message).map_err(|_| Refused::Malformed)?;
        let (signed, proof) = text.rsplit_once(",p=").ok_or(Refused::Malformed)?;
        let mut fields = signed.split(',');
        let header = fields.next().and_then(|field| field.strip_prefix("c="));
        let nonce = fields.next().and_then(|field| field.strip_prefix("r="));
        // librdkafka before 2.6.1 sends its own nonce again before the combined nonce.
        let is_ours = nonce.is_some_and(|nonce| {
            nonce == self.nonce || nonce.strip_prefix(&*self.client_nonce) == Some(&*self.nonce)
        });
        if header != Some(&*self.header) || !is_ours {
            return Err(Refused::Malformed);
        }
        let proof = BASE64_STANDARD
            .decode(proof)
            .map_err(|_| Refused::Malformed)?;
        let messages = format!("{}{signed}", self.messages);
        let signature = self
            .mechanism
            .sign(&self.credential.stored_key, messages.as_bytes());
        if proof.len() != signature.len() {
            return Err(Refused::Malformed);
        }
        let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        let stored_key = self.mechanism.hash(&client_key);
        constant_time::verify_slices_are_equal(&stored_key, &self.credential.stored_key)
            .map_err(|_| Refused::Wrong)?;
        let proven = self
            .mechanism
            .sign(&self.credential.server_key, messages.as_bytes());
        Ok((self.user, format!("v={}", BASE64_STANDARD.encode(proven))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677.
    const FIRST: &[u8] = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                        p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn begin(first: &[u8]) -> (Exchange, String) {
        let salt = BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let credential = Credential::of_password(Mechanism::Sha256, 4_096, &salt, b"pencil");
        assert_eq!(
            Credential::parse(&credential.to_text()).map(|it| it.to_text()),
            Some(credential.to_text())
        );
        assert!(
            credential.is_of(Mechanism::Sha256, b"pencil")
                && !credential.is_of(Mechanism::Sha256, b"pen")
        );
        ClientFirst::parse(first)
            .unwrap()
            .answer(Mechanism::Sha256, credential, NONCE)
    }

    #[test]
    fn the_server_reproduces_the_example_of_rfc_7677() {
        let (exchange, answer) = begin(FIRST);
        let expected = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        assert_eq!(answer, expected);
        let proven = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=".to_owned();
        assert_eq!(
            exchange.finish(LAST.as_bytes()),
            Ok(("user".to_owned(), proven))
        );
    }

    #[test]
    fn a_wrong_password_nonce_or_header_is_rejected() {
        let finish = |last: String| begin(FIRST).0.finish(last.as_bytes()).map(|_| ());
        assert_eq!(finish(LAST.replace("p=dH", "p=dG")), Err(Refused::Wrong));
        // The client's nonce is wrong, or the server's nonce is missing.
        assert_eq!(
            finish(LAST.replace("r=rO", "r=xO")),
            Err(Refused::Malformed)
        );
        assert_eq!(finish(LAST.replace(NONCE, "")), Err(Refused::Malformed));
        assert_eq!(
            finish(LAST.replace("c=biws", "c=eSws")),
            Err(Refused::Malformed)
        );
        for bad in ["", "c=biws", "c=biws,r=x,p=", "c=biws,r=x,p=%", ",p="] {
            assert_eq!(finish(bad.to_owned()), Err(Refused::Malformed), "{bad}");
        }
    }

    #[test]
    fn a_malformed_or_unsupported_first_message_is_rejected() {
        let user = |first: &str| ClientFirst::parse(first.as_bytes()).map(|first| first.user);
        assert_eq!(user("y,a=a=2Cb,n=a=2Cb,r=x"), Ok("a,b".to_owned()));
        assert_eq!(user("n,,n=a=3D,r=x"), Ok("a=".to_owned()));
        let by_token =
            |first: &str| ClientFirst::parse(first.as_bytes()).map(|first| first.by_token);
        assert_eq!(by_token("n,,n=a,r=x"), Ok(false));
        assert_eq!(by_token("n,,n=a,r=x,tokenauth=true"), Ok(true));
        for bad in [
            "",
            "n,,",
            "n,,n=,r=x",
            "n,,n=a",
            "n,,n=a,r=",
            "n,,n=a=2X,r=x",
            "n,,n=a=,r=x",
            "p=tls-unique,,n=a,r=x",
            "n,a=b,n=a,r=x",
            "n,,n=a,r=x,tokenauth=true,tokenauth=true",
            "n,,n=a,r=x,tokenauth=yes",
            "n,,n=a,r=x,trust=me",
            "n,,m=x,n=a,r=x",
            "n,x,n=a,r=x",
        ] {
            assert_eq!(user(bad), Err(Refused::Malformed), "{bad}");
        }
    }
}
