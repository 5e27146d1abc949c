//! Formats a distinguished name as in RFC 2253, exactly as Java does: ACLs identify clients by it.
//!
//! The attributes are those that the validator parsed.

use drave_x509::{Attribute, Name};

use crate::der::{self, Malformed};

const COMMON_NAME: &str = "2.5.4.3";
/// The tags of UTF8String, PrintableString, TeletexString and IA5String.
const STRINGS: [u8; 4] = [0x0c, 0x13, 0x14, 0x16];
const BMP_STRING: u8 = 0x1e;

/// Types of attributes that have a keyword in RFC 2253.
const KEYWORDS: [(&str, &str); 9] = [
    (COMMON_NAME, "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The attributes of a name with their types, the most specific last.
#[derive(Clone, Debug)]
pub(crate) struct Subject(Vec<(String, Attribute)>);

impl Subject {
    pub(crate) fn of(name: Name<'_>) -> Result<Subject, Malformed> {
        let attributes = name.attributes().ok_or(Malformed)?.into_iter();
        let attributes = attributes.map(|it| Ok((der::dotted(&it.oid)?, it)));
        attributes.collect::<Result<_, _>>().map(Subject)
    }

    /// Formats the name with its relative distinguished names in reverse order.
    pub(crate) fn text(&self) -> String {
        let parts = self.0.chunk_by(|(_, a), (_, b)| a.part == b.part).rev();
        let parts = parts.map(|part| part.iter().map(formatted).collect::<Vec<_>>().join("+"));
        parts.collect::<Vec<_>>().join(",")
    }

    pub(crate) fn common_names(&self) -> impl Iterator<Item = &str> {
        let names = self.0.iter().filter(|(kind, _)| kind == COMMON_NAME);
        names.filter_map(|(_, it)| it.text.as_deref())
    }

    /// Whether all common names look like personal names, such as `John Q. Public`, not hosts.
    pub(crate) fn is_personal(&self) -> bool {
        self.common_names()
            .all(|it| it.trim().contains(' ') || !it.is_ascii())
    }

    /// Whether this name can format to the same text as a name that the validator considers
    /// different. Java reads every string as UTF-8, so a BMPString appears with NUL characters.
    pub(crate) fn is_ambiguous(&self) -> bool {
        self.0.iter().any(|(_, it)| match string(it) {
            Some(_) if it.der.starts_with(&[BMP_STRING]) => false,
            Some(shown) => it.text.as_deref() != Some(shown) || shown.contains('\0'),
            None => false,
        })
    }
}

fn formatted((kind, value): &(String, Attribute)) -> String {
    let keyword = KEYWORDS.iter().find(|(id, _)| id == kind);
    match (keyword, string(value)) {
        (Some((_, keyword)), Some(text)) => format!("{keyword}={}", escaped(text)),
        (keyword, _) => {
            let kind = keyword.map_or(kind.as_str(), |(_, keyword)| keyword);
            let digits: String = value.der.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{kind}=#{digits}")
        }
    }
}

/// Returns `None` for invalid UTF-8. Java replaces invalid bytes, so that two names can collide.
fn string(value: &Attribute) -> Option<&str> {
    let is_string = match *value.der.first()? {
        // UTF-16 without a NUL byte could be read as another client's ASCII name.
        BMP_STRING => value.content.contains(&0),
        tag => STRINGS.contains(&tag),
    };
    str::from_utf8(&value.content).ok().filter(|_| is_string)
}

fn escaped(text: &str) -> String {
    let inner = text.trim_matches([' ', '\r']);
    let start = text.len() - text.trim_start_matches([' ', '\r']).len();
    let mut escaped = String::new();
    for (at, character) in text.char_indices() {
        let is_outside = at < start || at >= start + inner.len();
        match character {
            '\0' => escaped.push_str("\\00"),
            _ => {
                if is_outside || ",=+<>#;\"\\".contains(character) {
                    escaped.push('\\');
                }
                escaped.push(character);
            }
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use crate::Certificate;
    use crate::tests::{ca, with_subject};

    fn name(hex: &str) -> String {
        let digits = (0..hex.len()).step_by(2);
        let bytes = digits.map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
        let bytes: Vec<_> = bytes.collect();
        let der = with_subject(&bytes, &ca("root", None));
        Certificate::parse(&der).unwrap().subject().to_owned()
    }

    #[test]
    fn a_utf_16_name_is_not_read_as_ascii() {
        let bytes_of_root = "300f310d300b06035504031e04726f6f74";
        assert_eq!(name(bytes_of_root), "CN=#1e04726f6f74");
    }

    /// The expected values are those of `X500Principal.getName()` in Java 17.
    #[test]
    fn subjects_are_formatted_as_in_java() {
        for (encoded, expected) in [
            (
                "3041310b3009060355040613024e4c3110300e060355040a13074578616d706c653110300e060355040b130742696c6c696e67310e300c0603\
                 5504031305616c696365",
                "CN=alice,OU=Billing,O=Example,C=NL",
            ),
            (
                "304f31133011060a0992268993f22c6401191603636f6d31173015060a0992268993f22c64011916076578616d706c65311f300c0603550403\
                 1305616c696365300f060a0992268993f22c640101130137",
                "CN=alice+UID=7,DC=example,DC=com",
            ),
            (
                "3030311a3018060355040a0c11412b42203d203c433e3b202244222023313112301006035504031309446f652c204a6f686e",
                r#"CN=Doe\, John,O=A\+B \= \<C\>\; \"D\" \#1"#,
            ),
            (
                "3020310b3009060355040b0c0223313111300f060355040313082070616464656420",
                r"CN=\ padded\ ,OU=\#1",
            ),
            (
                "308190310a3008060355042a1301783111300f060a0992268993f22c640101130175310b3009060355040813025a48310e300c060355040713\
                 0544656c6674310f300d06035504091306526f61642031310b3009060355040c13024472310a30080603550405130135310c300a0603550403\
                 1303626f62311a301806092a864886f70d010901160b6140622e6578616d706c65",
                "1.2.840.113549.1.9.1=#160b6140622e6578616d706c65,CN=bob,2.5.4.5=#130135,2.5.4.12=#13024472,STREET=Road 1,L=Delft,\
                 ST=ZH,UID=u,2.5.4.42=#130178",
            ),
            (
                "30263124302206035504030c1b4ac3bc7267656e20e697a5e69cac2f782779287a293a3f2a265f40",
                "CN=Jürgen 日本/x'y(z):?*&_@",
            ),
            ("300d310b3009060355040312023132", "CN=#12023132"),
            ("300e310c300a06035504030c03610062", r"CN=a\00b"),
            ("3000", ""),
        ] {
            assert_eq!(name(encoded), expected);
        }
        let latin = "300d310b300906035504031402e962";
        assert_eq!(name(latin), "CN=#1402e962", "Java loses the first letter");
    }
}
