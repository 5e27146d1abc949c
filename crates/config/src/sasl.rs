//! The SASL mechanisms that a listener can enable.

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// Salted challenge-response authentication, which does not send the password.
    Scram(ScramMechanism),
    /// Sends the user name and the password unprotected.
    Plain,
    /// A token of an identity provider.
    OAuthBearer,
    /// A Kerberos ticket.
    Gssapi,
}

impl Mechanism {
    /// All mechanisms, in the order in which a broker offers them.
    pub const ALL: [Mechanism; 5] = [
        Mechanism::Scram(ScramMechanism::Sha512),
        Mechanism::Scram(ScramMechanism::Sha256),
        Mechanism::Plain,
        Mechanism::OAuthBearer,
        Mechanism::Gssapi,
    ];

    /// The name in SaslHandshake and in `sasl.enabled.mechanisms`.
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Scram(mechanism) => mechanism.name(),
            Mechanism::Plain => "PLAIN",
            Mechanism::OAuthBearer => "OAUTHBEARER",
            Mechanism::Gssapi => "GSSAPI",
        }
    }

    pub(crate) fn by_name(name: &str) -> Option<Mechanism> {
        Mechanism::ALL.into_iter().find(|it| it.name() == name)
    }

    /// Whether an eavesdropper could reuse the credentials.
    pub fn exposes_credentials(self) -> bool {
        matches!(self, Mechanism::Plain | Mechanism::OAuthBearer)
    }
}

/// Kafka's SCRAM mechanisms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScramMechanism {
    /// `SCRAM-SHA-256`.
    Sha256,
    /// `SCRAM-SHA-512`.
    Sha512,
}

impl ScramMechanism {
    /// All mechanisms, ordered by their Kafka numbers.
    pub const ALL: [ScramMechanism; 2] = [ScramMechanism::Sha256, ScramMechanism::Sha512];

    /// Returns the mechanism with this Kafka number; `None` if the number is unknown.
    pub fn by_number(number: i8) -> Option<ScramMechanism> {
        let mut all = ScramMechanism::ALL.into_iter();
        all.find(|mechanism| mechanism.number() == number)
    }

    /// Kafka's number in DescribeUserScramCredentials and AlterUserScramCredentials.
    pub fn number(self) -> i8 {
        match self {
            ScramMechanism::Sha256 => 1,
            ScramMechanism::Sha512 => 2,
        }
    }

    /// The SASL name, such as `SCRAM-SHA-256`.
    pub fn name(self) -> &'static str {
        match self {
            ScramMechanism::Sha256 => "SCRAM-SHA-256",
            ScramMechanism::Sha512 => "SCRAM-SHA-512",
        }
    }
}
