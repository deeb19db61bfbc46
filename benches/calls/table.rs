//! The results as a Markdown table, with a line for each row at both of its sizes.

use std::time::Duration;

use anyhow::Result;

use crate::harness::format;
use crate::harness::samples::Samples;
use crate::row::{Bound, Cost, Outcome, Via};
use crate::subjects::Subject;

#[derive(Default)]
pub struct Table {
    /// The CPU time of a plain claim in each cluster of the run.
    units: Samples,
    lines: Vec<Line>,
    /// The subjects that failed outside their rows.
    failures: Vec<String>,
}

struct Line {
    subject: &'static Subject,
    via: Via,
    call: &'static str,
    bound: Bound,
    /// At the usual and at the large size.
    costs: [Option<Result<Cost>>; 2],
}

impl Table {
    pub fn add_unit(&mut self, cpu_time: Duration) {
        self.units.record(cpu_time);
    }

    /// Adds the rows of a subject at one size, and the result of the subject itself.
    pub fn add(
        &mut self,
        subject: &'static Subject,
        size: usize,
        outcomes: Vec<Outcome>,
        result: Result<()>,
    ) {
        if let Err(error) = result {
            let (name, unit) = (subject.name, subject.unit);
            self.failures
                .push(format!("`{name}` failed at {size} {unit}: {error:#}"));
        }

        for Outcome {
            via,
            call,
            bound,
            cost,
        } in outcomes
        {
            let existing = self.lines.iter().position(|line| {
                (line.subject.name, line.via, line.call) == (subject.name, via, call)
            });
            let index = existing.unwrap_or_else(|| {
                let costs = [None, None];
                self.lines.push(Line {
                    subject,
                    via,
                    call,
                    bound,
                    costs,
                });
                self.lines.len() - 1
            });
            self.lines[index].costs[usize::from(size == subject.sizes[1])] = Some(cost);
        }
    }

    pub fn has_failures(&self) -> bool {
        !self.failures.is_empty() || self.lines.iter().any(|line| line.error().is_some())
    }

    pub fn print(&self, seed: u64) {
        let Some(unit) = self.units.median() else {
            return eprintln!("no subject matches; they are listed in benches/calls/subjects");
        };
        println!(
            "A claim is {} of CPU time. `BENCH_SEED={seed}` repeats the inputs.\n",
            format::duration(unit)
        );

        println!("| Subject | Size | Call | Via | Claims | Latency | Growth | Beyond its bound |");
        println!("|---|---|---|---|--:|--:|--:|---|");
        for line in &self.lines {
            let [usual, large] = line.subject.sizes.map(format::count);
            println!(
                "| {} | {usual} → {large} {} | {} | {} | {} | {} | {} | {} |",
                line.subject.name,
                line.subject.unit,
                line.call,
                line.via,
                line.at_both_sizes(|cost| line.describe_cpu_time(cost, unit)),
                line.at_both_sizes(|cost| format::duration(cost.latency)),
                line.growth().map_or("-".into(), format::times),
                line.violation(unit)
                    .map_or(String::new(), |text| format!("**{text}**")),
            );
        }

        let beyond = self.lines.iter().filter_map(|line| line.violation(unit));
        println!(
            "\n{} of {} rows are beyond their bounds.",
            beyond.count(),
            self.lines.len()
        );
        for failure in &self.failures {
            println!("\n{failure}");
        }
    }
}

impl Line {
    fn cost(&self, index: usize) -> Option<&Cost> {
        self.costs[index].as_ref()?.as_ref().ok()
    }

    fn error(&self) -> Option<&anyhow::Error> {
        self.costs
            .iter()
            .flatten()
            .find_map(|cost| cost.as_ref().err())
    }

    fn growth(&self) -> Option<f64> {
        Some(
            self.cost(1)?
                .cpu_time
                .div_duration_f64(self.cost(0)?.cpu_time),
        )
    }

    fn at_both_sizes(&self, describe: impl Fn(&Cost) -> String) -> String {
        let both = [0, 1].map(|index| self.cost(index).map_or("-".into(), &describe));
        both.join(" → ")
    }

    fn describe_cpu_time(&self, cost: &Cost, unit: Duration) -> String {
        match self.bound {
            Bound::CoreShare(_) => format!("{} of a core", format::percent(core_share(cost))),
            _ => format::digits(cost.cpu_time.div_duration_f64(unit)),
        }
    }

    /// Says how this line is beyond its bound, if it is.
    fn violation(&self, unit: Duration) -> Option<String> {
        if let Some(error) = self.error() {
            return Some(format!("{error:#}").replace(['|', '\n'], " "));
        }

        let (large, [usual_size, large_size]) = (self.cost(1)?, self.subject.sizes);
        let growth_max = match self.bound {
            Bound::CoreShare(max) => {
                let added = core_share(large) - core_share(self.cost(0)?);
                return (added >= max).then(|| format!("adds over {}", format::percent(max)));
            }
            Bound::Claims(max) if large.cpu_time.div_duration_f64(unit) >= max => {
                return Some(format!("over {max} claims"));
            }
            Bound::Claims(_) | Bound::Constant => 2.0,
            Bound::Linear => 1.5 * large_size as f64 / usual_size as f64,
        };
        (self.growth()? > growth_max).then(|| format!("over {growth_max}×"))
    }
}

fn core_share(cost: &Cost) -> f64 {
    cost.cpu_time.div_duration_f64(cost.latency)
}
