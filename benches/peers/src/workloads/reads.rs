//! A read of a decided cell, beside tokio's `OnceCell`.

use std::hint::black_box;
use std::sync::Arc;

use anyhow::Result;
use raft_once::{Network, Once};
use tokio::sync::OnceCell;

use crate::format;
use crate::load::mean_nanos;
use crate::report::section::{Section, Table};
use crate::run::Run;

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let network = Network::new("reads").await?;
    let ours = Once::<u64>::writer(&network, "cell");
    ours.write(42).await?;
    let tokios = Arc::new(OnceCell::new_with(Some(42_u64)));
    let reads = run.plan.reads;
    let mut results = [
        ("`Arc<tokio::sync::OnceCell>::get`", Vec::new()),
        ("`Once::get_ref`", Vec::new()),
        ("`Once::read`, a clone", Vec::new()),
    ];
    for _ in 0..run.plan.rounds.max(3) {
        results[0]
            .1
            .push(mean_nanos(reads, || black_box(&tokios).get().copied()));
        results[1]
            .1
            .push(mean_nanos(reads, || black_box(&ours).get_ref().copied()));
        results[2]
            .1
            .push(mean_nanos(reads, || black_box(&ours).read()));
    }
    network.shutdown().await;
    let mut table = Table::new(&["Read", "Median of rounds", "Least", "To tokio's"]);
    let mut medians = Vec::new();
    for (what, rounds) in &mut results {
        rounds.sort_by(f64::total_cmp);
        let median = rounds[rounds.len() / 2];
        medians.push(median);
        table.rows.push(vec![
            (*what).into(),
            format!("{median:.2} ns"),
            format!("{:.2} ns", rounds[0]),
            format::times(median / medians[0]),
        ]);
    }
    Ok(vec![Section {
        title: "A read of a decided cell".into(),
        text: "A loop on one core reads a handle in its own process, without using the network."
            .into(),
        tables: vec![table],
        ..Section::default()
    }])
}
