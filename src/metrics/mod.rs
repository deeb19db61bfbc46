//! A node's metrics. Each row of the table below generates the live value, its series in the
//! `metrics` facade, and its field in [`Metrics`], which `Network::status` returns. Only this
//! module depends on the `metrics` crate, of which it serves two versions (see `facade`).

#[cfg(feature = "jobs")]
mod by_job;
mod facade;
mod series;

pub use series::Histogram;
pub(crate) use series::{Counter, Gauge, Latencies, Sizes};

use facade::Key;

/// Descriptions of the metrics that several rows share. Any other metric uses its row's doc
/// comment.
const FAMILIES: [(&str, &str); 7] = [
    ("raft_once_claims_total", "Completed claims, by outcome."),
    (
        "raft_once_job_executions_total",
        "Job executions that this node ran or found missed, by outcome.",
    ),
    (
        "raft_once_job_notifications_total",
        "Attempts by this node to send a job's failure notification, by outcome.",
    ),
    ("raft_once_links", "Admitted connections, by kind of peer."),
    (
        "raft_once_links_made_total",
        "Connections established, by kind of peer.",
    ),
    (
        "raft_once_links_lost_total",
        "Connections closed, by kind of peer.",
    ),
    (
        "raft_once_refusals_total",
        "Peers and requests that this node refused, by reason.",
    ),
];

