//! What a node counts. Each figure has one row in the table below. The row makes the number itself,
//! the series of the `metrics` facade, and the field of [`Metrics`] that `Network::status` shows.
//! Only this folder names that crate.

#[cfg(feature = "jobs")]
mod by_job;
mod series;

use ::metrics::{Key, Label, Level, Metadata, NoopRecorder, Recorder};

pub use series::Histogram;
pub(crate) use series::{Counter, Gauge, Latencies, Sizes};

static METADATA: Metadata<'static> = Metadata::new("raft_once", Level::INFO, None);

/// The descriptions of series that several rows share. All others have that of their row.
const FAMILIES: [(&str, &str); 7] = [
    (
        "raft_once_claims_total",
        "Claims that were answered, by outcome.",
    ),
    (
        "raft_once_job_executions_total",
        "Executions of jobs that this node ran or found missed, by outcome.",
    ),
    (
        "raft_once_job_notifications_total",
        "Attempts of this node to send a job's failure notification, by outcome.",
    ),
    ("raft_once_links", "Admitted links, by what the peer is."),
    (
        "raft_once_links_made_total",
        "Links that were made, by what the peer is.",
    ),
    (
        "raft_once_links_lost_total",
        "Links that have ended, by what the peer was.",
    ),
    (
        "raft_once_refusals_total",
        "Peers and requests that this node refused, by reason.",
    ),
];

