//! The table at the top of the page. Its last column names the workload that owns each row.

use std::time::Duration;

use super::format;
use super::section::{Section, Table};
use crate::workloads;

/// A figure that may be missing, because its system was skipped.
#[derive(Debug, Clone, Default)]
pub struct Quantity(Option<(f64, String)>);

impl Quantity {
    pub fn duration(duration: Option<Duration>) -> Self {
        Self(duration.map(|duration| (duration.as_secs_f64(), format::duration(duration))))
    }

    pub fn rate(rate: Option<f64>) -> Self {
        Self(rate.map(|rate| (rate, format::rate(rate))))
    }

    pub fn bytes(bytes: Option<f64>) -> Self {
        Self(bytes.map(|bytes| (bytes, format::bytes(bytes))))
    }

    pub fn shown(&self) -> String {
        self.0.as_ref().map_or("-".into(), |(_, text)| text.clone())
    }

    pub fn ratio_to(&self, other: &Self) -> String {
        match (&self.0, &other.0) {
            (Some((this, _)), Some((other, _))) if *other > 0.0 => format::times(this / other),
            _ => "-".into(),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Headline {
    pub what: String,
    /// raft-once with clients in another process, as etcd's are.
    pub ours: Quantity,
    pub etcd: Quantity,
    /// raft-once with clients in a voter.
    pub embedded: Quantity,
}

/// Returns the table `old` with the rows of `workload` replaced by those of `sections`.
pub fn merge(old: &str, workload: &str, sections: &[Section]) -> String {
    let header = [
        "",
        "raft-once",
        "etcd",
        "Ratio",
        "Embedded",
        "Ratio",
        "Workload",
    ];
    let mut table = Table::new(&header).to_markdown();
    for name in workloads::names() {
        if name == workload {
            table.extend(sections.iter().flat_map(|section| rows(name, section)));
        } else {
            let link = format!("| [`{name}`](#");
            let kept = old.lines().filter(|line| line.contains(&link));
            table.extend(kept.map(|line| format!("{line}\n")));
        }
    }
    table
}

fn rows(workload: &str, section: &Section) -> Vec<String> {
    let link = format!("[`{workload}`](#{})", anchor(&section.title));
    let rows = section.headlines.iter().map(|row| {
        let cells = [
            row.what.clone(),
            row.ours.shown(),
            row.etcd.shown(),
            row.ours.ratio_to(&row.etcd),
            row.embedded.shown(),
            row.embedded.ratio_to(&row.etcd),
            link.clone(),
        ];
        format!("| {} |\n", cells.join(" | "))
    });
    rows.collect()
}

/// Returns the anchor that GitHub gives a heading.
fn anchor(title: &str) -> String {
    let anchor = title.to_lowercase().replace(' ', "-");
    anchor.replace(|c: char| !c.is_alphanumeric() && c != '-', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sections(ours: f64) -> [Section; 1] {
        let row = Headline {
            what: "Claims".into(),
            ours: Quantity::rate(Some(ours)),
            etcd: Quantity::rate(Some(100.0)),
            embedded: Quantity::default(),
        };
        [Section {
            title: "Claims, fast".into(),
            headlines: vec![row],
            ..Section::default()
        }]
    }

    #[test]
    fn a_workload_replaces_only_its_own_rows() {
        let table = merge("", "http", &sections(200.0));
        let table = merge(&table, "loopback", &sections(300.0));
        let table = merge(&table, "http", &sections(400.0));
        assert_eq!(
            table.lines().skip(2).collect::<Vec<_>>(),
            [
                "| Claims | 300/s | 100/s | 3.00× | - | - | [`loopback`](#claims-fast) |",
                "| Claims | 400/s | 100/s | 4.00× | - | - | [`http`](#claims-fast) |",
            ]
        );
    }
}
