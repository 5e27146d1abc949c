//! Checks the brokers' hosts for clock skew and low file descriptor limits.

use drave_admin::inspect::overview::BrokerLine;

/// A clock skew above this threshold is reported. Clients and brokers tolerate smaller skews.
const CLOCK_OFF_MS: i64 = 5_000;
/// With a lower file descriptor limit, a broker accepts fewer clients than expected.
const OPEN_FILES_MIN: u64 = 4_096;

/// The name of a check, its finding, and the advice if it failed.
type Checked = (String, String, Option<String>);

/// Checks each broker that reports its clock and its file descriptor limit.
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
                    "the clock of broker {id} is {} the other brokers: synchronize it with NTP, \
                     because retention depends on timestamps",
                    difference(off)
                )
            });
            let found = match &advice {
                Some(_) => format!("{} the other brokers", difference(off)),
                None => "synchronized with the other brokers".to_owned(),
            };
            checked.push((format!("clock of broker {id}"), found, advice));
        }
        if let Some(files) = broker.open_files_max.filter(|it| *it < OPEN_FILES_MIN) {
            let advice = format!(
                "broker {id} is limited to {files} file descriptors: raise the limit (LimitNOFILE= \
                 in systemd, ulimit -Hn in a shell)"
            );
            let check = format!("file descriptors of broker {id}");
            checked.push((check, format!("limited to {files}"), Some(advice)));
        }
    }
    if usual.abs() > CLOCK_OFF_MS {
        let advice = format!(
            "the local clock is {} the brokers: synchronize it with NTP",
            difference(-usual)
        );
        checked.push(("local clock".to_owned(), difference(-usual), Some(advice)));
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
    fn clock_skew_and_a_low_file_descriptor_limit_get_advice() {
        assert_eq!(advice(&[0, 40, -300], 65_536), [""; 0]);
        let off = advice(&[10, 0, -259_200_000], 65_536);
        assert!(
            off[0].contains("broker 3 is 3 days behind the other"),
            "{off:?}"
        );
        let here = advice(&[600_000, 600_000, 600_000], 65_536);
        assert!(here[0].contains("local clock is 10 min behind"), "{here:?}");
        assert!(advice(&[0], 1_024)[0].contains("LimitNOFILE"));
        assert_eq!(check(&[BrokerLine::default()]), []);
    }
}