macro_rules! figures {
    ($($(#[doc = $doc:literal])+ $field:ident: $series:ident, $name:literal
        $([$label:literal = $value:literal])?;)+) => {
        /// The figures of one node, shared by all its parts.
        pub(crate) struct Counts {
            #[cfg(feature = "jobs")]
            pub(crate) by_job: by_job::ByJob,
            $(pub(crate) $field: $series,)+
        }

        /// What a node has counted since it started, and what it has now. The same figures go to
        /// the [`metrics`](https://docs.rs/metrics) facade, under the names that the operations
        /// manual lists. Each is exact; all together are not of one moment.
        #[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
        #[non_exhaustive]
        pub struct Metrics {
            $($(#[doc = $doc])+ pub $field: shown!($series),)+
        }

        impl Counts {
            fn on(recorder: &dyn Recorder, network: &str, node: &str) -> Self {
                let key = |name: &'static str, label: Option<(&'static str, &'static str)>| {
                    let mut labels = vec![
                        Label::new("network", network.to_owned()),
                        Label::new("node", node.to_owned()),
                    ];
                    labels.extend(label.map(|(key, value)| Label::from_static_parts(key, value)));
                    Key::from_parts(name, labels)
                };
                $($series::describe(recorder, $name, said_of($name, concat!($($doc),+)));)+
                Self {
                    #[cfg(feature = "jobs")]
                    by_job: by_job::ByJob::on(recorder, network, node),
                    $($field: $series::new(recorder, &key($name, label!($($label, $value)?))),)+
                }
            }

            pub(crate) fn metrics(&self) -> Metrics {
                Metrics {
                    $($field: self.$field.get(),)+
                }
            }
        }

        /// The name of every series, and its label.
        #[cfg(test)]
        const SERIES: &[(&str, Option<(&str, &str)>)] = &[
            $(($name, label!($($label, $value)?)),)+
        ];
    };
}

/// The type of a field of [`Metrics`].
macro_rules! shown {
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

macro_rules! label {
    () => {
        None
    };
    ($label:literal, $value:literal) => {
        Some(($label, $value))
    };
}

figures! {
    /// Writes, claims and touches that this node's program sent. A retry by the library is not
    /// counted again.
    proposals: Counter, "raft_once_proposals_total";
    /// Proposals that were committed, even if another value had won.
    proposals_committed: Counter, "raft_once_proposals_committed_total";
    /// Proposals that timed out before a quorum confirmed them.
    proposals_unconfirmed: Counter, "raft_once_proposals_unconfirmed_total";
    /// Proposals that other nodes sent to this voter, retries included.
    proposals_of_others: Counter, "raft_once_proposals_of_others_total";
    /// Claims of this node's program that won.
    claims_won: Counter, "raft_once_claims_total" ["outcome" = "won"];
    /// Claims of this node's program that lost.
    claims_lost: Counter, "raft_once_claims_total" ["outcome" = "lost"];
    /// Claims of this node's program that nobody confirmed in time. They may still win.
    claims_offline: Counter, "raft_once_claims_total" ["outcome" = "offline"];
    /// Executions of jobs that this node ran and that succeeded.
    job_executions_succeeded: Counter, "raft_once_job_executions_total" ["outcome" = "succeeded"];
    /// Executions of jobs that this node ran and that failed. Each attempt counts.
    job_executions_failed: Counter, "raft_once_job_executions_total" ["outcome" = "failed"];
    /// Ticks of jobs that this node found missed.
    job_executions_missed: Counter, "raft_once_job_executions_total" ["outcome" = "missed"];
    /// Failure notifications that this node delivered.
    job_notifications_delivered: Counter, "raft_once_job_notifications_total" ["outcome" = "delivered"];
    /// Attempts to send a failure notification that failed and will be retried.
    job_notifications_retried: Counter, "raft_once_job_notifications_total" ["outcome" = "retried"];
    /// Failure notifications that this node gave up.
    job_notifications_failed: Counter, "raft_once_job_notifications_total" ["outcome" = "failed"];
    /// Committed commands that this voter has applied. A restart applies the last ones again.
    commands_applied: Counter, "raft_once_commands_applied_total";
    /// Cells and map entries that were decided by commands applied on this voter.
    decisions: Counter, "raft_once_decisions_total";
    /// Times that this voter learnt of a new leader.
    leader_changes: Counter, "raft_once_leader_changes_total";
    /// Changes of followed cells that this voter sent to other nodes.
    updates_pushed: Counter, "raft_once_updates_pushed_total";
    /// Links to voters that were made.
    voter_links_made: Counter, "raft_once_links_made_total" ["kind" = "voter"];
    /// Links to observers that were made.
    observer_links_made: Counter, "raft_once_links_made_total" ["kind" = "observer"];
    /// Links to voters that have ended, by a shutdown too.
    voter_links_lost: Counter, "raft_once_links_lost_total" ["kind" = "voter"];
    /// Links to observers that have ended, by a shutdown too.
    observer_links_lost: Counter, "raft_once_links_lost_total" ["kind" = "observer"];
    /// Nodes refused because they have neither the secret nor a ticket of this network.
    refused_secret: Counter, "raft_once_refusals_total" ["reason" = "secret"];
    /// Nodes refused because they run another version, are in another network, or ask to vote
    /// without a voter's key. Also requests that a ticket does not allow.
    refused_incompatible: Counter, "raft_once_refusals_total" ["reason" = "incompatible"];
    /// Voters refused because their disk is an old copy, or because the voter runs twice.
    refused_old_disk: Counter, "raft_once_refusals_total" ["reason" = "old_disk"];
    /// Observers refused because `observer_links_max` are linked.
    refused_observer_links: Counter, "raft_once_refusals_total" ["reason" = "observer_links"];
    /// Nodes that were told to try again in a moment.
    refused_not_ready: Counter, "raft_once_refusals_total" ["reason" = "not_ready"];
    /// Malformed requests.
    refused_malformed: Counter, "raft_once_refusals_total" ["reason" = "malformed"];
    /// Requests and answers that are too large for what a node may make this one hold.
    refused_bytes: Counter, "raft_once_refusals_total" ["reason" = "bytes"];
    /// Subscriptions of observers above `subscriptions_per_observer_max` or `subscriptions_max`.
    refused_subscriptions: Counter, "raft_once_refusals_total" ["reason" = "subscriptions"];
    /// Writes that this leader did not take because its disk is behind.
    refused_disk_queue: Counter, "raft_once_refusals_total" ["reason" = "disk_queue"];
    /// Syncs of this voter's log.
    store_syncs: Counter, "raft_once_store_syncs_total";
    /// Seconds during which an fsync of this voter's log was overdue.
    store_stalled_seconds: Counter, "raft_once_store_stalled_seconds_total";
    /// Cells, maps and keys of maps that nodes follow at this voter. Its own program is one of
    /// these nodes, and a cell counts once for each node.
    subscriptions: Gauge, "raft_once_subscriptions";
    /// Linked voters.
    voter_links: Gauge, "raft_once_links" ["kind" = "voter"];
    /// Linked observers. `observer_links_max` limits them.
    observer_links: Gauge, "raft_once_links" ["kind" = "observer"];
    /// Bytes that wait for this voter's disk. `disk_queue_bytes_max` limits them.
    store_queue_bytes: Gauge, "raft_once_store_queue_bytes";
    /// Records of the log in one sync.
    sync_records: Sizes, "raft_once_store_sync_records";
    /// Bytes of the log in one fsync.
    sync_bytes: Sizes, "raft_once_store_sync_bytes";
    /// Duration of a write to this voter's log, including its fsync.
    sync_us: Latencies, "raft_once_store_sync_seconds";
    /// Round-trip time from this voter to each other voter, sampled every five seconds.
    round_trip_us: Latencies, "raft_once_round_trip_seconds";
    /// Time that this voter, as the Raft leader, took to commit and apply a command.
    commit_us: Latencies, "raft_once_commit_seconds";
}

fn said_of(name: &str, field: &'static str) -> &'static str {
    let family = FAMILIES.iter().find(|(family, _)| *family == name);
    family.map_or(field.trim(), |(_, said)| said)
}

impl Counts {
    /// Reports to the recorder that is in force now. The handles are made once: with no recorder
    /// they are empty, and counting is a few additions.
    pub(crate) fn new(network: &str, node: &str) -> Self {
        ::metrics::with_recorder(|recorder| Self::on(recorder, network, node))
    }

    pub(crate) fn link_made(&self, is_voter: bool) {
        let (made, up) = if is_voter {
            (&self.voter_links_made, &self.voter_links)
        } else {
            (&self.observer_links_made, &self.observer_links)
        };
        made.one();
        up.add(1);
    }

    pub(crate) fn link_lost(&self, is_voter: bool) {
        let (lost, up) = if is_voter {
            (&self.voter_links_lost, &self.voter_links)
        } else {
            (&self.observer_links_lost, &self.observer_links)
        };
        lost.one();
        up.sub(1);
    }
}

/// Reported to nobody.
impl Default for Counts {
    fn default() -> Self {
        Self::on(&NoopRecorder, "", "")
    }
}

impl std::fmt::Debug for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.metrics().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_series_has_its_own_name_and_label() {
        let all: BTreeSet<_> = SERIES.iter().collect();
        assert_eq!(all.len(), SERIES.len());
        for (name, label) in SERIES {
            assert!(name.starts_with("raft_once_"), "{name}");
            let is_family = FAMILIES.iter().any(|(family, _)| family == name);
            assert_eq!(is_family, label.is_some(), "{name}");
        }
    }

    /// The table there is written by hand.
    #[test]
    fn the_operations_manual_lists_every_series() {
        let manual = include_str!("../../docs/monitoring.md");
        for (name, label) in SERIES {
            let row = manual.lines().find(|line| {
                let cell = line.split('|').nth(1).unwrap_or_default();
                cell.trim().trim_matches('`') == *name
            });
            let row = row.unwrap_or_else(|| panic!("{name} has no row"));
            if let Some((_, value)) = label {
                assert!(row.contains(&format!("`{value}`")), "{name}: {value}");
            }
        }
    }

    #[test]
    fn what_is_counted_is_what_is_shown() {
        let counts = Counts::default();
        counts.proposals.add(2);
        counts.subscriptions.add(3);
        counts.sync_records.record(7);
        let figures = counts.metrics();
        assert_eq!((figures.proposals, figures.decisions), (2, 0));
        assert_eq!((figures.subscriptions, figures.sync_records.sum), (3, 7));
    }
}
