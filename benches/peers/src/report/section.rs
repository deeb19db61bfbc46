//! The results of a workload, as Markdown.

use super::quantity::Quantity;

#[derive(Debug, Clone, Default)]
pub struct Section {
    pub title: String,
    /// What was measured, and how.
    pub text: String,
    pub tables: Vec<Table>,
    /// The failures of other systems, which do not fail the workload.
    pub errors: Vec<String>,
    pub headlines: Vec<Headline>,
}

impl Section {
    pub fn to_markdown(&self) -> String {
        let mut blocks = vec![format!("## {}\n\n{}\n", self.title, self.text)];
        blocks.extend(self.tables.iter().map(Table::to_markdown));
        let errors = self.errors.iter();
        blocks.extend(errors.map(|error| format!("Not measured: {error}\n")));
        blocks.join("\n")
    }
}

#[derive(Debug, Clone)]
pub struct Table {
    pub header: Vec<String>,
    pub rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(header: &[&str]) -> Self {
        Self {
            header: header.iter().map(|cell| (*cell).into()).collect(),
            rows: Vec::new(),
        }
    }

    pub fn to_markdown(&self) -> String {
        let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
        let rule: Vec<String> = self.header.iter().map(|_| "---".into()).collect();
        let rows = self.rows.iter().map(|row| line(row));
        line(&self.header) + &line(&rule) + &rows.collect::<String>()
    }
}

/// A row of the summary, which is the table of docs/alternatives.md#compared-with-etcd.
#[derive(Debug, Clone, Default)]
pub struct Headline {
    pub what: String,
    /// Whether the chart shows the row even if raft-once wins it.
    pub is_main: bool,
    /// raft-once with clients in another process, as etcd's are.
    pub ours: Quantity,
    pub etcd: Quantity,
    /// raft-once with clients in a voter.
    pub embedded: Quantity,
    /// hiqlite with clients in a node, and with an fsync before each response.
    pub hiqlite: Quantity,
}

pub fn summary(headlines: &[Headline]) -> Table {
    let mut table = Table::new(&[
        "",
        "raft-once",
        "etcd",
        "Ratio",
        "Embedded",
        "Ratio",
        "hiqlite",
        "Embedded to hiqlite",
    ]);
    table.rows.extend(headlines.iter().map(|row| {
        vec![
            row.what.clone(),
            row.ours.shown(),
            row.etcd.shown(),
            row.ours.ratio_to(&row.etcd),
            row.embedded.shown(),
            row.embedded.ratio_to(&row.etcd),
            row.hiqlite.shown(),
            row.embedded.ratio_to(&row.hiqlite),
        ]
    }));
    table
}
