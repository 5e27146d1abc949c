//! The Kerberos settings of a listener, and `sasl.kerberos.principal.to.local.rules`, which maps a
//! Kerberos principal to a user name.
//!
//! The rules have Kafka's syntax and are separated by commas. `DEFAULT` takes the first component
//! of a principal in the default realm. `RULE:[COUNT:FORMAT](PATTERN)s/FROM/TO/g/L` applies to
//! principals with `COUNT` components. In `FORMAT`, `$0` is the realm and `$1` the first component.

use std::sync::LazyLock;

use drave_base::jaas;
use drave_base::pattern::Undecidable;
use regex::Regex;

use crate::principal_rules::{Case, Rewrite};

/// The per-listener key of the JAAS line.
pub(crate) const JAAS: &str = "gssapi.sasl.jaas.config";
pub(crate) const SERVICE_NAME: &str = "sasl.kerberos.service.name";
pub(crate) const RULES: &str = "sasl.kerberos.principal.to.local.rules";
/// The keys that a listener can override.
pub(crate) const KEYS: [&str; 3] = [JAAS, SERVICE_NAME, RULES];

#[expect(clippy::unwrap_used, reason = "the pattern is a valid constant")]
static RULE: LazyLock<Regex> = LazyLock::new(|| {
    let rule =
        r"RULE:\[([0-9]{1,9}):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?/?([LU])?";
    Regex::new(&format!(r"\A{rule}\z")).unwrap()
});

/// The broker's Kerberos identity on one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The service principal, such as `kafka/host@REALM`.
    pub principal: String,
    /// The path of the keytab.
    pub keytab: String,
    /// The listener's [`Rules`], which are valid.
    pub rules: String,
}

impl Service {
    /// Reads a JAAS line. The error does not quote it, because it could contain a password.
    pub(crate) fn parse(
        line: &str,
        service_name: Option<&str>,
        rules: &str,
    ) -> Result<Service, String> {
        let modules = jaas::parse(line).map_err(|error| error.to_string())?;
        let options = match &modules[..] {
            [module] if module.class.ends_with(".Krb5LoginModule") => &module.options,
            _ => return Err("exactly one Krb5LoginModule is expected".to_owned()),
        };
        let option = |name: &str| {
            let value = options.get(name).filter(|it| !it.is_empty());
            (value.cloned()).ok_or_else(|| format!("the option {name} is missing"))
        };
        let (principal, keytab) = (option("principal")?, option("keyTab")?);
        let Some((service, _)) = principal.split_once('/') else {
            return Err(format!(
                "the principal {principal} is not SERVICE/HOST@REALM"
            ));
        };
        let names = [service_name, options.get("serviceName").map(String::as_str)];
        if let Some(name) = names.into_iter().flatten().find(|name| *name != service) {
            return Err(format!(
                "the principal {principal} does not belong to the service {name}: correct it, \
                 {SERVICE_NAME} or serviceName"
            ));
        }
        let keytab = jaas::keytab_path(&keytab).to_owned();
        Ok(Service {
            principal,
            keytab,
            rules: rules.to_owned(),
        })
    }
}

/// The rules of `sasl.kerberos.principal.to.local.rules`. The first rule that matches applies.
#[derive(Debug)]
pub struct Rules(Vec<Rule>);

#[derive(Debug)]
enum Rule {
    Default,
    Custom(Box<Custom>),
}

#[derive(Debug)]
struct Custom {
    components: usize,
    /// Rewrites the realm and the components, which are joined with `/`.
    format: Rewrite,
    filter: Option<Rewrite>,
    /// The substitution, and the maximum number of replacements.
    substitution: Option<(Rewrite, usize)>,
    case: Case,
}

/// Why a principal has no user name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MappingError {
    /// No rule matches the principal.
    #[error("no rule in {RULES} applies to the principal {0}")]
    NoRule(String),
    /// The first matching rule gives an invalid name.
    #[error("{RULES} maps the principal {0} to `{1}`, but a name must not be empty or have / or @")]
    InvalidName(String, String),
}

/// `sasl.kerberos.principal.to.local.rules` is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{RULES}: `{rule}`: {reason}")]
pub struct RuleError {
    rule: String,
    reason: String,
}

