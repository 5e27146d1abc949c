//! Checks the brokers' hosts for clock skew and low file descriptor limits.

use crate::inspect::overview::BrokerLine;

/// Clients and brokers put up with a smaller difference of their clocks.
const CLOCK_OFF_MS: i64 = 5_000;
/// With fewer open files a broker takes fewer clients than they expect.
const OPEN_FILES_MIN: u64 = 4_096;

/// What is checked, what was found, and what to change if it is wrong.
type Checked = (String, String, Option<String>);

/// Brokers that don't say anything of their machine are left out.
pub(super) fn check(brokers: &[BrokerLine]) -> Vec<Checked> {
    let mut clocks: Vec<i64> = brokers.iter().filter_map(|it| it.clock_ahead_ms).collect();
    clocks.sort_unstable();
    let Some(usual) = clocks.get(clocks.len() / 2).copied() else {
        return Vec::new();
    };
    let mut checked = Vec::new();
    for broker in brokers {
        let id = broker.id;
        if let Some(ahead) = broker.clock_ahead_ms {
            let off = ahead - usual;
            let advice = (off.abs() > CLOCK_OFF_MS).then(|| {
                format!(
                    "the clock of broker {id} is {} those of the others: have it set by NTP, since records are deleted by their time",
                    difference(off)
                )
            });
            let found = match &advice {
                Some(_) => format!("{} the others", difference(off)),
                None => "as those of the others".to_owned(),
            };
            checked.push((format!("clock of broker {id}"), found, advice));
        }
        if let Some(files) = broker.open_files_max.filter(|it| *it < OPEN_FILES_MIN) {
            let advice = format!(
                "broker {id} may have {files} files and connections open: raise the limit (LimitNOFILE= in systemd, ulimit -Hn in a shell)"
            );
            let check = format!("open files of broker {id}");
            checked.push((check, format!("{files} at most"), Some(advice)));
        }
    }
    if usual.abs() > CLOCK_OFF_MS {
        let advice = format!(
            "the clock here is {} those of the brokers: have it set by NTP",
            difference(-usual)
        );
        checked.push(("clock here".to_owned(), difference(-usual), Some(advice)));
    }
    checked
}

fn difference(ms: i64) -> String {
    let seconds = ms.unsigned_abs() / 1_000;
    let long = match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    };
    format!("{long} {}", if ms < 0 { "behind" } else { "ahead of" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice(clocks: &[i64], files: u64) -> Vec<String> {
        let brokers = (1..).zip(clocks).map(|(id, ahead)| BrokerLine {
            id,
            clock_ahead_ms: Some(*ahead),
            open_files_max: Some(files),
            ..BrokerLine::default()
        });
        let checked = check(&brokers.collect::<Vec<_>>());
        checked
            .into_iter()
            .filter_map(|(.., advice)| advice)
            .collect()
    }

    #[test]
    fn a_clock_that_is_off_and_a_low_limit_have_their_sentences() {
        assert_eq!(advice(&[0, 40, -300], 65_536), [""; 0]);
        let off = advice(&[10, 0, -259_200_000], 65_536);
        assert!(
            off[0].contains("broker 3 is 3 days behind those"),
            "{off:?}"
        );
        let here = advice(&[600_000, 600_000, 600_000], 65_536);
        assert!(here[0].contains("clock here is 10 min behind"), "{here:?}");
        assert!(advice(&[0], 1_024)[0].contains("LimitNOFILE"));
        assert_eq!(check(&[BrokerLine::default()]), []);
    }
}
