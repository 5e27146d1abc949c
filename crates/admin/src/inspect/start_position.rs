//! Start positions for `drave consume --from` and `drave group reset-offsets`.

use drave_client::{
    ClientError, Cluster, EARLIEST, LATEST, available_offsets, list_offsets, list_offsets_of,
};
use drave_primitives::CollectTree;
use std::collections::BTreeMap;
use std::str::FromStr;

use super::times;

/// A position in each partition of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartPosition {
    /// Log start offset.
    Beginning,
    /// Log end offset.
    End,
    /// An absolute offset, clamped to the log's range; or a timestamp, see [`Self::interpret`].
    Offset(i64),
    /// The given number of offsets before the log end offset.
    Last(i64),
    /// First record with at least this timestamp, in milliseconds since 1970.
    Time(i64),
}

/// The error for text that is not a valid [`StartPosition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected beginning, end, an offset, -N for the last N offsets, or {}",
    times::EXPECTED
)]
pub struct StartPositionError;

impl FromStr for StartPosition {
    type Err = StartPositionError;

    fn from_str(text: &str) -> Result<StartPosition, StartPositionError> {
        let text = text.trim();
        match (text, text.parse::<i64>()) {
            ("beginning" | "earliest" | "start" | "oldest", _) => Ok(StartPosition::Beginning),
            ("end" | "latest" | "newest", _) => Ok(StartPosition::End),
            (_, Ok(offset @ 0..)) if !text.starts_with('-') => Ok(StartPosition::Offset(offset)),
            (_, Ok(last)) => Ok(StartPosition::Last(last.saturating_neg())),
            _ => times::time(text)
                .map(StartPosition::Time)
                .map_err(|_| StartPositionError),
        }
    }
}

impl StartPosition {
    /// Reads a number as a time if it has the digits of a timestamp in milliseconds, and is far
    /// beyond all of these log end offsets.
    #[must_use]
    pub fn interpret(self, ends: &BTreeMap<i32, i64>) -> StartPosition {
        match self {
            StartPosition::Offset(number)
                if times::TIMESTAMPS_MS.contains(&number)
                    && ends.values().all(|end| *end < number / 2) =>
            {
                StartPosition::Time(number)
            }
            other => other,
        }
    }

    /// Resolves the position to an offset in each partition, or `only` in some. The other
    /// partitions then need no leader.
    pub async fn offsets(
        self,
        cluster: &Cluster,
        topic: &str,
        only: Option<&[i32]>,
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        self.resolve(|timestamp| async move {
            match only {
                Some(partitions) => list_offsets_of(cluster, topic, partitions, timestamp).await,
                None => list_offsets(cluster, topic, timestamp).await,
            }
        })
        .await
    }

    /// Like [`Self::offsets`], but omits partitions whose leaders do not respond.
    pub async fn available_offsets(
        self,
        cluster: &Cluster,
        topic: &str,
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        self.resolve(|timestamp| available_offsets(cluster, topic, timestamp))
            .await
    }

    /// Resolves the position with `list`, which returns the offsets for a ListOffsets timestamp.
    pub async fn resolve<F>(
        self,
        list: impl Fn(i64) -> F,
    ) -> Result<BTreeMap<i32, i64>, ClientError>
    where
        F: Future<Output = Result<BTreeMap<i32, i64>, ClientError>>,
    {
        let position = match self {
            StartPosition::Offset(number) if times::TIMESTAMPS_MS.contains(&number) => {
                self.interpret(&list(LATEST).await?)
            }
            other => other,
        };
        let first = match position {
            StartPosition::Beginning => return list(EARLIEST).await,
            StartPosition::End => return list(LATEST).await,
            _ => list(EARLIEST).await?,
        };
        // An end that is listed after the time could be beyond a record that has just arrived.
        let end = list(LATEST).await?;
        let wanted = match position {
            // Negative timestamps have special meanings in ListOffsets.
            StartPosition::Time(time) => Some(list(time.max(0)).await?),
            _ => None,
        };
        let offset = |(partition, end): (i32, i64)| {
            let first = (*first.get(&partition)?).min(end);
            let offset = match position {
                StartPosition::Offset(offset) => offset,
                StartPosition::Last(count) => end.saturating_sub(count),
                _ => match *wanted.as_ref()?.get(&partition)? {
                    // No record has a timestamp at or after the requested time.
                    ..0 => end,
                    offset => offset,
                },
            };
            Some((partition, offset.clamp(first, end)))
        };
        Ok(end.into_iter().filter_map(offset).collect_tree())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_position_is_a_keyword_an_offset_a_count_or_a_time() {
        for (text, start) in [
            ("beginning", StartPosition::Beginning),
            ("latest", StartPosition::End),
            ("start", StartPosition::Beginning),
            ("newest", StartPosition::End),
            ("s@1500", StartPosition::Time(1_500)),
            ("0", StartPosition::Offset(0)),
            ("120", StartPosition::Offset(120)),
            ("-10", StartPosition::Last(10)),
            ("-0", StartPosition::Last(0)),
            ("1970-01-01T00:00:01Z", StartPosition::Time(1_000)),
        ] {
            assert_eq!(text.parse(), Ok(start));
        }
        assert!("soon".parse::<StartPosition>().is_err());
    }

    #[tokio::test]
    async fn a_time_never_skips_a_record_that_arrives_between_the_requests() {
        for arrival in 0..=3 {
            let requests = std::cell::Cell::new(0);
            let list = |timestamp: i64| {
                let has_arrived = requests.replace(requests.get() + 1) >= arrival;
                let offset = match timestamp {
                    EARLIEST => 0,
                    LATEST => 5 + i64::from(has_arrived),
                    _ if has_arrived => 5,
                    _ => -1,
                };
                std::future::ready(Ok(BTreeMap::from([(0, offset)])))
            };
            let offsets = StartPosition::Time(1).resolve(list).await.unwrap();
            assert_eq!(offsets[&0], 5, "after {arrival} requests");
        }
    }

    #[test]
    fn a_number_is_a_timestamp_only_if_no_log_is_nearly_that_long() {
        let ms = 1_797_530_400_000;
        let read = |number: i64, end: i64| {
            StartPosition::Offset(number).interpret(&BTreeMap::from([(0, 0), (1, end)]))
        };
        assert_eq!(read(ms, 15), StartPosition::Time(ms));
        assert_eq!(read(ms, ms - 1), StartPosition::Offset(ms));
        assert_eq!(read(99, 15), StartPosition::Offset(99));
    }
}
