//! This broker's part of `drave doctor --bundle`: its settings, metrics, recent log lines, Raft
//! groups and CPU profile.
//!
//! The settings contain the paths of files with secrets, but no secrets.

mod profile;

use std::fmt::Write;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use drave_api::broker::Files;
use drave_base::limits::REPORT_FILE_BYTES_MAX;
use drave_base::log_tail;
use drave_base::version;
use drave_config::SETTINGS;
use drave_metadata::peer_calls;
use drave_metadata::state::stored_image::groups;
use drave_metadata::state::topic_configs::effective_config;
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::broker::Broker;
use crate::limits::REPORT_GROUPS_MAX;
use crate::unreadable_tables::HasUnreadableTable;

/// The duration for which threads are sampled.
const WATCHED: Duration = Duration::from_secs(1);
const ROUND_TRIP_SAMPLES: u32 = 5;

/// Collects the files. Takes about 1 s, during which the threads are sampled.
pub(crate) async fn of(broker: &Arc<Broker>) -> Files {
    // Measure thread CPU time independently of the profiler, which may be denied by the kernel or
    // wait for another profile.
    let busy = async {
        let before = threads();
        tokio::time::sleep(WATCHED).await;
        busy_threads(&before, &threads())
    };
    let profile = tokio::task::spawn_blocking(|| profile::of(WATCHED));
    let (busy, profile, round_trips) = tokio::join!(busy, profile, round_trips(broker));
    let metrics = match broker.metrics_text.get() {
        Some(scrape) => scrape(broker.clone()).await,
        None => None,
    };
    let files = [
        ("version.txt", format!("{}\n", version::text())),
        ("settings.toml", settings(broker)),
        ("metrics.txt", metrics.unwrap_or_default()),
        ("log.txt", log_tail::text()),
        ("threads.txt", busy),
        ("profile.txt", profile.unwrap_or_default()),
        ("raft.txt", raft(broker)),
        ("round-trips.txt", round_trips),
    ];
    files
        .map(|(name, text)| (name.to_owned(), end_of(text)))
        .into()
}

/// Keeps only the end of a long text, because the end is the more useful part.
fn end_of(text: String) -> String {
    if text.len() <= REPORT_FILE_BYTES_MAX {
        return text;
    }
    let from = text.ceil_char_boundary(text.len() - REPORT_FILE_BYTES_MAX);
    format!("…{}", &text[from..])
}

/// Lists the settings that differ from their defaults.
fn settings(broker: &Broker) -> String {
    let config = effective_config(&broker.metadata.image(), &broker.config);
    let defaults = drave_config::Config::default();
    let mut text = String::new();
    for setting in SETTINGS {
        let value = setting.value(&config);
        if value != setting.value(&defaults) {
            writeln!(text, "{} = {value:?}", setting.key).expect("writing to a String cannot fail");
        }
    }
    text
}

/// One line for each Raft group of this broker.
fn raft(broker: &Broker) -> String {
    let image = broker.metadata.image();
    let mut text = String::new();
    let open =
        groups(&image).filter_map(|(id, name)| Some((name, broker.raft.group(id)?.status())));
    for (name, status) in open.take(REPORT_GROUPS_MAX) {
        writeln!(text, "{name}: {status:?}").expect("writing to a String cannot fail");
    }
    text
}

/// One line for each peer that responds, with the shortest time of a request that it serves from
/// memory.
async fn round_trips(broker: &Broker) -> String {
    let mut peers = broker.raft.peers();
    peers.retain(|peer| peer.broker != broker.raft.replica().broker);
    let lines = peers.into_iter().map(|peer| async move {
        let mut shortest = Duration::MAX;
        for _ in 0..ROUND_TRIP_SAMPLES {
            let sent = Instant::now();
            let call = peer_calls::call(&broker.raft, peer.broker, &HasUnreadableTable, WATCHED);
            call.await.ok()?;
            shortest = shortest.min(sent.elapsed());
        }
        let ms = shortest.as_secs_f64() * 1e3;
        Some(format!("{ms:.2} ms to broker {}\n", peer.broker))
    });
    join_all(lines).await.into_iter().flatten().collect()
}

/// The name and CPU time of each thread, in units of 10 ms.
fn threads() -> Vec<(String, String, u64)> {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten();
    let tasks = tasks.filter_map(|task| {
        let task = task.ok()?;
        let stat = fs::read_to_string(task.path().join("stat")).ok()?;
        // The name is in parentheses. User and system time are the 12th and 13th field after it.
        let (head, fields) = stat.rsplit_once(')')?;
        let name = head.split_once('(')?.1.to_owned();
        let mut times = fields.split_whitespace().skip(11).take(2);
        let mut time = || times.next()?.parse::<u64>().ok();
        let spent = time()? + time()?;
        Some((task.file_name().into_string().ok()?, name, spent))
    });
    tasks.collect()
}

fn busy_threads(before: &[(String, String, u64)], after: &[(String, String, u64)]) -> String {
    let mut busy: Vec<(u64, &str, u64)> = after
        .iter()
        .map(|(id, name, spent)| {
            let known = before.iter().find(|(known, ..)| known == id);
            let last = known.map_or(0, |(.., spent)| *spent);
            (spent.saturating_sub(last), &**name, *spent)
        })
        .collect();
    busy.sort_by_key(|(now, _, ever)| std::cmp::Reverse((*now, *ever)));
    let mut text = "CPU usage over 1 s, and CPU time since startup\n".to_owned();
    for (now, name, ever) in busy {
        let ever = ever as f64 / 100.0;
        writeln!(text, "{now:>4} %  {ever:>10.2} s  {name}")
            .expect("writing to a String cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_threads_are_sorted_by_cpu_time() {
        let thread = |id: &str, name: &str, spent| (id.to_owned(), name.to_owned(), spent);
        let before = [thread("1", "main", 50), thread("2", "raft", 7)];
        let after = [thread("1", "main", 51), thread("2", "raft", 90)];
        let text = busy_threads(&before, &after);
        let lines: Vec<&str> = text.lines().skip(1).collect();
        assert!(
            lines[0].starts_with("  83 %") && lines[0].ends_with("raft"),
            "{text}"
        );
        assert!(!threads().is_empty());
    }

    #[test]
    fn truncation_keeps_the_end_of_a_long_text() {
        let text = end_of(format!("{}end", "é".repeat(REPORT_FILE_BYTES_MAX)));
        assert!(text.ends_with("end") && text.len() <= REPORT_FILE_BYTES_MAX + 5);
    }
}
