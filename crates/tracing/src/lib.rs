//! The log macros. All other crates of the workspace depend on this crate under the name `tracing`.
//!
//! openraft passes hundreds of debug spans and events for each entry, which cost CPU time even
//! while they are disabled. tracing's feature `max_level_info` removes them at compile time, but it
//! applies to every crate of a binary. The [`debug!`] and [`trace!`] of this crate ignore that
//! limit, so the log filter alone decides about drave's events.
//!
//! `event!`, `enabled!` and spans are not exported, because they would do nothing below `INFO`.

use tracing::callsite::{Callsite, DefaultCallsite};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;

pub use tracing::{Level, Metadata, error, info, warn};

/// Logs an event at the debug level. Takes an optional `target:`, fields and a message.
#[macro_export]
macro_rules! debug {
    ($($event:tt)+) => { $crate::verbose_event!($crate::Level::DEBUG, $($event)+) };
}

/// Like [`debug!`], at the trace level.
#[macro_export]
macro_rules! trace {
    ($($event:tt)+) => { $crate::verbose_event!($crate::Level::TRACE, $($event)+) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! verbose_event {
    ($level:expr, target: $target:expr, $($fields:tt)+) => {{
        use $crate::macro_support as __support;
        // `callsite2!` refers to this name.
        static __CALLSITE: __support::DefaultCallsite = __support::callsite2! {
            name: concat!("event ", file!(), ":", line!()),
            kind: __support::Kind::EVENT,
            target: $target,
            level: $level,
            fields: $($fields)+
        };
        if let Some(metadata) = $crate::enabled_metadata(&__CALLSITE) {
            __support::Event::dispatch(
                metadata,
                &__support::valueset_all!(metadata.fields(), $($fields)+),
            );
        }
    }};
    ($level:expr, $($fields:tt)+) => {
        $crate::verbose_event!($level, target: module_path!(), $($fields)+)
    };
}

#[doc(hidden)]
pub mod macro_support {
    pub use tracing::callsite::DefaultCallsite;
    pub use tracing::metadata::Kind;
    pub use tracing::{Event, callsite2, enabled, valueset_all};
}

/// Returns the metadata of an event, if the log filter selects the event.
#[doc(hidden)]
pub fn enabled_metadata(callsite: &'static DefaultCallsite) -> Option<&'static Metadata<'static>> {
    Some(callsite.metadata()).filter(|metadata| {
        *metadata.level() <= LevelFilter::current()
            && !callsite.interest().is_never()
            && tracing::dispatcher::get_default(|logger| logger.enabled(metadata))
    })
}

/// Whether the log filter selects the errors of the calling module.
#[macro_export]
macro_rules! logs_errors {
    () => {
        $crate::macro_support::enabled!($crate::Level::ERROR)
    };
}

/// Parses a log filter. `EnvFilter`'s own parsers would print a false warning that the debug and
/// trace levels are disabled.
pub fn parse_filter(text: &str) -> Result<EnvFilter, ParseError> {
    let mut directives = text.split(',').filter(|directive| !directive.is_empty());
    directives.try_fold(EnvFilter::default(), |filter, directive| {
        Ok(filter.add_directive(directive.parse()?))
    })
}

#[cfg(test)]
mod tests;
