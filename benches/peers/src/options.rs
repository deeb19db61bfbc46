//! Command-line options.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::plan::Plan;
use crate::workloads;

pub const HELP: &str = "\
Measures raft-once beside etcd, hiqlite, mosaik and Redis on this machine.

  cargo run --release --manifest-path benches/peers/Cargo.toml [-- OPTIONS]

  --only NAME,...  Run only these workloads: loopback, zone, http, footprint, failover, expiring,
                   idempotency, overload, concurrency, steady, burst, claims, idle, opening, many,
                   slots, reads [default: all but steady]
  --update         With --only, rewrite those workloads' sections of docs/benchmarks.md
  --out DIR        Where benchmarks.md and its charts go [default: docs/; with --quick, or --only
                   without --update, peers-report/ in the target directory]
  --baseline FILE  Instead, compare CPU per claim in loopback and zone with another build of this
                   program, in 20 turns or --rounds, and print the result
  --quick          Use small sizes, as a smoke test
  --rounds N       Turns per system and client count [default: 5]
  --turn-ms N      Duration of a turn [default: 1500]
  --operations N   End a turn after N claims [default: 5000 in claims and many]
  --kills N        Raft leaders killed in failover [default: 5]
  --sizes N,...    Cell counts in footprint, ascending [default: 20000,100000]
  --cells N        Cells in many [default: 100000]
  --slots N        Map entries in slots and burst [default: 100000]
  --minutes N      Duration of steady [default: 20]
  --help           Print this help

ETCD, REDIS and ONCE name the programs etcd, redis-server and once; the default is to search PATH.
A missing system is skipped. benches/peers/README.md says how to install them.
";

const BASELINE_ROUNDS: u32 = 20;

const ROUNDS_OF: &[&str] = &[
    "loopback",
    "zone",
    "http",
    "expiring",
    "idempotency",
    "claims",
    "many",
    "opening",
    "reads",
];
const TURNS_OF: &[&str] = &[
    "loopback",
    "zone",
    "http",
    "expiring",
    "idempotency",
    "claims",
    "many",
];

/// The options that take numbers, each with the workloads that it affects.
const SIZES: [(&str, &[&str]); 8] = [
    ("--rounds", ROUNDS_OF),
    ("--turn-ms", TURNS_OF),
    ("--operations", TURNS_OF),
    ("--kills", &["failover"]),
    ("--sizes", &["footprint"]),
    ("--cells", &["many"]),
    ("--slots", &["slots", "burst"]),
    ("--minutes", &["steady"]),
];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    pub quick: bool,
    pub update: bool,
    /// The positive numbers of each option in [`SIZES`] that was given.
    pub sizes: BTreeMap<String, Vec<u32>>,
    pub only: Vec<String>,
    pub out: Option<PathBuf>,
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
                "--update" => options.update = true,
                "--only" => options.only = value()?.split(',').map(String::from).collect(),
                "--out" => options.out = Some(value()?.into()),
                "--baseline" => options.baseline = Some(std::path::absolute(value()?)?),
                "--help" | "-h" => options.help = true,
                _ if SIZES.iter().any(|(name, _)| name == arg) => {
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
        ensure!(
            !options.update || !(options.quick || options.out.is_some()),
            "--update writes to docs/, so it excludes --quick and --out"
        );
        ensure!(
            !options.sizes.contains_key("--minutes") || options.runs("steady"),
            "--minutes needs --only steady"
        );
        if options.baseline.is_some() {
            let sizes = &mut options.sizes;
            sizes
                .entry("--rounds".into())
                .or_insert(vec![BASELINE_ROUNDS]);
            let has_other_options =
                sizes.len() > 1 || options.quick || options.update || options.out.is_some();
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
            return workload != "steady";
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
                "--cells" => plan.many_cells = number.into(),
                "--slots" => plan.many_slots = number.into(),
                "--minutes" => plan.steady.intervals = number,
                _ => unreachable!("`parse` accepts only the options in SIZES"),
            }
        }
        plan
    }

    /// Returns the directory of the page. A partial run changes docs/ only with `--update`.
    pub fn folder(&self) -> Result<PathBuf> {
        if let Some(out) = &self.out {
            return Ok(out.clone());
        }
        if self.quick || !(self.only.is_empty() || self.update) {
            let program = std::env::current_exe()?;
            let target = program.parent().and_then(Path::parent);
            return Ok(target
                .context("a program in a folder")?
                .join("peers-report"));
        }
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
        Ok(root.canonicalize()?)
    }

    /// Returns the command that repeats one workload of this run.
    pub fn command(&self, workload: &str) -> String {
        let features = match (cfg!(feature = "hiqlite"), cfg!(feature = "mosaik")) {
            (true, true) => "",
            (true, false) => " --no-default-features --features hiqlite",
            (false, true) => " --no-default-features --features mosaik",
            (false, false) => " --no-default-features",
        };
        let mut command = format!(
            "cargo run --release{features} --manifest-path benches/peers/Cargo.toml -- \\\n    \
             --only {workload}"
        );
        if self.quick {
            command += " --quick";
        }
        for (option, _) in SIZES.iter().filter(|(_, of)| of.contains(&workload)) {
            if let Some(numbers) = self.sizes.get(*option) {
                let numbers: Vec<String> = numbers.iter().map(u32::to_string).collect();
                command += &format!(" {option} {}", numbers.join(","));
            }
        }
        command
    }
}

fn numbers(option: &str, value: &str) -> Result<Vec<u32>> {
    let numbers = value.split(',').map(|word| {
        let number = word.parse().ok().filter(|number| *number > 0);
        number.with_context(|| format!("{option} needs a positive number, not {word:?}"))
    });
    let numbers: Vec<u32> = numbers.collect::<Result<_>>()?;
    ensure!(
        option == "--sizes" || numbers.len() == 1,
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
    fn options_are_understood_or_refused() {
        let options = parse("--quick --only idle,reads").expect("both are there");
        assert!(options.quick && options.runs("reads") && !options.runs("claims"));
        assert!(options.command("idle").ends_with("--only idle --quick"));
        let options = parse("").expect("none is needed");
        assert!(options.runs("claims") && !options.runs("steady"));
        let options = parse("--cells 1000000 --sizes 5,7").expect("numbers");
        assert_eq!(options.plan().many_cells, 1_000_000);
        assert_eq!(options.plan().sizes, [5, 7]);
        assert!(options.command("many").ends_with("many --cells 1000000"));
        for wrong in [
            "--only nothing",
            "--only",
            "--fast",
            "--cells",
            "--cells 0",
            "--slots 0",
            "--rounds 1,2",
            "--sizes 7,5",
            "--minutes 5",
            "--update --quick",
            "--baseline old --only http",
            "--baseline old --turn-ms 5",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
