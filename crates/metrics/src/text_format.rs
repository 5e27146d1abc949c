//! The two text formats of Prometheus: the classic format and OpenMetrics.
//!
//! Samples are identical in both. OpenMetrics omits `_total` from a counter's metadata lines, and
//! ends with an EOF marker.

use crate::series::SERIES;

/// A text format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextFormat {
    /// Version 0.0.4, which all scrapers support.
    Classic,
    /// Served only to clients that request it.
    OpenMetrics,
}

impl TextFormat {
    /// The format that an `Accept` header selects: the first with the highest weight, as in
    /// Prometheus' own libraries.
    pub fn accepted(accept: &str) -> TextFormat {
        let mut best = (0.0, TextFormat::Classic);
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let format = match parts.next() {
                Some("application/openmetrics-text") => TextFormat::OpenMetrics,
                Some("text/plain") => TextFormat::Classic,
                _ => continue,
            };
            let weight = parts.find_map(|part| part.strip_prefix("q="));
            let weight = weight.map_or(1.0, |weight| weight.parse().unwrap_or(0.0));
            if weight > best.0 {
                best = (weight, format);
            }
        }
        best.1
    }

    /// Value of `Content-Type`.
    pub fn content_type(self) -> &'static str {
        match self {
            TextFormat::Classic => "text/plain; version=0.0.4; charset=utf-8",
            TextFormat::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// Converts the OpenMetrics output of `prometheus-client` to this format.
    pub(crate) fn convert(self, written: String) -> String {
        match self {
            TextFormat::Classic => classic(&written),
            TextFormat::OpenMetrics => written,
        }
    }
}

fn classic(written: &str) -> String {
    let mut text = String::with_capacity(written.len());
    for line in written.lines().filter(|line| *line != "# EOF") {
        match description(line) {
            Some(description) => text.push_str(&description),
            None => text.push_str(line),
        }
        text.push('\n');
    }
    text
}

/// Rewrites a metadata line to use the name of the series' samples.
fn description(line: &str) -> Option<String> {
    let (keyword, rest) = line.split_at_checked("# HELP ".len())?;
    if !["# HELP ", "# TYPE "].contains(&keyword) {
        return None;
    }
    let (family, rest) = rest.split_once(' ')?;
    let series = SERIES.iter().find(|series| series.family() == family)?;
    Some(format!("{keyword}{} {rest}", series.sample_name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openmetrics_is_served_only_on_request() {
        let prometheus_2 = "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        let prometheus_3 = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for accept in [prometheus_2, prometheus_3, "application/openmetrics-text"] {
            assert_eq!(TextFormat::accepted(accept), TextFormat::OpenMetrics);
        }
        for accept in [
            "",
            "*/*",
            "text/plain",
            "text/html, */*; q=0.1",
            "text/plain; version=0.0.4, application/openmetrics-text; q=0.9",
            "application/openmetrics-text;q=0",
            "application/openmetrics-text;q=much",
        ] {
            assert_eq!(
                TextFormat::accepted(accept),
                TextFormat::Classic,
                "{accept}"
            );
        }
    }

    #[test]
    fn the_classic_format_adds_total_to_counter_metadata() {
        let written = "# HELP drave_requests Client requests completed.\n\
                       # TYPE drave_requests counter\n\
                       drave_requests_total{api=\"Fetch\"} 0\n\
                       # HELP drave_replicas_behind Replicas.\n\
                       # TYPE drave_replicas_behind gauge\n\
                       drave_replicas_behind 0\n# EOF\n";
        let classic = TextFormat::Classic.convert(written.to_owned());
        let expected = "# HELP drave_requests_total Client requests completed.\n\
                        # TYPE drave_requests_total counter\n\
                        drave_requests_total{api=\"Fetch\"} 0\n\
                        # HELP drave_replicas_behind Replicas.\n\
                        # TYPE drave_replicas_behind gauge\n\
                        drave_replicas_behind 0\n";
        assert_eq!(classic, expected);
        assert_eq!(TextFormat::OpenMetrics.convert(written.to_owned()), written);
    }
}
