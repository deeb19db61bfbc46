//! Calls of the latest release nested with current ones, as when a job of one runs `once` of the
//! other.

use nix::sys::signal::Signal;

use crate::support::once::Build::{self, Current, Released};
use crate::support::once::{Lab, ended, signal};

/// Counts its SIGTERMs and carries on, so that it has to be killed.
const WORK: &str = "#!/bin/sh
    trap 'echo x >> terms' TERM
    echo x > started
    for i in $(seq 3000); do sleep 0.05; done";

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn calls_nested_with_the_latest_release_stop_from_the_inside_out() {
    let orders = [
        [Released, Released, Current],
        [Released, Current, Current],
        [Current, Released, Current],
        [Current, Current, Released],
    ];

    // A process that one thread starts would inherit a script that another is still writing.
    let labs = orders.map(|_| Lab::new());
    labs.iter().for_each(|lab| lab.stub("work", WORK));

    std::thread::scope(|scope| {
        for (lab, order) in labs.iter().zip(orders) {
            scope.spawn(move || stop_nested_calls(lab, order));
        }
    });
}

fn stop_nested_calls(lab: &Lab, order: [Build; 3]) {
    let [_, middle, inner] = order.map(|build| build.once().display().to_string());
    let line = format!("lock a -- '{middle}' run b -- '{inner}' run c -- bin/work; true");
    let outer = lab.using(order[0]).start_line(&line);
    lab.until_written("started");

    signal(&outer, Signal::SIGTERM);
    ended(outer).expect(143);
    assert_eq!(lab.lines("terms"), ["x"], "{order:?}");
    for task in ["b", "c"] {
        assert_eq!(lab.state_of(task), "failed", "{task} of {order:?}");
    }
}
