//! Command-line options.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::plan::Plan;
use crate::workloads;

pub const HELP: &str = "\
Measures raft-once beside etcd, hiqlite and Redis on this machine, and prints Markdown.

  cargo run --release --manifest-path benches/peers/Cargo.toml [-- OPTIONS]

  --only NAME,...  Run only these workloads: loopback, zone, http, footprint, failover, outage,
                   expiring, idempotency, overload, tails, claims [default: all but tails]
  --out DIR        Also save the report as DIR/benchmarks.md
  --chart FILE     Also draw the summary beside etcd, as SVG
  --baseline FILE  Instead, compare CPU per claim in loopback and zone with another build of this
                   program, in 20 turns or --rounds, and print the result
  --quick          Use small sizes, as a smoke test
  --rounds N       Turns per system and client count [default: 5]
  --turn-ms N      Duration of a turn [default: 1500]
  --operations N   End a turn after N claims [default: 5000 in claims]
  --kills N        Raft leaders killed in failover [default: 5]
  --sizes N,...    Cell counts in footprint, ascending [default: 20000,100000]
  --minutes N      Duration of a voter's downtime in tails [default: 10]
  --entries N,...  Map sizes in tails, ascending [default: 1000000]
  --expiring N     Entries that expire together in tails [default: 1000000]
  --events NAME,.. Run only these events of tails: none, follower-restart, leader-restart,
                   leader-kill, expiry, backup, voter-down, empty-voter
  --keep DIR       Keep the cluster of tails in DIR, and continue with it in the next run
  --help           Print this help

ETCD, REDIS and ONCE name the programs etcd, redis-server and once; the default is to search PATH.
A missing system is skipped. benches/peers/README.md says how to install them.
";

const BASELINE_ROUNDS: u32 = 20;

/// The options that take numbers.
const SIZES: [&str; 8] = [
    "--rounds",
    "--turn-ms",
    "--operations",
    "--kills",
    "--sizes",
    "--minutes",
    "--entries",
    "--expiring",
];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    pub quick: bool,
    /// The positive numbers of each option in [`SIZES`] that was given.
    pub sizes: BTreeMap<String, Vec<u32>>,
    pub only: Vec<String>,
    pub events: Vec<String>,
    pub keep: Option<PathBuf>,
    pub out: Option<PathBuf>,
    pub chart: Option<PathBuf>,
    pub baseline: Option<PathBuf>,
    pub help: bool,
}

impl Options {
    pub fn parse(args: &[String]) -> Result<Self> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut value = || args.next().with_context(|| format!("{arg} needs a value"));
            match arg.as_str() {
                "--quick" => options.quick = true,
                "--only" => options.only = value()?.split(',').map(String::from).collect(),
                "--events" => options.events = value()?.split(',').map(String::from).collect(),
                "--keep" => options.keep = Some(std::path::absolute(value()?)?),
                "--out" => options.out = Some(value()?.into()),
                "--chart" => options.chart = Some(value()?.into()),
                "--baseline" => options.baseline = Some(std::path::absolute(value()?)?),
                "--help" | "-h" => options.help = true,
                _ if SIZES.contains(&arg.as_str()) => {
                    options.sizes.insert(arg.clone(), numbers(arg, value()?)?);
                }
                _ => bail!("{arg}: no such option; see --help"),
            }
        }
        for name in &options.only {
            ensure!(
                workloads::names().contains(&name.as_str()),
                "{name}: no such workload; there are {}",
                workloads::names().join(", ")
            );
        }
        for name in &options.events {
            let is_known = workloads::tails::EVENTS.contains(&name.as_str());
            let is_selectable = is_known && name != "voter-return";
            ensure!(is_selectable, "{name}: no such event; see --help");
        }
        let has = |option| options.sizes.contains_key(option);
        let is_for_tails = ["--minutes", "--entries", "--expiring"]
            .into_iter()
            .any(has)
            || options.keep.is_some();
        ensure!(
            !is_for_tails && options.events.is_empty() || options.runs("tails"),
            "--minutes, --entries, --expiring, --events and --keep need --only tails"
        );
        if options.baseline.is_some() {
            let sizes = &mut options.sizes;
            sizes
                .entry("--rounds".into())
                .or_insert(vec![BASELINE_ROUNDS]);
            let has_output = options.out.is_some() || options.chart.is_some();
            let has_other_options = sizes.len() > 1 || options.quick || has_output;
            ensure!(
                !has_other_options && options.only.len() <= options.baseline_workloads().count(),
                "--baseline takes only --rounds, and --only with loopback or zone"
            );
        }
        Ok(options)
    }

    pub fn baseline_workloads(&self) -> impl Iterator<Item = &'static str> {
        ["loopback", "zone"]
            .into_iter()
            .filter(|name| self.runs(name))
    }

    pub fn runs(&self, workload: &str) -> bool {
        if self.only.is_empty() {
            return workload != "tails";
        }
        self.only.iter().any(|name| name == workload)
    }

    pub fn plan(&self) -> Plan {
        let mut plan = if self.quick {
            Plan::quick()
        } else {
            Plan::full()
        };
        for (option, numbers) in &self.sizes {
            let number = numbers[0];
            match option.as_str() {
                "--rounds" => plan.rounds = number as usize,
                "--turn-ms" => plan.within = Duration::from_millis(number.into()),
                "--operations" => {
                    plan.operations = number.into();
                    plan.turn_operations = number.into();
                }
                "--kills" => plan.kills = number as usize,
                "--sizes" => plan.sizes = numbers.iter().copied().map(u64::from).collect(),
                "--minutes" => plan.tails.downtime = number * Duration::from_secs(60),
                "--entries" => {
                    plan.tails.entries = numbers.iter().copied().map(u64::from).collect()
                }
                "--expiring" => plan.tails.expiring = number.into(),
                _ => unreachable!("`parse` accepts only the options in SIZES"),
            }
        }
        plan.tails.events.clone_from(&self.events);
        plan.tails.keep.clone_from(&self.keep);
        plan
    }
}

fn numbers(option: &str, value: &str) -> Result<Vec<u32>> {
    let numbers = value.split(',').map(|word| {
        let number = word.parse().ok().filter(|number| *number > 0);
        number.with_context(|| format!("{option} needs a positive number, not {word:?}"))
    });
    let numbers: Vec<u32> = numbers.collect::<Result<_>>()?;
    ensure!(
        ["--sizes", "--entries"].contains(&option) || numbers.len() == 1,
        "{option} takes one number"
    );
    ensure!(
        numbers.is_sorted_by(|a, b| a < b),
        "{option} needs ascending numbers"
    );
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &str) -> Result<Options> {
        let args: Vec<String> = args.split_whitespace().map(String::from).collect();
        Options::parse(&args)
    }

    #[test]
    fn options_are_parsed_or_rejected() {
        let options = parse("--quick --only http,zone").expect("both workloads exist");
        assert!(options.quick && options.runs("zone") && !options.runs("claims"));
        let options = parse("").expect("none is needed");
        assert!(options.runs("claims") && !options.runs("tails"));
        let options = parse("--kills 3 --sizes 5,7").expect("numbers");
        assert_eq!(options.plan().kills, 3);
        assert_eq!(options.plan().sizes, [5, 7]);
        for wrong in [
            "--only nothing",
            "--only",
            "--fast",
            "--kills",
            "--kills 0",
            "--rounds 1,2",
            "--sizes 7,5",
            "--minutes 5",
            "--entries 5",
            "--only tails --events flood",
            "--update --quick",
            "--baseline old --only http",
            "--baseline old --turn-ms 5",
            "--baseline old --chart a.svg",
            "--chart",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
