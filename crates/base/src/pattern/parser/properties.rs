//! Resolves the names of Unicode categories, scripts and properties, and of POSIX classes.

use super::Parser;
use crate::pattern::syntax::Dialect::{Java, Re2};
use crate::pattern::syntax::InvalidPattern::{Malformed, Unsupported};
use crate::pattern::syntax::Result;

pub(super) const POSIX: &str =
    "ASCII Alnum Alpha Blank Cntrl Digit Graph Lower Print Punct Space Upper XDigit";
const JAVA_PROPERTIES: &str = "alpha alphabetic assigned cntrl control digit emoji ideographic \
    join_control letter lower lowercase punct punctuation space upper uppercase white_space \
    whitespace";

impl Parser<'_> {
    /// Translates the name in `\p{…}`.
    pub(super) fn property(&self, name: &str) -> Result<String> {
        let known = |key: &str, name: &str| {
            let class = format!(r"\p{{{key}{name}}}");
            let is_name = !name.starts_with("Is")
                && name.chars().all(|it| it.is_ascii_alphabetic() || it == '_');
            (is_name && regex_syntax::parse(&class).is_ok()).then_some(class)
        };
        let category = |name: &str| match name.as_bytes() {
            b"Lu" | b"Ll" | b"Lt" if self.dialect == Java && self.has('i') => known("gc=", "LC"),
            [b'A'..=b'Z'] | [b'A'..=b'Z', b'a'..=b'z'] | b"LC" => known("gc=", name),
            _ => None,
        };
        let binary = |name: &str| match name.to_lowercase().as_str() {
            "lower" | "lowercase" | "upper" | "uppercase" if self.has('i') => known("", "Cased"),
            name => known("", JAVA_PROPERTIES.split(' ').find(|it| *it == name)?),
        };
        let unknown = Malformed(r"unknown name in \p{…}");
        if self.dialect == Re2 {
            return match name {
                "Any" => Ok(r"\p{Any}".to_owned()),
                "C" => Ok(r"[\pC--\p{Cn}]".to_owned()),
                _ => category(name).or_else(|| known("sc=", name)).ok_or(unknown),
            };
        }
        let is_posix = POSIX.split(' ').any(|it| it == name);
        let class = if let Some((key, value)) = name.split_once('=') {
            match key.to_lowercase().as_str() {
                "gc" | "general_category" => Some(category(value).ok_or(unknown)?),
                "sc" | "script" => known("sc=", value),
                "blk" | "block" => None,
                _ => return Err(unknown),
            }
        } else if let Some(name) = name.strip_prefix("Is") {
            binary(name)
                .or_else(|| category(name))
                .or_else(|| known("sc=", name))
        } else if is_posix && self.has('U') && name != "ASCII" {
            binary(name)
        } else if matches!(name, "Lower" | "Upper") && self.has('i') {
            Some("[[:alpha:]]".to_owned())
        } else if is_posix {
            Some(format!("[[:{}:]]", name.to_lowercase()))
        } else if ["In", "java", "all", "L1", "LD", "Cs"]
            .iter()
            .any(|it| name.starts_with(it))
        {
            None
        } else {
            Some(category(name).ok_or(unknown)?)
        };
        class.ok_or(Unsupported(r"this Unicode block or property in \p{…}"))
    }
}
