//! The results table: measurements, limits, targets and status.

use std::fmt::Write as _;

use serde::Serialize;

/// One measurement of one round. Less is better.
#[derive(Debug, Clone)]
pub struct Sample {
    /// What was done and what is counted.
    pub workload: String,
    /// Of `holdfast` and `reference`.
    pub unit: &'static str,
    /// The result of the binary.
    pub holdfast: f64,
    /// The result of a peer in the same round.
    pub reference: Option<f64>,
    /// What the result is judged by.
    pub limits: Limits,
}

/// The limits of a line.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Limits {
    /// The ratio to the previous release must be at most this.
    pub must: f64,
    /// The ratio to the peer, or else the result itself, should be at most this.
    pub aim: f64,
}

/// The median of some rounds, and their range.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Spread {
    /// The median.
    pub median: f64,
    /// The best round.
    pub least: f64,
    /// The worst round.
    pub most: f64,
}

/// One line of the table.
#[derive(Debug, Clone, Serialize)]
pub struct Row {
    /// What was done and what is counted.
    pub workload: String,
    /// Of `holdfast` and `reference`.
    pub unit: &'static str,
    /// Median of all rounds.
    pub holdfast: f64,
    /// The median of the peer, if there is one.
    pub reference: Option<f64>,
    /// The ratios to the peer, or else the results themselves.
    pub figure: Spread,
    /// The ratios to the previous release, if it has run.
    pub against_previous: Option<Spread>,
    /// What the line is judged by.
    #[serde(flatten)]
    pub limits: Limits,
}

impl Limits {
    /// No more CPU time or memory than the previous release, apart from the noise of a run.
    #[must_use]
    pub const fn cost(aim: f64) -> Self {
        Self { must: 1.15, aim }
    }

    /// Like [`Self::cost`], for a latency, which varies more.
    #[must_use]
    pub const fn latency(aim: f64) -> Self {
        Self { must: 1.5, aim }
    }
}

impl Spread {
    fn of(values: impl Iterator<Item = f64>) -> Self {
        let values: Vec<f64> = values.collect();
        Self {
            median: median(&values),
            least: values.iter().copied().fold(f64::INFINITY, f64::min),
            most: values.iter().copied().fold(f64::NEG_INFINITY, f64::max),
        }
    }

    fn describe(self, unit: &str) -> String {
        let [median, least, most] = [self.median, self.least, self.most].map(number);
        format!("{median}{unit} ({least} to {most})")
    }
}

impl Row {
    /// Returns a line for each workload of `own`. Ratios are taken round by round, because the samples of a
    /// round were measured under the same conditions.
    #[must_use]
    pub fn all(own: &[Sample], previous: &[Sample]) -> Vec<Self> {
        let mut rows: Vec<Self> = Vec::new();
        for first in own {
            if rows.iter().any(|row| row.workload == first.workload) {
                continue;
            }
            let is_same = |it: &&Sample| it.workload == first.workload;
            let rounds = || own.iter().filter(is_same);
            let pairs = rounds().zip(previous.iter().filter(is_same));
            let references = Spread::of(rounds().filter_map(|it| it.reference));
            rows.push(Self {
                workload: first.workload.clone(),
                unit: first.unit,
                holdfast: Spread::of(rounds().map(|it| it.holdfast)).median,
                reference: first.reference.map(|_| references.median),
                figure: Spread::of(rounds().map(|it| it.holdfast / it.reference.unwrap_or(1.0))),
                against_previous: (!previous.is_empty())
                    .then(|| Spread::of(pairs.map(|(own, old)| own.holdfast / old.holdfast))),
                limits: first.limits,
            });
        }
        rows
    }

    /// Returns whether the median ratio to the previous release exceeds its limit.
    fn exceeds_limit(&self) -> bool {
        self.against_previous
            .is_some_and(|it| it.median > self.limits.must)
    }

    /// Returns whether the line exceeds its limit and was worse than the previous release in every round, or
    /// has no result. Noise alone often moves a median beyond the limit, but rarely all rounds to one side.
    #[must_use]
    pub fn has_missed(&self) -> bool {
        let Some(ratios) = self.against_previous else {
            return false;
        };
        ratios.median.is_nan() || (self.exceeds_limit() && ratios.least > 1.0)
    }
}

