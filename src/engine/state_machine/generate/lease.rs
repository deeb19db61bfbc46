//! Random lease commands.

use rand::RngExt;
use rand::rngs::StdRng;

use super::task::{claim, name};
use super::{number, version};
use crate::engine::state_machine::lease::{Acquire, LeaseCommand, LeaseStep, SessionId};
use crate::id::{NodeId, Version};

/// Picks from a few sessions, some of which are different boots of one node.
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
                read_version: version(rng),
            }),
        },
    }
}

/// Generates a command that is valid at log index `index`.
pub(crate) fn valid_command(rng: &mut StdRng, index: u64) -> LeaseCommand {
    let mut command = command(rng);
    let lease = format!("lease {}", rng.random_range(0..3));
    match &mut command.step {
        LeaseStep::Acquire(request) => {
            let holder = "host".into();
            let ttl_ms = 15_000;
            let read_version = Version::new(index - 1);
            *request = Acquire {
                name: lease,
                claim: request.claim,
                holder,
                ttl_ms,
                read_version,
            };
        }
        LeaseStep::Release { name, .. } => *name = lease,
        LeaseStep::End => {}
    }
    command
}
