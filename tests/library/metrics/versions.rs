//! Each version of the `metrics` facade has its own recorder, and both get every series.

use std::collections::BTreeMap;

use metrics_exporter_prometheus::PrometheusBuilder;
use raft_once::{Network, Once};

use super::recorder::MemoryRecorder;

/// Returns the value of each series in Prometheus text, or its sum if it is a histogram.
fn parse(text: &str) -> BTreeMap<String, f64> {
    let is_sample = |line: &&str| line.starts_with("raft_once_");
    let is_value = |line: &&str| !line.contains("quantile=") && !line.contains("_count{");

    let samples = text.lines().filter(is_sample).filter(is_value).map(|line| {
        let (name, rest) = line.split_once('{').unwrap();
        let (labels, value) = rest.split_once("} ").unwrap();
        let mut labels: Vec<_> = labels.split(',').collect();
        labels.sort_unstable();

        let name = name.trim_end_matches("_sum");
        let series = format!("{name}{{{}}}", labels.join(","));
        (series, value.parse().unwrap())
    });
    samples.collect()
}

/// Asserts that the exported `text` has the same series and values as `recorder`.
#[track_caller]
fn assert_same(text: &str, recorder: &MemoryRecorder) {
    let (exported, recorded) = (parse(text), recorder.all());
    assert_eq!(
        Vec::from_iter(exported.keys()),
        Vec::from_iter(recorded.keys())
    );

    for (name, series) in recorded {
        assert!((exported[&name] - series.sum()).abs() < 1e-9, "{name}");
    }
}

/// Uses a real disk, so that the histograms of its fsyncs have samples.
#[tokio::test]
async fn recorders_of_both_versions_get_the_same_series() {
    let older = MemoryRecorder::default();
    let newer = PrometheusBuilder::new().build_recorder();
    let _older = metrics::set_default_local_recorder(&older);
    let _newer = metrics_025::set_default_local_recorder(&newer);

    let dir = tempfile::tempdir().unwrap();
    let builder = Network::builder("test").voters([("a", "127.0.0.1:0")]);
    let builder = builder.name("a").data_dir(dir.path());
    let node = builder.start().await.unwrap();
    Once::<u32>::writer(&node, "cell").write(1).await.unwrap();
    node.shutdown().await;

    let text = newer.handle().render();
    assert_same(&text, &older);
    assert!(text.contains("# HELP raft_once_claims_total Completed claims, by outcome."));

    let exported = parse(&text);
    let value = |name| exported[&format!(r#"raft_once_{name}{{network="test",node="a"}}"#)];
    assert_eq!(value("decisions_total"), 1.0);
    assert_eq!(value("is_voter"), 1.0);
    assert!(value("store_sync_bytes") > 0.0);
    assert_eq!(value("automatic_replacements_total"), 0.0);
}
