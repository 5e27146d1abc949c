//! The web console: a page that shows the cluster in a browser, and the JSON API behind it.
//!
//! - [`api`] serves `/api/v1`, the page's only source of data.
//! - [`changes`] serves the mutating requests, if they are enabled.
//! - [`history`] and [`lag_history`] keep the samples for the charts.
//! - [`response_cache`] shares one response among identical requests.
//!
//! Any broker's console covers the whole cluster. [`drave_broker::envelope`] forwards requests to
//! the other brokers with the user's principal, so ACLs are enforced as for Kafka clients.

mod api;
mod changes;
mod cursor;
mod encoding;
mod error;
mod export;
mod expression;
mod filter;
#[cfg(test)]
mod fuzz_tests;
mod history;
mod hosts;
mod lag_history;
mod limits;
mod line_diff;
mod member_counts;
mod outcomes;
mod page;
mod paging;
mod record_counts;
mod record_view;
mod records;
mod response_cache;
mod schemas;

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::routing::get;
use drave_broker::broker::Broker;
use drave_config::Config;
use drave_config::listeners::{self, Listener};
use drave_http::http_server::Access;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tracing::warn;

use self::history::History;
use self::hosts::RejectedRequests;
use self::lag_history::LagHistory;
use self::response_cache::ResponseCache;
use self::schemas::Schemas;
use crate::limits::CONSOLE_SEARCHES_MAX;

/// The state that the request handlers share.
#[derive(Clone)]
struct Console {
    broker: Arc<Broker>,
    cache: Arc<ResponseCache>,
    forged: Arc<RejectedRequests>,
    /// Limits the number of concurrent record searches, encodings and schema diffs.
    searches: Arc<Semaphore>,
    /// The registry of `console.schema.registry.url`, if that is set.
    external_schemas: Schemas,
}

/// Returns why the console is disabled, or `None` if it is enabled. To protect the data, the
/// console may run without authentication only if Kafka clients also need no authentication.
fn disabled_reason(config: &Config, has_sasl: bool, is_loopback: bool) -> Option<&'static str> {
    let listeners = listeners::of(config).unwrap_or_default();
    match config.console_enable {
        Some(false) => Some("console.enable is false"),
        wanted if !has_sasl && listeners.iter().any(Listener::authenticates_clients) => {
            let why = "Kafka clients must authenticate but HTTP clients need not: change \
                       http.security.protocol";
            if wanted.is_some() {
                warn!(reason = why, "the console is disabled");
            }
            Some(why)
        }
        None if !has_sasl && !is_loopback => Some(
            "anyone who can reach this port could read all records without authentication; to \
             allow that, set console.enable = true (DRAVE_CONSOLE_ENABLE=true)",
        ),
        _ => None,
    }
}

/// The console of a broker.
pub struct Started {
    /// The HTTP routes. A disabled console serves only the reason why it is disabled.
    pub router: Router,
    /// The tasks that sample metrics and lag, which other brokers' consoles use too.
    pub tasks: [JoinHandle<()>; 2],
    /// Counts of requests refused for their `Origin` or `Host` header, for the metrics.
    pub forged: Arc<RejectedRequests>,
}

/// Starts this broker's console, and registers the peer services that other consoles query.
pub fn start(broker: &Arc<Broker>, access: &Access, is_loopback: bool) -> anyhow::Result<Started> {
    let forged = Arc::<RejectedRequests>::default();
    let router = match disabled_reason(
        &broker.config,
        access.requires_authentication(),
        is_loopback,
    ) {
        None => routes(broker, &forged)?,
        Some(why) => {
            let disabled = (
                StatusCode::NOT_FOUND,
                format!("The console is disabled on this broker: {why}\n"),
            );
            Router::new().route("/", get(|| async { disabled }))
        }
    };
    let (history, lags) = (Arc::<History>::default(), Arc::<LagHistory>::default());
    history::serve(&broker.raft, &history);
    lag_history::serve(&broker.raft, &lags);
    record_counts::serve(broker);
    let tasks = [
        tokio::spawn(history.sample(broker.clone())),
        tokio::spawn(lags.sample(broker.clone())),
    ];
    Ok(Started {
        router,
        tasks,
        forged,
    })
}

fn routes(broker: &Arc<Broker>, forged: &Arc<RejectedRequests>) -> anyhow::Result<Router> {
    let console = Console {
        broker: broker.clone(),
        cache: Arc::default(),
        forged: forged.clone(),
        searches: Arc::new(Semaphore::new(CONSOLE_SEARCHES_MAX)),
        external_schemas: Schemas::of(&broker.config, schemas::parser(broker))?,
    };
    let check = from_fn_with_state(console.clone(), hosts::check);
    let renew = from_fn_with_state(console.clone(), response_cache::renew);
    let router = api::routes()
        .merge(changes::routes().layer(renew))
        .merge(page::routes())
        .layer(check);
    Ok(router.with_state(console))
}
