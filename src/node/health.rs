//! Collects each voter's lag, latencies, clock skew, disk space and the result of verifying its state.
//!
//! A voter polls the others in the background, which also measures its round trips. An observer
//! sends nothing unless its program calls `NetworkStatus::probe`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::engine::node_state::StateCell;
use crate::engine::peer::reported_fault::BEHIND;
use crate::engine::peer::{Diagnosis, Links, Purpose};
use crate::engine::server::leader::cluster_clock::SKEW_TOLERANCE_MS;
use crate::engine::server::{
    DiskHealthReport, DiskHealthRequest, HealthRequest, PROBE_TIMEOUT, Server, disk_health_report,
};
use crate::engine::storage::{DiskSpace, SLOW_FSYNC_THRESHOLD};
use crate::id::NodeId;
use crate::metrics::NodeMetrics;
use crate::sync::lock;

/// The interval between a voter's polls. It exceeds `PROBE_TIMEOUT`, so a poll never reports a
/// voter as behind if a probe would accept it.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The time allowed for a request and its response in transit.
const TRANSIT_TIMEOUT: Duration = Duration::from_secs(3);

/// A round trip that takes this long is named as a possible cause of a timeout.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(100);

/// A voter's replication lag and latencies. See
/// [`VoterStatus::health`](crate::admin::VoterStatus::health).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct VoterHealth {
    /// How many committed log entries the voter has not applied. In a busy cluster this is rarely
    /// zero.
    pub lag: u64,
    /// Whether it lacks entries that were committed at least three seconds ago, so that writes
    /// would wait for it if another voter failed.
    pub is_behind: bool,
    /// Its round-trip time to the nearest quorum: with three voters, to the nearer of the other
    /// two. `None` if it reaches no quorum or is the only voter.
    pub round_trip: Option<Duration>,
    /// The duration of its last log fsync, or of the running one if that is longer.
    pub fsync: Option<Duration>,
    /// Whether its disk has failed to complete a write within three seconds.
    pub is_disk_stalled: bool,
    /// The bytes of log entries and state that it has stored since it started. This shows progress
    /// while it catches up, whereas `lag` may drop only at the end.
    pub received_bytes: u64,
    /// The time since it last verified its state on disk. `None` before the first verification.
    pub state_verified_ago: Option<Duration>,
    /// Whether that verification found corruption. The voter stops when it needs the corrupt part,
    /// so replace it.
    pub is_state_corrupt: bool,
    /// How many milliseconds its clock is ahead of the median of a quorum, or behind if negative.
    /// `None` before the clocks are compared.
    pub clock_skew_ms: Option<i64>,
    /// The bytes that its disk has left above its reserve. New data is refused unless a quorum has
    /// some. `None` if the voter does not measure it.
    pub disk_room_bytes: Option<u64>,
    /// Whether that is less than a third of its data, so that the disk should be enlarged.
    pub is_disk_low: bool,
    /// Whether its data directory was deleted or moved. Only the running process still has the data.
    pub is_data_dir_missing: bool,
}

impl VoterHealth {
    /// Returns why the cluster cannot rely on this voter, if it cannot.
    #[doc(hidden)]
    pub fn fault(&self) -> Option<String> {
        if self.is_state_corrupt {
            Some("its state is corrupt: replace this voter".into())
        } else if self.is_data_dir_missing {
            let advice = "run `once backup` now, then replace this voter, or restore that backup \
                          if it is the only one";
            Some(format!("its data directory was deleted or moved: {advice}"))
        } else if self.is_disk_stalled {
            Some("its disk does not complete an fsync in time".into())
        } else if self.is_behind {
            Some(format!("{BEHIND}: {} log entries behind", self.lag))
        } else {
            None
        }
    }

    /// Describes its clock skew if the voters ignore its clock because of it.
    #[doc(hidden)]
    pub fn clock_warning(&self) -> Option<String> {
        let skew_ms = self.clock_skew_ms?;
        if skew_ms.unsigned_abs() <= SKEW_TOLERANCE_MS {
            return None;
        }

        let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
        let seconds = skew_ms.unsigned_abs() as f64 / 1e3;
        Some(format!(
            "its clock is {seconds:.1} s {direction} the other voters; check NTP"
        ))
    }

    /// Describes its disk if that is low on space.
    #[doc(hidden)]
    pub fn disk_warning(&self) -> Option<String> {
        Some(match self.disk_room_bytes.filter(|_| self.is_disk_low)? {
            0 => "its disk has no room for new data; enlarge it".into(),
            bytes => {
                let mib = bytes.div_ceil(1024 * 1024);
                format!("its disk has room for only {mib} MiB more; enlarge it")
            }
        })
    }

    /// Describes each cause for which this voter may delay writes.
    fn delays(&self) -> impl Iterator<Item = String> {
        let slow = |operation: &str, time: Option<Duration>, limit| {
            let time = time.filter(|time| *time >= limit)?;
            Some(format!("{operation} takes {} ms", time.as_millis()))
        };

        let round_trip = slow("a round trip", self.round_trip, SLOW_ROUND_TRIP);
        let fsync = slow("an fsync", self.fsync, SLOW_FSYNC_THRESHOLD);
        [self.fault(), round_trip, fsync].into_iter().flatten()
    }
}

/// Requests health reports from the voters, and keeps the latest for status snapshots.
pub(super) struct HealthMonitor {
    links: Arc<Links>,
    server: Option<Arc<Server>>,
    latest: Mutex<BTreeMap<NodeId, VoterHealth>>,
}

