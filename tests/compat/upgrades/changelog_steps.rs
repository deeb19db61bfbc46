//! The changelog's steps for scripts and HTTP clients, which give the same result before an
//! upgrade, after it, and after a rollback.

use serde_json::Value;

use crate::support::once::Build::{self, Current, Released};
use crate::support::once::{Cluster, Lab};
use crate::support::wait::until;

const UPGRADE_AND_ROLLBACK: [Build; 3] = [Released, Current, Released];

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn period_with_a_zone_runs_once() {
    let lab = Lab::new();
    for build in UPGRADE_AND_ROLLBACK {
        let line = "run bill --every month --timezone Europe/London -- printenv ONCE_KEY";
        let once = build.once();
        let script = format!("CRON_TZ=Europe/London '{}' {line} >> out", once.display());
        lab.script(&script).expect(0);
    }

    // The month may end in between.
    assert!((1..=2).contains(&lab.count_unique_runs()));
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn background_work_that_is_awaited_holds_the_local_lock_against_both_releases() {
    let lab = Lab::new();
    for (holder, other) in [(Released, Current), (Current, Released)] {
        let attempt = format!("'{}' lock a --no-wait -- true", other.once().display());
        let line = format!("lock a -- ({attempt}; echo $?) & wait");
        assert_eq!(lab.using(holder).once(&line).expect(0), "75\n");

        lab.using(other).once("lock a --no-wait -- true").expect(0);
    }
}

/// Requests the lease `leader` at the first voter, and returns the status and the JSON body.
fn request_lease(cluster: &Cluster, query: &str) -> (u16, Value) {
    let addr = until("the API listens", || {
        let log = cluster.lab.lines("a.log").concat();
        let (addr, _) = log.split_once("at http://")?.1.split_once('/')?;
        Some(addr.to_owned())
    });

    let script = format!(
        "curl -s --noproxy '*' -w '\\n%{{http_code}}' -X PUT -d web \
         -H \"Authorization: Bearer $(cat ticket)\" \
         'http://{addr}/api/leases/leader?ttl=1h&{query}'"
    );
    let output = cluster.lab.script(&script).expect(0);
    let (response, status) = output.rsplit_once('\n').unwrap();
    (
        status.parse().unwrap(),
        serde_json::from_str(response).unwrap(),
    )
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE, CURL)]
fn lease_request_with_strict_gets_the_same_status() {
    let mut cluster = Cluster::prepare("--http 127.0.0.1:0");
    cluster.builds = [Released; 3];
    (0..3).for_each(|at| cluster.serve(at));

    for build in UPGRADE_AND_ROLLBACK {
        cluster.all_up();
        cluster.change(0, build);
        let hold = |query: &str| {
            until("a quorum responds", || {
                let (status, lease) = request_lease(&cluster, query);
                (status != 503).then(|| (status, lease["mine"] == true))
            })
        };

        assert_eq!(hold("id=a&strict=true"), (200, true), "{build:?}");
        assert_eq!(hold("id=a&strict=false"), (200, true), "{build:?}");
        assert_eq!(hold("id=b&strict=true"), (409, false), "{build:?}");
        assert_eq!(hold("id=b&strict=false"), (200, false), "{build:?}");
    }
}
