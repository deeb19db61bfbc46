//! State in the default directory is not created where the next container would not find it.

use crate::support::once::Lab;
use crate::support::output::Finished;
use crate::support::ports::free_addr;
use crate::support::prerequisites::unshare_mounts;
use crate::voter::Voter;

/// Runs `script` with its home on an overlay, as in a container without a volume.
fn in_container(lab: &Lab, script: &str) -> Finished {
    let setup = "mkdir -p layers home; mount -t tmpfs none layers
        (cd layers; mkdir image upper work)
        mount -t overlay -o lowerdir=layers/image,upperdir=layers/upper,workdir=layers/work x home
        export HOME=$PWD/home; unset ONCE_STATE_DIR XDG_STATE_HOME";
    lab.write_private("container", &format!("set -e\n{setup}\n{script}"));
    lab.script(&format!("{} sh container", unshare_mounts()))
}

#[apply(test_case!)]
#[requires(OVERLAY)]
fn no_store_or_voter_is_created_in_the_default_directory() {
    let lab = Lab::new();
    let serve = format!("once serve --voters a={}", free_addr());
    lab.once("secret --out secret").expect(0);

    for line in [
        "once run a --quiet -- echo ran",
        "once claim a",
        "once create a",
        "once cell seed 1",
        &format!("{serve} --secret-file secret"),
        // Its generated secret would be lost.
        &format!("{serve} --data-dir volume"),
    ] {
        let refused = in_container(&lab, line);
        assert!(
            refused.err.contains("mount a volume"),
            "{line}: {refused:?}"
        );
        assert_eq!(refused.expect(64), "");
    }
}

#[apply(test_case!)]
#[requires(OVERLAY)]
fn named_directory_is_accepted_and_an_existing_store_opens() {
    let script = "ONCE_STATE_DIR=~/.local/state/once once run a -- echo first
        once run a -- echo again
        once run b -- echo second";
    let output = in_container(&Lab::new(), script).expect(0);
    assert_eq!(output, "first\nsecond\n");
}

#[apply(test_case!)]
#[requires(OVERLAY)]
fn lock_is_taken_with_a_warning_unless_the_directory_is_named() {
    let lab = Lab::new();
    let warned = in_container(&lab, "once lock a -- echo ran");
    assert!(warned.err.contains("set ONCE_STATE_DIR"), "{warned:?}");
    assert_eq!(warned.expect(0), "ran\n");

    let named = in_container(&lab, "ONCE_STATE_DIR=~/state once lock a -- echo ran");
    assert_eq!(named.err, "");
    assert_eq!(named.expect(0), "ran\n");
}

#[apply(test_case!)]
#[requires(OVERLAY)]
fn client_with_a_ticket_needs_no_volume_even_to_save_an_outcome() {
    let voter = Voter::start(":", "");
    let pid = voter.process.id();
    let script = format!(
        "once run a --record-within 1s -- kill -STOP {pid} || echo $?
        kill -CONT {pid}
        once check a"
    );
    let output = in_container(&voter.lab, &script).expect(0);
    assert_eq!(output, "79\na has succeeded\n");
}
