//! The definition of a metric: its name, type and description.

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum MetricType {
    /// A value that only increases. Its name ends in `_total`.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// A distribution with these bucket bounds. The last word of its name is the unit.
    Histogram(&'static [f64]),
}

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Metric {
    /// The full name, as shown in `/metrics`.
    pub(crate) name: &'static str,
    /// Counter, gauge, or histogram with its bucket bounds.
    pub(crate) metric_type: MetricType,
    /// The description in the `# HELP` line.
    pub(crate) help: &'static str,
}

/// Latency buckets from 50 µs (half an fsync on a fast disk) to 10 s (a failing disk).
pub(super) const SECONDS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5,
    1.0, 2.5, 5.0, 10.0,
];
/// Batch size buckets from 1 (no batching) to more than a batch should hold.
pub(super) const ENTRIES: &[f64] = &[
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1_024.0,
];

/// Defines a constant with the name of each metric, and `TABLE` with a row for each.
macro_rules! declare_metrics {
    ($(
        $constant:ident: $kind:ident $(($bounds:expr))? = $name:literal [$($label:literal),*],
        $help:literal;
    )*) => {
        $(
            #[doc = concat!($help $(, " Label `", $label, "`.")*)]
            pub(crate) const $constant: &str = $name;
        )*

        /// All declared metrics.
        pub(crate) const TABLE: &[Metric] = &[$(Metric {
            name: $constant,
            metric_type: MetricType::$kind $(($bounds))?,
            help: $help,
        }),*];
    };
}
pub(super) use declare_metrics;
