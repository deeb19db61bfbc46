//! Handles that forward each update to versions 0.24 and 0.25 of the `metrics` facade.
//!
//! Each version has its own global recorder, and a program may have installed either. The handle of
//! a version without a recorder is a no-op, which costs an update one branch.

/// Evaluates an expression once for each version, with `$facade` as the name of its crate, and
/// returns both results.
macro_rules! with_each_version {
    ($facade:ident => $expression:expr) => {
        (
            {
                use ::metrics as $facade;
                $expression
            },
            {
                use ::metrics_025 as $facade;
                $expression
            },
        )
    };
}

/// The name and the labels of one series.
pub(super) struct Key {
    pub(super) name: &'static str,
    /// The description of the metric, unless the recorders already have it.
    pub(super) description: Option<&'static str>,
    pub(super) labels: Vec<(&'static str, String)>,
}

pub(super) struct CounterPair(::metrics::Counter, ::metrics_025::Counter);
pub(super) struct GaugePair(::metrics::Gauge, ::metrics_025::Gauge);
pub(super) struct HistogramPair(::metrics::Histogram, ::metrics_025::Histogram);

/// Implements the registration of a pair of handles with these methods of the facade's recorder.
macro_rules! impl_registration {
    ($pair:ident, $describe:ident, $register:ident) => {
        impl $pair {
            /// Gives the current recorders the description and the unit of a metric.
            pub(super) fn describe(name: &'static str, description: &'static str) {
                with_each_version!(facade => facade::with_recorder(|recorder| {
                    let unit = if name.ends_with("_bytes") {
                        facade::Unit::Bytes
                    } else if name.contains("_seconds") {
                        facade::Unit::Seconds
                    } else {
                        facade::Unit::Count
                    };

                    let name = facade::KeyName::from_const_str(name);
                    recorder.$describe(name, Some(unit), description.into());
                }));
            }

            /// Registers a series with the current recorders.
            pub(super) fn register(key: &Key) -> Self {
                if let Some(description) = key.description {
                    Self::describe(key.name, description);
                }

                let (older, newer) = with_each_version!(facade => {
                    static METADATA: facade::Metadata<'static> =
                        facade::Metadata::new("raft_once", facade::Level::INFO, None);

                    let labels = Vec::from_iter(key.labels.iter().map(facade::Label::from));
                    let key = facade::Key::from_parts(key.name, labels);
                    facade::with_recorder(|recorder| recorder.$register(&key, &METADATA))
                });
                Self(older, newer)
            }
        }
    };
}

impl_registration!(CounterPair, describe_counter, register_counter);
impl_registration!(GaugePair, describe_gauge, register_gauge);
impl_registration!(HistogramPair, describe_histogram, register_histogram);

impl CounterPair {
    pub(super) fn increment(&self, amount: u64) {
        self.0.increment(amount);
        self.1.increment(amount);
    }
}

impl GaugePair {
    pub(super) fn increment(&self, amount: f64) {
        self.0.increment(amount);
        self.1.increment(amount);
    }

    pub(super) fn decrement(&self, amount: f64) {
        self.0.decrement(amount);
        self.1.decrement(amount);
    }
}

impl HistogramPair {
    pub(super) fn record(&self, value: f64) {
        self.0.record(value);
        self.1.record(value);
    }
}

/// Runs `register` as if the program had no recorder, so that its handles export nothing.
pub(super) fn without_recorders<T>(register: impl FnOnce() -> T) -> T {
    let _guards = with_each_version!(facade => {
        facade::set_default_local_recorder(&facade::NoopRecorder)
    });
    register()
}
