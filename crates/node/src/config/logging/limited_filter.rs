//! The layer that decides which log events are written.

use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Context;

use super::output;

/// Filters log events by level and target, and applies the rate limit.
#[derive(Debug)]
pub(super) struct LimitedFilter(pub(super) Targets);

impl<S: Subscriber> Layer<S> for LimitedFilter {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        Layer::<S>::register_callsite(&self.0, metadata)
    }

    fn enabled(&self, metadata: &Metadata<'_>, context: Context<'_, S>) -> bool {
        Layer::enabled(&self.0, metadata, context)
    }

    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        // An operator who enables `debug` for a target gets all of its lines.
        let metadata = event.metadata();
        *metadata.level() >= Level::DEBUG
            || self.0.would_enable(metadata.target(), &Level::DEBUG)
            || output::admits(event)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Layer::<S>::max_level_hint(&self.0)
    }
}
