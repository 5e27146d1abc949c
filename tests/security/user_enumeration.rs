//! A broker does not reveal which users exist: a failed authentication has the same responses and
//! timing for existing and unknown users.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use crate::cluster::kafka::code;
use crate::cluster::wire::Wire;
use crate::fixture::Site;
use crate::sasl::{choose, connect_from, send_authenticate, source};
use crate::{lock_machine, percentile, print_line};

/// Number of users of each kind. Each authenticates several times.
const USERS: usize = 200;
const LOGINS: usize = 2_000;
const CLIENTS: usize = 16;
/// Welch's t of two samples of the same distribution practically never reaches this value.
const T_MAX: f64 = 4.5;
/// The samples are also compared without the values above each of these percentiles, because slow
/// responses are machine noise.
const CROPS: [usize; 4] = [50, 75, 90, 100];
/// Proportions in two equivalent groups of [`USERS`] don't differ this much by chance.
const SHARE_DIFFERENCE_MAX: f64 = 0.25;
/// Delay of a failed authentication's response, by the number of failures from the address.
const PAUSES_MS: [u64; 7] = [100, 200, 400, 800, 1_600, 3_200, 5_000];

/// The observations of a client that tries a password.
#[derive(Clone, Debug, PartialEq)]
struct Seen {
    /// All responses, without their random parts.
    responses: String,
    salt: String,
    /// Latency of the first response, and of the refusal without its deliberate delay.
    times: [Duration; 2],
}

/// Subtracts the longest delay in `PAUSES_MS` that fits into `time`.
fn without_pause(time: Duration) -> Duration {
    let pauses = PAUSES_MS.map(Duration::from_millis);
    let pause = pauses.into_iter().rfind(|pause| *pause <= time);
    time - pause.unwrap_or_default()
}

fn scram(mut wire: Wire, mechanism: &str, user: &str) -> std::io::Result<Seen> {
    choose(&mut wire, mechanism)?;
    let nonce = "rOprNGfwEbeRWgbNEkqO";
    let began = Instant::now();
    let first = send_authenticate(&mut wire, format!("n,,n={user},r={nonce}").as_bytes())?;
    let first_after = began.elapsed();
    let text = String::from_utf8(first.auth_bytes.to_vec()).map_err(std::io::Error::other)?;
    let fields: Vec<&str> = text.split(',').collect();
    let [random, salt, iterations] = fields[..] else {
        return Err(std::io::Error::other(text));
    };
    let proof = BASE64_STANDARD.encode(vec![7; if mechanism.ends_with("512") { 64 } else { 32 }]);
    let began = Instant::now();
    let last = send_authenticate(&mut wire, format!("c=biws,{random},p={proof}").as_bytes())?;
    let refused_after = without_pause(began.elapsed());
    assert_ne!(last.error_code, code::NONE, "a made-up proof is taken");
    let first = (
        first.error_code,
        first.session_lifetime_ms,
        random.len(),
        iterations,
    );
    Ok(Seen {
        responses: format!("{first:?} {last:?}"),
        salt: salt.trim_start_matches("s=").to_owned(),
        times: [first_after, refused_after],
    })
}

fn plain(mut wire: Wire, user: &str) -> std::io::Result<Seen> {
    choose(&mut wire, "PLAIN")?;
    let began = Instant::now();
    let response = send_authenticate(&mut wire, format!("\0{user}\0a guess").as_bytes())?;
    let refused_after = without_pause(began.elapsed());
    assert_ne!(response.error_code, code::NONE, "a wrong password is taken");
    Ok(Seen {
        responses: format!("{response:?}"),
        salt: String::new(),
        times: [Duration::ZERO, refused_after],
    })
}

/// Tries existing and unknown users alternately, from several clients.
fn watch(address: &str, mechanism: &str, known: &str, from: usize) -> [Vec<Seen>; 2] {
    let next = AtomicUsize::new(0);
    let seen: [Mutex<Vec<Seen>>; 2] = Default::default();
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= 2 * LOGINS {
                        return;
                    }
                    // The order in each pair alternates, so that neither kind always comes first.
                    let kind = (number + number / 2) % 2;
                    let user = format!("{}-{:03}", [known, "nobody"][kind], number / 2 % USERS);
                    let wire = connect_from(source(from + number), address).and_then(Wire::over);
                    let login = |wire| match mechanism {
                        "PLAIN" => plain(wire, &user),
                        scram_mechanism => scram(wire, scram_mechanism, &user),
                    };
                    // The lock is not held here, so other clients authenticate concurrently.
                    let outcome = wire.and_then(login).unwrap();
                    seen[kind].lock().unwrap().push(outcome);
                }
            });
        }
    });
    seen.map(|seen| seen.into_inner().unwrap())
}