/// The table in Markdown.
#[must_use]
pub fn markdown(rows: &[Row]) -> String {
    let mut text = String::from(
        "| Workload | Holdfast | Reference | Result | Target | Against the previous release | Limit | Status |\n\
         |---|---:|---:|---:|---:|---:|---:|---|\n",
    );
    for row in rows {
        let times = if row.reference.is_some() { "x" } else { "" };
        let with_unit = |value: f64| format!("{} {}", number(value), row.unit);
        let verdict = match row.against_previous {
            None => "not compared",
            Some(_) if row.has_missed() => "**missed**",
            Some(_) if row.exceeds_limit() => "inconclusive",
            Some(_) => "within limit",
        };
        // Writing to a string does not fail.
        let _written = writeln!(
            text,
            "| {} | {} | {} | {} | {}{times} | {} | {}x | {verdict} |",
            row.workload,
            with_unit(row.holdfast),
            row.reference.map(with_unit).unwrap_or_default(),
            row.figure.describe(times),
            row.limits.aim,
            row.against_previous
                .map(|it| it.describe("x"))
                .unwrap_or_default(),
            row.limits.must,
        );
    }
    text
}

/// With about three digits.
pub(crate) fn number(value: f64) -> String {
    if value.abs() < 10.0 {
        format!("{value:.2}")
    } else if value.abs() < 100.0 {
        format!("{value:.1}")
    } else {
        format!("{value:.0}")
    }
}

/// The middle value; the mean of the two middle ones of an even number. Not a number when empty.
#[must_use]
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let upper = sorted.get(sorted.len() / 2).copied();
    let lower = sorted.get(sorted.len().saturating_sub(1) / 2).copied();
    match (lower, upper) {
        (Some(lower), Some(upper)) => f64::midpoint(lower, upper),
        (None, _) | (_, None) => f64::NAN,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle_one() {
        assert!((median(&[3.0, 1.0, 2.0]) - 2.0).abs() < 1e-9);
        assert!((median(&[4.0, 1.0, 2.0, 3.0]) - 2.5).abs() < 1e-9);
        assert!(median(&[]).is_nan());
    }

    fn samples(workload: &str, results: &[f64]) -> Vec<Sample> {
        let sample = |holdfast: &f64| Sample {
            workload: workload.to_owned(),
            unit: "us",
            holdfast: *holdfast,
            reference: Some(10.0),
            limits: Limits::cost(1.0),
        };
        results.iter().map(sample).collect()
    }

    #[test]
    fn only_the_ratio_to_the_previous_release_is_judged_round_by_round() {
        // The machine was slower in later rounds, for both.
        let own = [samples("a", &[20.0, 40.0, 90.0]), samples("b", &[6.0])].concat();
        let previous = [samples("b", &[5.0]), samples("a", &[20.0, 50.0, 30.0])].concat();
        let text = markdown(&Row::all(&own, &previous));
        for line in [
            "| a | 40.0 us | 10.0 us | 4.00x (2.00 to 9.00) | 1x | 1.00x (0.80 to 3.00) | 1.15x | within limit |",
            "| 1.20x (1.20 to 1.20) | 1.15x | **missed** |",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }

    #[test]
    fn a_median_beyond_the_limit_is_inconclusive_if_a_round_was_better() {
        let previous = samples("a", &[10.0; 3]);
        let rows = |results: &[f64]| Row::all(&samples("a", results), &previous);
        assert!(rows(&[10.1, 13.0, 14.0])[0].has_missed());
        assert!(markdown(&rows(&[9.9, 13.0, 14.0])).contains("| inconclusive |"));
    }

    #[test]
    fn a_result_that_is_missing_has_missed_unless_nothing_is_compared() {
        let own = samples("a", &[f64::NAN]);
        assert!(Row::all(&own, &samples("a", &[1.0]))[0].has_missed());
        assert!(!Row::all(&own, &[])[0].has_missed());
    }
}
