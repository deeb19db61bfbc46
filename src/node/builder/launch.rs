//! Turns a builder into a running node: checks its settings, binds its sockets and starts its thread.

use std::net::SocketAddr;
use std::sync::Arc;

use super::{NetworkBuilder, ticket_of};
use crate::engine::peer::voter_list::{VoterList, check_network_name};
use crate::engine::peer::{Access, Secret, Ticket, TicketScope};
use crate::engine::transport::{MultiTransport, Transport, public_key};
use crate::id::NodeId;
use crate::metrics::Counts;
use crate::node::start::{Node, StartPlan};
use crate::node::thread::{NodeThread, dropped_nodes_closed};
use crate::node::voter_store::DataLocation;
use crate::node::{Network, NetworkError, addresses};

/// What a network without a secret uses. It keeps nobody out, so it works on loopback only.
const LOOPBACK_SECRET: &[u8] = b"raft-once: loopback, no secret";

pub(super) async fn start(builder: NetworkBuilder) -> Result<Network, NetworkError> {
    // Taken before the attempt, because a node may finish closing while the attempt fails.
    let closed = dropped_nodes_closed();
    match (try_start(builder.clone()).await, closed) {
        (Err(NetworkError::Bind { .. } | NetworkError::DataDirInUse { .. }), Some(closed)) => {
            closed.await;
            try_start(builder).await
        }
        (started, _) => started,
    }
}

async fn try_start(mut builder: NetworkBuilder) -> Result<Network, NetworkError> {
    match builder.joins_with.take() {
        Some(ticket) => join(builder, ticket).await,
        None => start_listed(builder).await,
    }
}

/// Starts a node that has the list of voters and the secret.
async fn start_listed(builder: NetworkBuilder) -> Result<Network, NetworkError> {
    check_network_name(&builder.network)?;
    builder.limits.check()?;
    let mut voters = VoterList::new(builder.voters.clone())?;
    let secret = builder.secret.clone().transpose()?;
    let is_listed = |name: &String| voters.by_name(name).is_some();
    let voter = match (&builder.name, &builder.storage) {
        (None, None | Some(DataLocation::Memory)) => None,
        (None, Some(_)) => return Err(NetworkError::StorageOfObserver),
        (Some(name), None) if !is_listed(name) => None,
        (Some(name), Some(_)) if !is_listed(name) => {
            let names = voters.names().into_iter().map(Into::into).collect();
            let name = name.clone();
            return Err(NetworkError::UnknownVoter { name, names });
        }
        (Some(name), None) => return Err(NetworkError::NoStorage { name: name.clone() }),
        (Some(name), Some(place)) => Some((name.clone(), place.clone())),
    };
    let addrs = addrs_to_bind(&builder, &voters).await?;
    let open = addrs.iter().find(|addr| !addr.ip().is_loopback());
    let secret = match (secret, open) {
        (Some(secret), _) => secret,
        // Through a relay, other machines reach even a loopback address.
        (None, _) if builder.relay.is_some() => return Err(NetworkError::relay_needs_secret()),
        (None, None) => {
            tracing::warn!(
                "this network has no secret, so every user of this machine can read, write and \
                     vote: give all its nodes a secret"
            );
            Secret::try_from(LOOPBACK_SECRET)?
        }
        (None, Some(addr)) => return Err(NetworkError::SecretMissing { addr: *addr }),
    };
    let seed = match &voter {
        Some((name, _)) => secret.voter_key_seed(&builder.network, name),
        None => random(&builder),
    };
    let other = builder.other_secret.clone().transpose()?;
    let access = Access::Secret(secret.clone(), other.clone());
    let (network, name) = (builder.network.clone(), builder.name.clone());
    let is_voter = voter.is_some();
    let ticket = move |bound| {
        if let Some(name) = name.filter(|_| is_voter) {
            voters.bound(&name, bound);
        }
        ticket_of(
            &network,
            &voters,
            &secret,
            other.as_ref(),
            TicketScope::run(),
        )
    };
    run(
        builder,
        voter,
        access,
        EndpointConfig { seed, addrs },
        ticket,
    )
    .await
}

/// Joins as an observer with what a ticket says.
async fn join(builder: NetworkBuilder, ticket: Ticket) -> Result<Network, NetworkError> {
    let settings = [
        ("voters", !builder.voters.is_empty()),
        ("name", builder.name.is_some()),
        ("secret", builder.secret.is_some()),
        ("other_secret", builder.other_secret.is_some()),
        (
            "data_dir",
            !matches!(builder.storage, None | Some(DataLocation::Memory)),
        ),
    ];
    if let Some((setting, _)) = settings.into_iter().find(|(_, is_set)| *is_set) {
        return Err(NetworkError::ConflictsWithTicket { setting });
    }
    builder.limits.check()?;
    let addrs = addrs_to_bind(&builder, &ticket.voter_list()?).await?;
    let access = Access::Ticket(ticket.key, ticket.scope.clone());
    let seed = random(&builder);
    run(
        builder,
        None,
        access,
        EndpointConfig { seed, addrs },
        |_| ticket,
    )
    .await
}

