//! A subscriber that hides part of a dependency's tracing output from the application's subscriber.

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Dispatch, Event, Metadata, Subscriber};

/// Returns the current subscriber, minus the spans and events that `filter` selects.
pub(crate) fn muting(filter: impl Mute) -> Dispatch {
    Dispatch::new(Filtered {
        inner: tracing::dispatcher::get_default(Dispatch::clone),
        max_level: LevelFilter::current(),
        filter,
    })
}

/// Selects the spans and events to hide.
pub(crate) trait Mute: Send + Sync + 'static {
    /// Returns whether a callsite may ever be muted. tracing caches the result.
    fn may_mute(&self, metadata: &Metadata<'_>) -> bool;

    /// Returns whether a callsite that `may_mute` selects is currently muted.
    fn is_muted(&self, _metadata: &Metadata<'_>) -> bool {
        true
    }
}

struct Filtered<M> {
    inner: Dispatch,
    /// The most verbose level that any subscriber has enabled.
    max_level: LevelFilter,
    filter: M,
}

impl<M: Mute> Subscriber for Filtered<M> {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.filter.may_mute(metadata) {
            // Make tracing call `enabled` each time, because the result of `is_muted` can change.
            Interest::sometimes()
        } else {
            self.inner.register_callsite(metadata)
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_muted = self.filter.may_mute(metadata) && self.filter.is_muted(metadata);
        !is_muted && self.inner.enabled(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.max_level)
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.inner.new_span(span)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.inner.record(span, values);
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.inner.record_follows_from(span, follows);
    }

    fn event(&self, event: &Event<'_>) {
        self.inner.event(event);
    }

    fn enter(&self, span: &Id) {
        self.inner.enter(span);
    }

    fn exit(&self, span: &Id) {
        self.inner.exit(span);
    }

    fn clone_span(&self, id: &Id) -> Id {
        self.inner.clone_span(id)
    }

    fn try_close(&self, id: Id) -> bool {
        self.inner.try_close(id)
    }
}