impl Rules {
    /// Parses the setting. As in Kafka, a rule cannot contain a comma.
    pub fn parse(text: &str) -> Result<Rules, RuleError> {
        let rules = text.split(',').map(str::trim).map(|rule| match rule {
            "DEFAULT" => Ok(Rule::Default),
            _ => (Custom::parse(rule).map(|it| Rule::Custom(Box::new(it)))).map_err(|reason| {
                let rule = rule.to_owned();
                RuleError { rule, reason }
            }),
        });
        rules.collect::<Result<_, _>>().map(Rules)
    }

    /// Whether a rule refers to the default realm.
    pub fn needs_default_realm(&self) -> bool {
        self.0.iter().any(|rule| matches!(rule, Rule::Default))
    }

    /// Maps `NAME@REALM` or `NAME/INSTANCE@REALM` to a user name.
    pub fn apply(&self, principal: &str, default_realm: &str) -> Result<String, MappingError> {
        let no_rule = || MappingError::NoRule(principal.to_owned());
        let (name, realm) = principal.split_once('@').ok_or_else(no_rule)?;
        let components: Vec<&str> = name.split('/').collect();
        // A backslash escapes a separator, which no rule could tell from a real one.
        if components.len() > 2 || realm.contains(['/', '@']) || principal.contains('\\') {
            return Err(no_rule());
        }
        let user = self.0.iter().find_map(|rule| match rule {
            Rule::Default => (realm == default_realm).then(|| Ok(components[0].to_owned())),
            Rule::Custom(rule) if rule.components != components.len() => None,
            Rule::Custom(rule) => rule.apply(&format!("{realm}/{name}")).transpose(),
        });
        // An undecidable rule refuses the client, because a later rule could grant another name.
        let user = user.and_then(Result::ok).ok_or_else(no_rule)?;
        if user.is_empty() || user.contains(['/', '@']) {
            return Err(MappingError::InvalidName(principal.to_owned(), user));
        }
        Ok(user)
    }
}

impl Custom {
    fn parse(rule: &str) -> Result<Custom, String> {
        let syntax = "DEFAULT or RULE:[COUNT:FORMAT](PATTERN)s/FROM/TO/g/L is expected";
        let found = RULE.captures(rule).ok_or(syntax)?;
        let part = |number| found.get(number).map(|it| it.as_str());
        let components: usize = found[1].parse().map_err(|_| syntax)?;
        // The realm is capture group 1, so each number of the format grows by one.
        let mut parts = found[2].split('$');
        let literal = |text: &str| text.chars().flat_map(|it| ['\\', it]).collect::<String>();
        let mut format = literal(parts.next().unwrap_or_default());
        for part in parts {
            let rest = part.trim_start_matches(|it: char| it.is_ascii_digit());
            let number = part[..part.len() - rest.len()].parse::<usize>().ok();
            let number = (number.filter(|it| *it <= components))
                .ok_or_else(|| format!("$ must be followed by a number from 0 to {components}"))?;
            format += &format!("${}{}", number + 1, literal(rest));
        }
        let rewrite = |from, to| Rewrite::parse(from, to, Case::Kept);
        let substitution = part(4).zip(part(5)).map(|(from, to)| rewrite(from, to));
        let replacements = part(6).map_or(1, |_| usize::MAX);
        Ok(Custom {
            components,
            format: rewrite(r"(?s)\A([^/]*)/([^/]*)/?(.*)\z", &format)?,
            filter: part(3).map(|it| rewrite(it, "")).transpose()?,
            substitution: substitution.transpose()?.map(|it| (it, replacements)),
            case: Case::of(part(7).unwrap_or_default()),
        })
    }