/// Welch's t of two samples.
fn t(one: &[f64], other: &[f64]) -> f64 {
    let moments = |sample: &[f64]| {
        let count = sample.len() as f64;
        let mean = sample.iter().sum::<f64>() / count;
        let squares = sample.iter().map(|value| (value - mean).powi(2));
        (mean, squares.sum::<f64>() / (count - 1.0) / count)
    };
    let ((mean, error), (other_mean, other_error)) = (moments(one), moments(other));
    (mean - other_mean) / (error + other_error).sqrt()
}

/// Returns the largest Welch's t statistic over all percentile cutoffs, and the difference of the
/// medians in µs.
fn compare(seen: &[Vec<Seen>; 2], which: usize) -> (f64, f64) {
    let micros = |seen: &Vec<Seen>| -> Vec<f64> {
        let times = seen.iter().map(|it| it.times[which].as_secs_f64() * 1e6);
        times.collect()
    };
    let [known, unknown] = [micros(&seen[0]), micros(&seen[1])];
    let all = [&known[..], &unknown].concat();
    let crops = CROPS.map(|crop| {
        let most = percentile(&all, crop);
        let cropped = |times: &[f64]| -> Vec<f64> {
            times.iter().copied().filter(|time| *time <= most).collect()
        };
        let (known, unknown) = (cropped(&known), cropped(&unknown));
        // If a cutoff leaves few samples of one kind of user, the timings differ, but the variance
        // is unusable.
        if known.len() < 20 || unknown.len() < 20 {
            f64::MAX
        } else {
            t(&known, &unknown).abs()
        }
    });
    let largest = crops.into_iter().fold(0.0, f64::max);
    (largest, percentile(&known, 50) - percentile(&unknown, 50))
}

/// Reports if the proportion of 26-byte salts differs between existing and unknown users.
fn salts_differ(seen: &[Vec<Seen>; 2]) -> Option<String> {
    let shares = seen.each_ref().map(|seen| {
        let long = seen
            .iter()
            .filter(|it| it.salt.ends_with('=') && !it.salt.ends_with("=="));
        long.count() as f64 / seen.len() as f64
    });
    ((shares[0] - shares[1]).abs() > SHARE_DIFFERENCE_MAX).then(|| {
        let [known, unknown] = shares.map(|share| share * 100.0);
        format!("{known:.0}% of the users and {unknown:.0}% of the others have a salt of 26 bytes")
    })
}

#[test]
fn a_failed_authentication_does_not_reveal_whether_the_user_exists() {
    let _alone = lock_machine();
    let site = Site::start(1, &["--max-connections-per-ip=10000"]);
    let mut admin = site.admin();
    let users = |name: &str| -> Vec<String> {
        (0..USERS)
            .map(|number| format!("{name}-{number:03}"))
            .collect()
    };
    // Create users as `drave user add` does, and as Kafka's tool does for a single mechanism.
    admin.add_users_by(1, &users("member"));
    admin.add_users_by(2, &users("member"));
    admin.add_users_by(1, &users("sha256"));
    std::thread::sleep(Duration::from_secs(1));
    let address = site.cluster.address(1);
    let mut faults = Vec::new();
    let cases = [
        ("SCRAM-SHA-512", "member"),
        ("SCRAM-SHA-256", "member"),
        ("PLAIN", "member"),
        ("PLAIN", "sha256"),
    ];
    for (number, (mechanism, known)) in cases.into_iter().enumerate() {
        let seen = watch(&address, mechanism, known, number * 100_000);
        let all = seen.iter().flatten();
        let different = all
            .filter(|it| it.responses != seen[0][0].responses)
            .count();
        let (first, first_difference) = match mechanism {
            "PLAIN" => (0.0, 0.0),
            _ => compare(&seen, 0),
        };
        let (last, last_difference) = compare(&seen, 1);
        print_line(&format!(
            "responses: {mechanism}, {known}: {} logins, {different} with other bytes; |t| {first:.1} for the first answer \
             ({first_difference:+.0} µs), {last:.1} for the refusal ({last_difference:+.0} µs)",
            2 * LOGINS,
        ));
        if different > 0 {
            faults.push(format!(
                "{mechanism}, {known}: {different} responses differ"
            ));
        }
        if first.max(last) >= T_MAX {
            faults.push(format!(
                "{mechanism}, {known}: |t| is {:.1}",
                first.max(last)
            ));
        }
        faults.extend(salts_differ(&seen).map(|why| format!("{mechanism}, {known}: {why}")));
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