macro_rules! define_metrics {
    ($($(#[doc = $doc:literal])+ $field:ident: $series:ident, $name:literal
        $([$label:literal = $value:literal])?;)+) => {
        /// The live metrics of a node, shared by all of its components.
        pub(crate) struct NodeMetrics {
            #[cfg(feature = "jobs")]
            pub(crate) by_job: by_job::JobMetrics,
            $(pub(crate) $field: $series,)+
        }

        /// A snapshot of a node's counters, gauges and histograms. The same values go to the
        /// [`metrics`](https://docs.rs/metrics) facade in versions 0.24 and 0.25, under names that
        /// begin with `raft_once_`. Each value is exact, but they are not read atomically as a set.
        #[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
        #[non_exhaustive]
        pub struct Metrics {
            $($(#[doc = $doc])+ pub $field: snapshot_type!($series),)+
        }

        impl NodeMetrics {
            /// Registers the metrics with the current recorders. Handles are created once; without
            /// a recorder they are no-ops, and recording costs only a few atomic additions.
            pub(crate) fn new(network: &str, node: &str) -> Self {
                let key = |name, field_doc, own_labels: &[(&'static str, &str)]| {
                    let labels = [&[("network", network), ("node", node)], own_labels].concat();
                    Key {
                        name,
                        description: Some(description_of(name, field_doc)),
                        labels: labels.iter().map(|&(key, value)| (key, value.into())).collect(),
                    }
                };

                Self {
                    #[cfg(feature = "jobs")]
                    by_job: by_job::JobMetrics::register(network, node),
                    $($field: $series::new(
                        &key($name, concat!($($doc),+), &[$(($label, $value))?])
                    ),)+
                }
            }

            pub(crate) fn snapshot(&self) -> Metrics {
                Metrics {
                    $($field: self.$field.get(),)+
                }
            }
        }

        /// The name of every series, and its label.
        #[cfg(test)]
        const SERIES: &[(&str, &[(&str, &str)])] = &[
            $(($name, &[$(($label, $value))?]),)+
        ];
    };
}

/// Maps a metric type to the type of its field in [`Metrics`].
macro_rules! snapshot_type {
    (Sizes) => {
        Histogram
    };
    (Latencies) => {
        Histogram
    };
    ($series:ident) => {
        u64
    };
}

define_metrics! {
    /// Commands that this node proposed for its Rust and HTTP callers: values, and the steps of
    /// leases, tasks and jobs. Retries within the write timeout are not counted.
    proposals: Counter, "raft_once_proposals_total";
    /// Proposals that were committed, even if another value had won.
    proposals_committed: Counter, "raft_once_proposals_committed_total";
    /// Proposals that timed out before a quorum confirmed them.
    proposals_unconfirmed: Counter, "raft_once_proposals_unconfirmed_total";
    /// Proposals that other nodes sent to this voter, retries included.
    proposals_of_others: Counter, "raft_once_proposals_of_others_total";
    /// Claims by this node's Rust and HTTP callers that won.
    claims_won: Counter, "raft_once_claims_total" ["outcome" = "won"];
    /// Claims by this node's Rust and HTTP callers that lost.
    claims_lost: Counter, "raft_once_claims_total" ["outcome" = "lost"];
    /// Claims by this node's Rust and HTTP callers that timed out before a quorum confirmed them.
    /// They may still win.
    claims_offline: Counter, "raft_once_claims_total" ["outcome" = "offline"];

    /// Leases that this node holds and renews. Those of HTTP clients are not counted.
    leases_held: Gauge, "raft_once_leases_held";
    /// Leases that expired while this node held them.
    leases_lost: Counter, "raft_once_leases_lost_total";
    /// Reservations and exclusive initializers that this node holds and renews. Those of HTTP
    /// clients are not counted.
    reservations_held: Gauge, "raft_once_reservations_held";
    /// Reservations and exclusive initializers whose lease expired while this node held it.
    reservations_lost: Counter, "raft_once_reservations_lost_total";

    /// Job executions on this node that succeeded.
    job_executions_succeeded: Counter, "raft_once_job_executions_total" ["outcome" = "succeeded"];
    /// Job executions on this node that failed. Each attempt counts.
    job_executions_failed: Counter, "raft_once_job_executions_total" ["outcome" = "failed"];
    /// Scheduled job executions that this node found missed.
    job_executions_missed: Counter, "raft_once_job_executions_total" ["outcome" = "missed"];
    /// Failure notifications that this node delivered.
    job_notifications_delivered: Counter, "raft_once_job_notifications_total" ["outcome" = "delivered"];
    /// Attempts to send a failure notification that failed and will be retried.
    job_notifications_retried: Counter, "raft_once_job_notifications_total" ["outcome" = "retried"];
    /// Failure notifications that this node abandoned.
    job_notifications_failed: Counter, "raft_once_job_notifications_total" ["outcome" = "failed"];
    /// Jobs that this node's workers find blocked by a run that does not end or by full workers.
    jobs_blocked: Gauge, "raft_once_jobs_blocked";

    /// Committed commands that this voter has applied, including those reapplied after a restart.
    commands_applied: Counter, "raft_once_commands_applied_total";
    /// Cells and map entries that were decided by commands applied on this voter.
    decisions: Counter, "raft_once_decisions_total";
    /// Raft leader changes that this voter has observed.
    leader_changes: Counter, "raft_once_leader_changes_total";
    /// Updates of watched cells that this voter sent to other nodes.
    updates_pushed: Counter, "raft_once_updates_pushed_total";

    /// Connections to voters that were established.
    voter_links_made: Counter, "raft_once_links_made_total" ["kind" = "voter"];
    /// Connections to observers that were established.
    observer_links_made: Counter, "raft_once_links_made_total" ["kind" = "observer"];
    /// Connections to voters that were closed, including by a shutdown.
    voter_links_lost: Counter, "raft_once_links_lost_total" ["kind" = "voter"];
    /// Connections to observers that were closed, including by a shutdown.
    observer_links_lost: Counter, "raft_once_links_lost_total" ["kind" = "observer"];

    /// Nodes refused because they have neither this cluster's secret nor a ticket for it.
    refused_secret: Counter, "raft_once_refusals_total" ["reason" = "secret"];
    /// Nodes refused because they run an incompatible version, belong to another cluster, or try to
    /// vote without a voter's key. Also counts requests that a ticket does not permit.
    refused_incompatible: Counter, "raft_once_refusals_total" ["reason" = "incompatible"];
    /// Voters refused because their disk was rolled back, or because the same voter is running
    /// twice.
    refused_old_disk: Counter, "raft_once_refusals_total" ["reason" = "old_disk"];
    /// Observers refused because `observer_links_max` was reached.
    refused_observer_links: Counter, "raft_once_refusals_total" ["reason" = "observer_links"];
    /// Nodes that were turned away and can retry shortly.
    refused_not_ready: Counter, "raft_once_refusals_total" ["reason" = "not_ready"];
    /// Malformed requests.
    refused_malformed: Counter, "raft_once_refusals_total" ["reason" = "malformed"];
    /// Requests and responses that exceeded a peer's memory limits on this node.
    refused_bytes: Counter, "raft_once_refusals_total" ["reason" = "bytes"];
    /// Observer subscriptions refused because of `subscriptions_per_observer_max` or
    /// `subscriptions_max`.
    refused_subscriptions: Counter, "raft_once_refusals_total" ["reason" = "subscriptions"];
    /// Writes that this Raft leader refused because its disk queue was full.
    refused_disk_queue: Counter, "raft_once_refusals_total" ["reason" = "disk_queue"];
    /// Commands that this Raft leader refused because the voters' disks were nearly full.
    refused_disk_full: Counter, "raft_once_refusals_total" ["reason" = "disk_full"];
    /// Requests of this node that were never sent, because its admission queue was full or they
    /// timed out in it.
    refused_overload: Counter, "raft_once_refusals_total" ["reason" = "overload"];

    /// Requests of this node that wait for admission.
    admission_queued: Gauge, "raft_once_admission_queued";
    /// How many commands this node may have in flight. It shrinks while the cluster responds slowly.
    admission_window: Gauge, "raft_once_admission_window";

    /// Fsyncs of this voter's log.
    store_syncs: Counter, "raft_once_store_syncs_total";
    /// Seconds during which an fsync of this voter's log was overdue.
    store_stalled_seconds: Counter, "raft_once_store_stalled_seconds_total";
    /// Verifications of this voter's state that have ended, whatever their result.
    state_verifications: Counter, "raft_once_state_verifications_total";
    /// 1 if the last verification found this voter's state corrupt, otherwise 0.
    state_corrupt: Gauge, "raft_once_state_corrupt";
    /// Voters known to this node, itself included, that have stopped because they decided other
    /// values than the Raft leader.
    diverged_voters: Gauge, "raft_once_diverged_voters";

    /// 1 on a voter, 0 on an observer.
    is_voter: Gauge, "raft_once_is_voter";
    /// 1 on a member that does not vote yet, otherwise 0.
    is_learner: Gauge, "raft_once_is_learner";
    /// Voters that this Raft leader has replaced automatically.
    automatic_replacements: Counter, "raft_once_automatic_replacements_total";
    /// 1 if this voter is connected to a quorum and to the Raft leader, otherwise 0.
    has_leader: Gauge, "raft_once_has_leader";
    /// Committed log entries that this voter has not applied, sampled every five seconds.
    lag_entries: Gauge, "raft_once_lag_entries";
    /// Whole seconds by which this voter's clock differs from the median of a quorum.
    clock_skew_seconds: Gauge, "raft_once_clock_skew_seconds";
    /// Cells, maps and map keys watched at this voter, counted once per watching node, including
    /// itself.
    subscriptions: Gauge, "raft_once_subscriptions";
    /// Connected voters.
    voter_links: Gauge, "raft_once_links" ["kind" = "voter"];
    /// Connected observers, limited by `observer_links_max`.
    observer_links: Gauge, "raft_once_links" ["kind" = "observer"];
    /// Bytes queued for this voter's disk, limited by `disk_queue_bytes_max`.
    store_queue_bytes: Gauge, "raft_once_store_queue_bytes";
    /// Bytes that this voter's log and state use on its disk. 0 if the disk cannot be measured.
    disk_data_bytes: Gauge, "raft_once_disk_data_bytes";
    /// Bytes that this voter's disk has left above its reserve.
    disk_room_bytes: Gauge, "raft_once_disk_room_bytes";
    /// 1 if this voter's data directory was deleted or moved while it runs, otherwise 0.
    data_dir_missing: Gauge, "raft_once_data_dir_missing";

    /// Log records per fsync.
    sync_records: Sizes, "raft_once_store_sync_records";
    /// Log bytes per fsync.
    sync_bytes: Sizes, "raft_once_store_sync_bytes";
    /// Duration of a write to this voter's log, including its fsync.
    sync_us: Latencies, "raft_once_store_sync_seconds";
    /// Round-trip time from this voter to each other voter, sampled every five seconds.
    round_trip_us: Latencies, "raft_once_round_trip_seconds";
    /// Time that this voter, as the Raft leader, took to commit and apply a command.
    commit_us: Latencies, "raft_once_commit_seconds";
}

fn description_of(name: &str, field_doc: &'static str) -> &'static str {
    match FAMILIES.iter().find(|(family, _)| *family == name) {
        Some(&(_, description)) => description,
        None => field_doc.trim(),
    }
}

impl NodeMetrics {
    pub(crate) fn record_link_opened(&self, is_voter: bool) {
        let (total, current) = if is_voter {
            (&self.voter_links_made, &self.voter_links)
        } else {
            (&self.observer_links_made, &self.observer_links)
        };
        total.increment();
        current.add(1);
    }

    pub(crate) fn record_link_closed(&self, is_voter: bool) {
        let (total, current) = if is_voter {
            (&self.voter_links_lost, &self.voter_links)
        } else {
            (&self.observer_links_lost, &self.observer_links)
        };
        total.increment();
        current.sub(1);
    }
}

/// Creates metrics that are not exported.
impl Default for NodeMetrics {
    fn default() -> Self {
        facade::without_recorders(|| Self::new("", ""))
    }
}

impl std::fmt::Debug for NodeMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.snapshot().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_series_has_its_own_name_and_label() {
        let unique: BTreeSet<_> = SERIES.iter().collect();
        assert_eq!(unique.len(), SERIES.len());
        for (name, label) in SERIES {
            assert!(name.starts_with("raft_once_"), "{name}");
            let is_family = FAMILIES.iter().any(|(family, _)| family == name);
            assert_eq!(is_family, !label.is_empty(), "{name}");
        }
    }

    /// The table in `docs/monitoring.md` is maintained by hand.
    #[test]
    fn every_series_is_documented() {
        let manual = include_str!("../../docs/monitoring.md");
        for (name, label) in SERIES {
            let row = manual.lines().find(|line| {
                let cell = line.split('|').nth(1).unwrap_or_default();
                cell.trim().trim_matches('`') == *name
            });
            let row = row.unwrap_or_else(|| panic!("{name} has no row"));
            if let [(_, value)] = label {
                assert!(row.contains(&format!("`{value}`")), "{name}: {value}");
            }
        }
    }

    #[test]
    fn snapshot_reflects_recorded_values() {
        let metrics = NodeMetrics::default();
        metrics.proposals.add(2);
        metrics.subscriptions.add(3);
        metrics.sync_records.record(7);
        let snapshot = metrics.snapshot();
        assert_eq!((snapshot.proposals, snapshot.decisions), (2, 0));
        assert_eq!((snapshot.subscriptions, snapshot.sync_records.sum), (3, 7));
    }
}