/// The result of one request to every voter.
pub(super) struct HealthRound {
    /// The highest index that is known to be committed.
    committed: u64,
    /// The response times of the other voters, shortest first.
    response_times: Vec<Duration>,
}

impl HealthMonitor {
    pub(super) fn new(links: Arc<Links>, server: Option<Arc<Server>>) -> Arc<Self> {
        Arc::new(Self {
            links,
            server,
            latest: Mutex::default(),
        })
    }

    pub(super) fn latest(&self) -> BTreeMap<NodeId, VoterHealth> {
        lock(&self.latest).clone()
    }

    /// Describes the voters that this node cannot use, or that are slow. This sends no request.
    pub(super) fn diagnose(&self, state: &StateCell) -> Diagnosis {
        let mut diagnosis = state.diagnose();
        let health = self.latest();

        let delays = diagnosis.voters.iter().filter_map(|voter| {
            let delays: Vec<_> = health.get(&voter.node_id?)?.delays().collect();
            if delays.is_empty() {
                return None;
            }
            Some(format!("; {}: {}", voter.name, delays.join(", ")))
        });
        diagnosis.delays = delays.collect();
        diagnosis
    }

    /// Polls the voters for as long as this voter runs. Returns immediately on an observer.
    pub(super) async fn run_polls(self: Arc<Self>, metrics: Arc<NodeMetrics>) {
        let Some(server) = &self.server else { return };

        // Wait for a quorum first. An earlier poll would find no connections, and leave the first
        // interval without data.
        let mut leader_contact = server.leader_contact();
        let connected = leader_contact.wait_for(|contact| contact.reaches_quorum);
        let _ = timeout(POLL_INTERVAL, connected).await;

        let mut committed = 0;
        loop {
            // Voters are compared with the previous round's commit index, so entries that are still
            // being replicated do not make one count as behind.
            let round = self.collect(committed, false).await;
            committed = round.committed;

            let local = self.latest().remove(&self.links.local.id());
            metrics.lag_entries.set(local.map_or(0, |local| local.lag));
            for time in &round.response_times {
                metrics.round_trip_us.record(*time);
            }

            // This voter and half of all voters (rounded down) make a quorum. With five voters, for
            // example, the round trip to the nearest quorum is the second-shortest response time.
            let farthest = (self.links.voter_names().len() / 2).checked_sub(1);
            let round_trip = farthest.and_then(|index| round.response_times.get(index));
            *lock(&server.round_trip) = round_trip.copied();

            sleep(POLL_INTERVAL).await;
        }
    }

    /// Requests a report from every voter, and keeps the results. See [`HealthRequest`].
    pub(super) async fn collect(&self, committed: u64, probe: bool) -> HealthRound {
        let request = DiskHealthRequest {
            base: HealthRequest { committed, probe },
            measure: probe,
        };
        let names = self.links.voter_names().into_iter();
        let peers = names.filter_map(|name| self.links.peer_named(&name));
        let responses = join_all(peers.map(|peer| self.request(peer.id, request)));
        let local_report = async { Some(disk_health_report(self.server.as_ref()?, request).await) };
        let (responses, local_report) = tokio::join!(responses, local_report);

        let mut reports =
            BTreeMap::from_iter(local_report.map(|report| (self.links.local.id(), report)));
        let mut response_times = Vec::new();
        for (voter, elapsed, report) in responses.into_iter().flatten() {
            response_times.push(elapsed);
            reports.insert(voter, report);
        }
        response_times.sort_unstable();

        // An entry that any voter has applied is committed.
        let applied = reports.values().map(|report| report.base.applied);
        let committed = applied.fold(committed, u64::max);

        let health = reports.into_iter().map(|(voter, disk)| {
            let report = disk.base;
            let health = VoterHealth {
                lag: committed - report.applied,
                is_behind: report.is_behind,
                round_trip: report.round_trip_us.map(Duration::from_micros),
                fsync: report.fsync_us.map(Duration::from_micros),
                is_disk_stalled: report.is_disk_stalled,
                received_bytes: report.received_bytes,
                state_verified_ago: disk.verified_ms_ago.map(Duration::from_millis),
                is_state_corrupt: disk.is_state_corrupt,
                clock_skew_ms: disk.clock_skew_ms,
                disk_room_bytes: disk.space.map(DiskSpace::headroom),
                is_disk_low: disk.space.is_some_and(DiskSpace::is_low),
                is_data_dir_missing: disk.is_data_dir_missing,
            };
            (voter, health)
        });
        *lock(&self.latest) = health.collect();

        HealthRound {
            committed,
            response_times,
        }
    }

    /// Returns the voter's ID, its response time and its report, or `None` if it does not respond.
    async fn request(
        &self,
        voter: NodeId,
        request: DiskHealthRequest,
    ) -> Option<(NodeId, Duration, DiskHealthReport)> {
        let request_timeout = if request.base.probe {
            TRANSIT_TIMEOUT + PROBE_TIMEOUT
        } else {
            TRANSIT_TIMEOUT
        };

        // Get the link before starting the clock, because the checks of a new link are not part of
        // its round trip.
        let link = self.links.voter_link(voter, Purpose::Requests);
        let link = timeout(request_timeout, link).await.ok()?.ok()?;

        let sent_at = Instant::now();
        let call = link.call(request.encode());
        let response = timeout(request_timeout, call).await.ok()?.ok()?;
        let elapsed = sent_at.elapsed();

        let report = DiskHealthReport::decode(&response).ok()?;
        Some((voter, elapsed, report))
    }
}
