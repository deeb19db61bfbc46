//! The time zone of `--every`.

use crate::support::once::Lab;
use crate::support::prerequisites::unshare_mounts;

#[apply(test_case!)]
fn calendar_period_needs_a_zone_unless_the_machine_has_utc() {
    let lab = Lab::new();
    for line in [
        "run a --every day -- echo ran",
        "run a --every week -- echo ran",
        "run a --every month -- echo ran",
        "check a --every day",
        "reset a --every day",
        "delete a --every day",
    ] {
        let refused = lab.script(&format!("TZ=Europe/London once {line}"));
        for remedy in ["--timezone Europe/London", "--timezone UTC"] {
            assert!(refused.err.contains(remedy), "{line}: {refused:?}");
        }
        assert_eq!(refused.expect(64), "");
    }

    lab.script("TZ=Europe/London once run a --every hour -- true")
        .expect(0);
}

#[apply(test_case!)]
fn tz_is_read_as_the_c_library_reads_it() {
    let refused = Lab::new().script("TZ=CET-1CEST once run a --every day -- echo ran");
    for text in ["in TZ is not UTC", "--timezone ZONE"] {
        assert!(refused.err.contains(text), "{refused:?}");
    }
    assert_eq!(refused.expect(64), "");

    let unreadable = Lab::new().script("TZ=:/missing once run a --every day -- echo ran");
    assert_eq!(unreadable.expect(0), "ran\n");
}

#[apply(test_case!)]
fn zone_of_the_crontab_counts_whatever_tz_says() {
    let lab = Lab::new();
    for (zone, remedy) in [
        ("Europe/London", "--timezone Europe/London"),
        ("CET-1CEST,M3.5.0,M10.5.0/3", "--timezone ZONE"),
        ("Mars/Olympus", "--timezone ZONE"),
    ] {
        let line = format!("CRON_TZ={zone} TZ=UTC once run a --every month -- echo ran");
        let refused = lab.script(&line);
        for text in ["CRON_TZ", remedy] {
            assert!(refused.err.contains(text), "{zone}: {refused:?}");
        }
        assert_eq!(refused.expect(64), "");
    }
}

#[apply(test_case!)]
#[requires(UTC_MACHINE)]
fn settings_that_all_mean_utc_need_no_zone() {
    let lab = Lab::new();
    for setup in [
        "unset TZ",
        "export CRON_TZ= TZ=",
        "export CRON_TZ=Etc/UTC TZ=:/etc/localtime",
        "export CRON_TZ=UTC0 TZ=UTC0",
    ] {
        let script = format!("{setup}; once run a --every month -- true");
        lab.script(&script).expect(0);
    }
}

#[apply(test_case!)]
#[requires(UTC_MACHINE)]
fn explicit_utc_continues_the_tasks_that_ran_without_a_zone() {
    let lab = Lab::new();
    let script = "date -u +%m
        TZ=UTC once run a --every month -- echo ran >> out
        TZ=Asia/Tokyo once run a --every month --timezone UTC -- echo ran >> out
        date -u +%m";
    let months = lab.script(script).expect(0);

    let has_month_ended = months.lines().next() != months.lines().last();
    assert!(lab.lines("out") == ["ran"] || has_month_ended);
}

/// Containers get the host's zone in this way. The link keeps the name of the image's zone.
#[apply(test_case!)]
#[requires(MOUNTED_ZONE)]
fn zone_that_is_mounted_over_localtime_counts_whatever_tz_says() {
    for setup in ["unset TZ", "export TZ=UTC", "export CRON_TZ=UTC"] {
        let refused = Lab::new().script(&format!(
            "{setup}; {} sh -c '
                mount --bind /usr/share/zoneinfo/Asia/Tokyo /etc/localtime
                once run a --every day -- echo ran'",
            unshare_mounts()
        ));

        for text in ["/etc/localtime", "--timezone UTC"] {
            assert!(refused.err.contains(text), "{setup}: {refused:?}");
        }
        assert_eq!(refused.expect(64), "");
    }
}