    fn apply(&self, joined: &str) -> Result<Option<String>, Undecidable> {
        let base = self.format.replace(joined, 1)?;
        if let Some(filter) = &self.filter
            && !filter.matches(&base)?
        {
            return Ok(None);
        }
        Ok(Some(self.case.apply(match &self.substitution {
            Some((substitution, count)) => substitution.replace(&base, *count)?,
            None => base,
        })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapped(rules: &str, principal: &str) -> Option<String> {
        Rules::parse(rules).unwrap().apply(principal, "HOME").ok()
    }

    #[test]
    fn the_first_matching_rule_maps_a_principal() {
        for (rules, principal, expected) in [
            ("DEFAULT", "alice@HOME", Some("alice")),
            ("DEFAULT", "app/host@HOME", Some("app")),
            ("DEFAULT", "alice@AWAY", None),
            ("DEFAULT", "alice@home", None),
            ("DEFAULT", "a/b/c@HOME", None),
            ("DEFAULT", r"alice\@HOME@AWAY", None),
            ("DEFAULT", r"alice\/x@HOME", None),
            ("RULE:[1:$1@$0](.*@AWAY)s/@.*//", "bob@AWAY", Some("bob")),
            ("RULE:[1:$1@$0](.*@AWAY)s/@.*//", "bob@AWAY.NET", None),
            ("RULE:[1:$1@$0](.*@AWAY)s/@.*//", "bob/x@AWAY", None),
            ("RULE:[1:$1@$0],DEFAULT", "bob@HOME", None),
            (
                "RULE:[2:$2-$1.1]/U , DEFAULT",
                "app/host@HOME",
                Some("HOST-APP.1"),
            ),
            ("RULE:[2:$2],DEFAULT", "bob@HOME", Some("bob")),
            ("RULE:[1:$1]s/a/o/", "banana@HOME", Some("bonana")),
            ("RULE:[1:$1]s/a/o/g", "banana@HOME", Some("bonono")),
            ("RULE:[1:$1]s/App-(.*)/$1/g/L", "App-X@HOME", Some("x")),
            ("RULE:[1:$1]s/.*//", "bob@HOME", None),
        ] {
            let name = mapped(rules, principal);
            assert_eq!(name.as_deref(), expected, "{rules} of {principal}");
        }
    }

    #[test]
    fn patterns_have_the_meaning_of_java() {
        for (rules, principal, expected) in [
            (
                r"RULE:[1:$1@$0](.*@\QA.B\E$)s/@\QA.B\E$//",
                "bob@A.B",
                "bob",
            ),
            (r"RULE:[1:$1](\p{Alnum}+)", "bob@A.B", "bob"),
            (r"RULE:[1:$1]([\w-.]+)", "bob@A.B", "bob"),
            (r"RULE:[1:$1]s/[^\w]/_/g", "jürgen@A.B", "j_rgen"),
        ] {
            assert_eq!(mapped(rules, principal).unwrap(), expected, "{rules}");
        }
    }

    #[test]
    fn an_undecidable_principal_does_not_reach_the_next_rule() {
        for rules in [
            r"RULE:[1:$1]s/b\b//,DEFAULT",
            r"RULE:[1:$1](bob\b.),DEFAULT",
        ] {
            assert_eq!(mapped(rules, "bob\u{301}@HOME"), None, "{rules}");
        }
    }

    #[test]
    fn an_error_quotes_the_invalid_rule() {
        for rule in [
            "",
            "default",
            "RULE:[1:$2]",
            "RULE:[1:$]",
            "RULE:[1:$1]([)",
            "RULE:[1:$1]x",
        ] {
            let error = Rules::parse(&format!("DEFAULT,{rule}")).unwrap_err();
            assert_eq!(error.rule, rule);
        }
    }

    #[test]
    fn a_jaas_line_needs_a_keytab_and_a_principal_of_the_service() {
        let parse = |options: &str, name| {
            let line = format!("com.sun.security.auth.module.Krb5LoginModule required {options};");
            Service::parse(&line, name, "DEFAULT")
        };
        let options = r#"useKeyTab=true keyTab="file:/etc/k.keytab" principal="kafka/h@R""#;
        assert_eq!(
            parse(options, Some("kafka")).unwrap().keytab,
            "/etc/k.keytab"
        );
        assert!(
            parse(options, Some("other"))
                .unwrap_err()
                .contains("service other")
        );
        assert!(
            parse(r#"principal="kafka/h@R""#, None)
                .unwrap_err()
                .contains("keyTab")
        );
        assert!(parse(r#"keyTab="k" principal="*""#, None).is_err());
    }
}
