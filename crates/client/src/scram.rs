//! The client side of SCRAM authentication (RFC 5802).

use aws_lc_rs::{digest, hmac, pbkdf2, rand};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

/// The iteration counts that the client accepts from a broker.
const ITERATIONS: std::ops::RangeInclusive<u32> = 4_096..=1_000_000;

/// The hash of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScramHash {
    /// SCRAM-SHA-256
    Sha256,
    /// SCRAM-SHA-512
    Sha512,
}

impl ScramHash {
    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            ScramHash::Sha256 => &digest::SHA256,
            ScramHash::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, bytes).as_ref().to_vec()
    }

    fn sign(self, key: &[u8], text: &str) -> Vec<u8> {
        let algorithm = match self {
            ScramHash::Sha256 => hmac::HMAC_SHA256,
            ScramHash::Sha512 => hmac::HMAC_SHA512,
        };
        let key = hmac::Key::new(algorithm, key);
        hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
    }

    /// Derives the salted password, which is sent to the broker when a password is set.
    pub fn salted(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let (algorithm, length) = match self {
            ScramHash::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, 32),
            ScramHash::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, 64),
        };
        let mut salted = vec![0; length];
        let iterations = iterations.try_into().unwrap_or(std::num::NonZeroU32::MIN);
        pbkdf2::derive(
            algorithm,
            iterations,
            salt,
            password.as_bytes(),
            &mut salted,
        );
        salted
    }
}

/// Generates a cryptographically random string: a 130-bit number in base 36, like the salts of
/// Kafka's tools.
pub fn random_text() -> String {
    let mut bytes = [0; 17];
    rand::fill(&mut bytes).expect("the system's random number generator works");
    bytes[0] &= 0b11;
    let mut number = bytes.map(u32::from);
    let mut digits = Vec::new();
    while number.iter().any(|part| *part > 0) {
        let mut rest = 0;
        for part in &mut number {
            let value = rest << 8 | *part;
            (*part, rest) = (value / 36, value % 36);
        }
        digits.extend(char::from_digit(rest, 36));
    }
    digits.iter().rev().collect()
}

pub(super) struct Exchange<'a> {
    hash: ScramHash,
    password: &'a str,
    nonce: String,
    bare: String,
}

impl<'a> Exchange<'a> {
    /// Starts an exchange, and also returns the client's first message.
    pub(super) fn begin(
        hash: ScramHash,
        user: &str,
        password: &'a str,
        by_token: bool,
    ) -> (Exchange<'a>, String) {
        // `tokenauth` is Kafka's SCRAM extension for delegation tokens.
        let extension = if by_token { ",tokenauth=true" } else { "" };
        Exchange::with_nonce(hash, (user, password), random_text(), extension)
    }

    fn with_nonce(
        hash: ScramHash,
        (user, password): (&str, &'a str),
        nonce: String,
        extension: &str,
    ) -> (Exchange<'a>, String) {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let bare = format!("n={user},r={nonce}{extension}");
        let first = format!("n,,{bare}");
        let exchange = Exchange {
            hash,
            password,
            nonce,
            bare,
        };
        (exchange, first)
    }

    /// Processes the server's first message. Returns the client's final message, and the expected
    /// final message of the server.
    pub(super) fn answer(self, server_first: &[u8]) -> Option<(String, String)> {
        let server_first = std::str::from_utf8(server_first).ok()?;
        let mut fields = server_first.split(',');
        let nonce = fields.next()?.strip_prefix("r=")?;
        let salt = BASE64_STANDARD
            .decode(fields.next()?.strip_prefix("s=")?)
            .ok()?;
        let iterations = fields.next()?.strip_prefix("i=")?.parse().ok()?;
        // Fewer iterations would help a fake broker guess the password; more would waste CPU time.
        if !ITERATIONS.contains(&iterations) {
            return None;
        }
        if !nonce.starts_with(&self.nonce) || nonce.len() == self.nonce.len() {
            return None;
        }
        let salted = self.hash.salted(self.password, &salt, iterations);
        let client_key = self.hash.sign(&salted, "Client Key");
        // The header `n,,` in base64.
        let last = format!("c=biws,r={nonce}");
        let signed = format!("{},{server_first},{last}", self.bare);
        let signature = self.hash.sign(&self.hash.hash(&client_key), &signed);
        let proof: Vec<u8> = client_key
            .iter()
            .zip(signature)
            .map(|(a, b)| a ^ b)
            .collect();
        let server_key = self.hash.sign(&salted, "Server Key");
        let expected = BASE64_STANDARD.encode(self.hash.sign(&server_key, &signed));
        let last = format!("{last},p={}", BASE64_STANDARD.encode(proof));
        Some((last, format!("v={expected}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_reproduces_the_scram_rfc_example() {
        let nonce = "rOprNGfwEbeRWgbNEkqO".to_owned();
        let (exchange, first) =
            Exchange::with_nonce(ScramHash::Sha256, ("user", "pencil"), nonce, "");
        assert_eq!(first, "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let server = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let (last, proven) = exchange.answer(server.as_bytes()).unwrap();
        let expected = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                        p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(last, expected);
        assert_eq!(proven, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn an_invalid_server_first_message_is_rejected() {
        for server in [
            "r=x,s=W22Z,i=4096",
            "r=y1,s=W22Z,i=4096",
            "r=x1,s=W22Z",
            "r=x1,s=%,i=4096",
            "r=x1,s=W22Z,i=1",
            "r=x1,s=W22Z,i=4000000000",
            "",
        ] {
            let (exchange, _) =
                Exchange::with_nonce(ScramHash::Sha256, ("a,b", "c"), "x".to_owned(), "");
            assert_eq!(exchange.answer(server.as_bytes()), None, "{server}");
        }
    }
}
