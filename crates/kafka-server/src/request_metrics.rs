//! Counts, sizes and durations of completed requests, by API.
//!
//! Each connection's task updates the metrics with a few relaxed atomic additions per request. An
//! update takes no lock and does no work per record.

use std::sync::atomic::{AtomicU64, Ordering};

use drave_protocol::api_key::ApiKey;
use drave_protocol::api_versions::APIS;
use drave_storage::{DurationCounts, DurationHistogram};

use super::CompletedRequest;
use super::error_counts::ErrorCounts;
use super::refused_clients::RefusedClients;

#[derive(Debug, Default)]
struct Counters {
    request_bytes: AtomicU64,
    response_bytes: AtomicU64,
    durations: DurationHistogram,
}

/// Request sizes, durations and errors by API, since the broker started.
#[derive(Debug)]
pub struct RequestMetrics {
    /// The counters of each API, in the order of [`APIS`].
    counters: Vec<Counters>,
    /// Error codes in responses.
    pub errors: ErrorCounts,
    /// The clients that have sent an unsupported request version.
    pub refused_clients: RefusedClients,
}

/// Totals of one API since the broker started.
#[derive(Clone, Debug)]
pub struct ApiRequestMetrics {
    /// The API that the totals belong to.
    pub api: ApiKey,
    /// Total size of the requests, including length prefixes and headers.
    pub request_bytes: u64,
    /// Total size of the responses, including length prefixes and headers.
    pub response_bytes: u64,
    /// Times from reading a request's last byte to queuing its response.
    pub durations: DurationCounts,
}

impl Default for RequestMetrics {
    fn default() -> RequestMetrics {
        RequestMetrics {
            counters: APIS.iter().map(|_| Counters::default()).collect(),
            errors: ErrorCounts::default(),
            refused_clients: RefusedClients::default(),
        }
    }
}

impl RequestMetrics {
    /// Adds a request to the totals of its API. Ignores APIs that the broker does not serve.
    pub fn count(&self, request: &CompletedRequest) {
        let position = (APIS.iter()).position(|api| api.key as i16 == request.api_key);
        let Some(counters) = position.map(|position| &self.counters[position]) else {
            return;
        };
        let add = |counter: &AtomicU64, bytes: usize| {
            counter.fetch_add(bytes as u64, Ordering::Relaxed);
        };
        add(&counters.request_bytes, request.request_bytes);
        add(&counters.response_bytes, request.response_bytes);
        counters.durations.observe(request.duration);
    }

    /// Returns the totals of every served API, including those without requests.
    pub fn by_api(&self) -> Vec<ApiRequestMetrics> {
        let counted = APIS.iter().zip(&self.counters);
        counted
            .map(|(api, counters)| ApiRequestMetrics {
                api: api.key,
                request_bytes: counters.request_bytes.load(Ordering::Relaxed),
                response_bytes: counters.response_bytes.load(Ordering::Relaxed),
                durations: counters.durations.counts(),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_request_is_counted_under_its_api_and_unknown_apis_are_ignored() {
        let requests = RequestMetrics::default();
        for api_key in [ApiKey::Fetch as i16, ApiKey::Fetch as i16, i16::MAX, -1] {
            requests.count(&CompletedRequest {
                api_key,
                request_bytes: 10,
                response_bytes: 300,
                duration: Duration::from_millis(250),
            });
        }
        let counted = requests.by_api();
        assert_eq!(counted.len(), APIS.len());
        for counted in counted {
            let times = if counted.api == ApiKey::Fetch { 2 } else { 0 };
            assert_eq!(counted.durations.count(), times, "{:?}", counted.api);
            assert_eq!(counted.request_bytes, 10 * times);
            assert_eq!(counted.response_bytes, 300 * times);
            let seconds = 0.25 * times as f64;
            assert!((counted.durations.sum_seconds - seconds).abs() < 1e-9);
        }
    }
}