/// The identity and addresses of a node's transport endpoint.
struct EndpointConfig {
    /// The seed of the node's key pair.
    seed: [u8; 32],
    addrs: Vec<SocketAddr>,
}

/// Starts the node on a thread of its own. `ticket`: that of a node that is bound there.
async fn run(
    builder: NetworkBuilder,
    voter: Option<(String, DataLocation)>,
    access: Access,
    EndpointConfig { seed, addrs }: EndpointConfig,
    ticket: impl FnOnce(SocketAddr) -> Ticket + Send + 'static,
) -> Result<Network, NetworkError> {
    let label = match &voter {
        Some((name, _)) => name.clone(),
        None => NodeId::of_key(&public_key(&seed).0).to_string(),
    };
    // Here, since the program may count by thread.
    let counts = Arc::new(Counts::new(&builder.network, &label));
    // A network of one voter in memory is one for tests, and nobody waits for its heartbeats.
    let is_for_tests =
        matches!(voter, Some((_, DataLocation::Memory))) && builder.voters.len() == 1;
    let addr = addrs[0];
    let no_thread = |reason: String| NetworkError::Bind { addr, reason };
    let thread = if is_for_tests || is_simulated(&builder) {
        NodeThread::here()
    } else {
        let thread = NodeThread::start().await;
        thread.map_err(|error| no_thread(format!("there is no thread for it: {error}")))?
    };
    let there = thread.clone();
    let start = async move {
        let transport = bind_at(&builder, seed, &addrs).await?;
        let random = random(&builder);
        let ticket = ticket(transport.local_addr());
        let started = Node::start(StartPlan {
            network: builder.network,
            voter,
            voters: ticket.voters.clone(),
            access,
            ticket,
            transport: transport.clone(),
            write_timeout: builder.write_timeout,
            timing: builder.timing,
            log_config: builder.log_config,
            limits: builder.limits,
            job_rules: builder.job_rules,
            clock: builder.clock,
            counts,
            thread: there,
            random,
        });
        if started.is_err() {
            transport.close().await;
        }
        Ok::<_, NetworkError>(Network { node: started? })
    };
    let started = thread.run(start).await;
    let started = started.unwrap_or_else(|| Err(no_thread("its thread has ended".into())));
    if started.is_err() {
        thread.close().await;
    }
    started
}

#[cfg_attr(not(any(test, feature = "testing")), expect(unused_variables))]
fn is_simulated(builder: &NetworkBuilder) -> bool {
    #[cfg(any(test, feature = "testing"))]
    return builder.sim.is_some();
    #[cfg(not(any(test, feature = "testing")))]
    false
}

/// Seeded where the network is simulated: one seed, one history.
#[cfg_attr(not(any(test, feature = "testing")), expect(unused_variables))]
fn random(builder: &NetworkBuilder) -> [u8; 32] {
    #[cfg(any(test, feature = "testing"))]
    if let Some(net) = &builder.sim {
        return net.random();
    }
    rand::random()
}

async fn bind_at(
    builder: &NetworkBuilder,
    seed: [u8; 32],
    addrs: &[SocketAddr],
) -> Result<Arc<dyn Transport>, NetworkError> {
    let [first, others @ ..] = addrs else {
        unreachable!("`addrs_to_bind` returns at least one");
    };
    let first = *first;
    let failed = |error| NetworkError::of_bind(first, error);
    let relay = builder.relay.clone().transpose();
    let relay = relay.map_err(|reason| NetworkError::Relay { reason })?;
    #[cfg(any(test, feature = "testing"))]
    if let Some(net) = &builder.sim {
        // A simulated node has one address.
        let bound = net.bind(seed, first).map_err(failed)?;
        // Elections, too, follow from the seed of the network.
        let [a, b, c, d, e, f, g, h, ..] = net.random();
        crate::engine::raft::seed_elections(u64::from_le_bytes([a, b, c, d, e, f, g, h]));
        return Ok(Arc::new(bound));
    }
    let bound = MultiTransport::bind(seed, first, others, builder.link_config, relay).await;
    Ok(Arc::new(bound.map_err(failed)?))
}

/// What was asked for, or else the voter's own addresses, or any port of an observer. There is
/// at least one address.
async fn addrs_to_bind(
    builder: &NetworkBuilder,
    voters: &VoterList,
) -> Result<Vec<SocketAddr>, NetworkError> {
    if let Some(addr) = builder.bind {
        return Ok(addresses::of_bind(addr));
    }
    match builder.name.as_ref().and_then(|name| voters.by_name(name)) {
        Some(own) => addresses::of_voter(&own.addr, voters).await,
        None => Ok(addresses::of_observer(voters).await),
    }
}
