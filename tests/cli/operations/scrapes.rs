//! Records what real voters export, and lets `promtool` evaluate the shipped alert rules on it.
//!
//! The rules wait for minutes, so a test scrapes each state once and says how long it lasts.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::support::output::Finished;

pub(super) const SCRAPE_INTERVAL: Duration = Duration::from_secs(30);

/// The value of each series, such as `raft_once_is_voter{network="once",node="a"}`.
#[derive(Clone, Default)]
pub(super) struct Scrape(BTreeMap<String, f64>);

impl Scrape {
    /// Adds the series of the voter with this health port. Returns `None` if it does not respond.
    pub(super) fn with_voter(mut self, addr: &str) -> Option<Self> {
        let response = get(addr, "/metrics")?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();

        for line in response.lines().filter(|it| it.starts_with("raft_once_")) {
            let (series, value) = line.rsplit_once(' ').expect("a series and its value");
            let value: f64 = value.parse().expect("a number");

            // The clock of `promtool` starts at zero.
            let is_time = series.contains("_timestamp_seconds");
            let value = if is_time { value - now } else { value };
            self.0.insert(series.into(), value);
        }
        Some(self)
    }

    /// Returns the sum of the series whose name and labels contain all of `parts`.
    pub(super) fn sum(&self, parts: &[&str]) -> f64 {
        let matches = |series: &str| parts.iter().all(|part| series.contains(part));
        let found = self.0.iter().filter(|(series, _)| matches(series));
        found.map(|(_, value)| value).sum()
    }
}

/// Returns the response of a health port, if its status is 200.
pub(super) fn get(addr: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(addr).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").ok()?;

    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    response.starts_with("HTTP/1.1 200").then_some(response)
}

/// What Prometheus has stored: one scrape for each [`SCRAPE_INTERVAL`].
#[derive(Default)]
pub(super) struct History(Vec<Scrape>);

impl History {
    pub(super) fn hold(&mut self, scrape: Scrape, duration: Duration) {
        let count = duration.as_secs() / SCRAPE_INTERVAL.as_secs();
        self.0.extend(std::iter::repeat_n(scrape, count as usize));
    }

    /// Asserts that exactly these alerts have fired at any time so far.
    #[track_caller]
    pub(super) fn assert_fired(&self, alerts: &[&str]) {
        let interval = SCRAPE_INTERVAL.as_secs();
        let sample = |alert| json!({"labels": format!("{{alertname=\"{alert}\"}}"), "value": 1});
        let test = json!({
            "rule_files": [concat!(env!("CARGO_MANIFEST_DIR"), "/examples/deploy/alerts.yaml")],
            // Between two scrapes, `increase` extrapolates, as it does in a real Prometheus.
            "evaluation_interval": format!("{}s", interval - 5),
            "tests": [{
                "interval": format!("{interval}s"),
                "input_series": self.input_series(),
                "promql_expr_test": [{
                    "expr": "group by (alertname) (max_over_time(ALERTS{alertstate='firing'}[1d]))",
                    "eval_time": format!("{}s", interval * (self.0.len() as u64 - 1)),
                    "exp_samples": alerts.iter().map(sample).collect::<Value>(),
                }],
            }],
        });

        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, test.to_string()).unwrap();
        test_rules(file.path());
    }

    /// Returns the series in the notation of `promtool`. One that a scrape lacks is stale there.
    fn input_series(&self) -> Value {
        let mut columns = BTreeMap::new();
        for (at, scrape) in self.0.iter().enumerate() {
            for (series, value) in &scrape.0 {
                let all_stale = || vec!["stale".to_owned(); self.0.len()];
                columns.entry(series).or_insert_with(all_stale)[at] = value.to_string();
            }
        }

        let columns = columns.into_iter();
        columns
            .map(|(series, values)| json!({"series": series, "values": values.join(" ")}))
            .collect()
    }
}

/// Runs a file of unit tests for rules, and asserts that they pass.
#[track_caller]
pub(super) fn test_rules(file: &Path) {
    let promtool = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("promtool");
    Finished::run(Command::new(promtool).args(["test", "rules"]).arg(file)).expect(0);
}
