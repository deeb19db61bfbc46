//! Leases at random.

use rand::RngExt;
use rand::rngs::StdRng;

use super::task::{claim, name};
use super::{number, version};
use crate::engine::state_machine::lease::{Acquire, LeaseCommand, LeaseStep, SessionId};
use crate::id::{NodeId, Version};

/// One of a few: some are of one node that was started again.
pub(crate) fn session(rng: &mut StdRng) -> SessionId {
    SessionId {
        node: NodeId::from_u64(rng.random_range(1..4)),
        boot: [rng.random_range(0..2); 16],
        random: [0; 16],
    }
}

pub(crate) fn command(rng: &mut StdRng) -> LeaseCommand {
    LeaseCommand {
        session: session(rng),
        step: match rng.random_range(0..8) {
            0 => LeaseStep::End,
            1..3 => LeaseStep::Release {
                name: name(rng),
                claim: claim(rng),
            },
            _ => LeaseStep::Acquire(Acquire {
                name: name(rng),
                claim: claim(rng),
                holder: name(rng),
                ttl_ms: number(rng),
                seen: version(rng),
            }),
        },
    }
}

/// What may be in a log at `at`.
pub(crate) fn sound_command(rng: &mut StdRng, at: u64) -> LeaseCommand {
    let mut command = command(rng);
    let lease = format!("lease {}", rng.random_range(0..3));
    match &mut command.step {
        LeaseStep::Acquire(ask) => {
            let (holder, ttl_ms, seen) = ("host".into(), 15_000, Version::new(at - 1));
            *ask = Acquire {
                name: lease,
                claim: ask.claim,
                holder,
                ttl_ms,
                seen,
            };
        }
        LeaseStep::Release { name, .. } => *name = lease,
        LeaseStep::End => {}
    }
    command
}
