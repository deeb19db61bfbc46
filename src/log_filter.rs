//! A subscriber that withholds part of a dependency's tracing output from the program's subscriber.

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Dispatch, Event, Metadata, Subscriber};

/// Returns the current subscriber, minus the spans and events that `mutes` selects.
pub(crate) fn muting(mutes: impl Mute) -> Dispatch {
    Dispatch::new(Filtered {
        inner: tracing::dispatcher::get_default(Dispatch::clone),
        hint: LevelFilter::current(),
        mutes,
    })
}

pub(crate) trait Mute: Send + Sync + 'static {
    /// Returns whether a callsite may ever be muted. tracing caches the answer.
    fn may_mute(&self, metadata: &Metadata<'_>) -> bool;

    /// Returns whether such a callsite is muted now.
    fn is_muted(&self, _metadata: &Metadata<'_>) -> bool {
        true
    }
}

struct Filtered<M> {
    inner: Dispatch,
    /// The most verbose level that is listened to.
    hint: LevelFilter,
    mutes: M,
}

impl<M: Mute> Subscriber for Filtered<M> {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.mutes.may_mute(metadata) {
            Interest::sometimes()
        } else {
            self.inner.register_callsite(metadata)
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_muted = self.mutes.may_mute(metadata) && self.mutes.is_muted(metadata);
        !is_muted && self.inner.enabled(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.hint)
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
