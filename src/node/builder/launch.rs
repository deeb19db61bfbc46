//! Turns a builder into a running node: checks its settings, binds its sockets and starts its
//! thread.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;

use super::occupants::{self, Occupants, Resource};
use super::{NetworkBuilder, build_ticket};
use crate::engine::peer::voter_list::{VoterList, check_network_name};
use crate::engine::peer::{Access, EmptyDisk, Secret, Ticket, TicketScope};
use crate::engine::storage::shortage;
use crate::engine::transport::{MultiTransport, Transport, public_key};
use crate::id::NodeId;
use crate::metrics::NodeMetrics;
use crate::node::start::{Node, NodeConfig};
use crate::node::thread::NodeThread;
use crate::node::voter_store::DataLocation;
use crate::node::{Network, NetworkError, addresses};

/// Starts the node. If another node of this process occupies its port or data directory, waits for
/// that node and retries once.
///
/// The future is boxed so that it is compiled here, and not again in every service.
pub(super) fn start(builder: NetworkBuilder) -> BoxFuture<'static, Result<Network, NetworkError>> {
    Box::pin(start_with_retry(builder))
}

async fn start_with_retry(builder: NetworkBuilder) -> Result<Network, NetworkError> {
    // List the occupants before the attempt, because one may exit while the attempt fails.
    let occupants = Occupants::now();
    match try_start(builder.clone()).await {
        Err(error) if occupants.wait_for_cause_of(&error).await => try_start(builder).await,
        result => result,
    }
}

async fn try_start(mut builder: NetworkBuilder) -> Result<Network, NetworkError> {
    match builder.joins_with.take() {
        Some(ticket) => join(builder, ticket).await,
        None => start_listed(builder).await,
    }
}

/// Starts a node that is configured with a voter list rather than a ticket.
async fn start_listed(mut builder: NetworkBuilder) -> Result<Network, NetworkError> {
    check_network_name(&builder.network)?;
    builder.settings.limits.check()?;
    let mut voters = VoterList::new(builder.voters.clone())?;
    let secret = builder.secret.clone().transpose()?;

    // A listed name with storage makes a voter. An observer has no storage, except that
    // `in_memory` without a name is ignored.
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
        (Some(name), Some(location)) => Some((name.clone(), location.clone())),
    };

    let addrs = addrs_to_bind(&builder, &voters).await?;
    let exposed = addrs.iter().find(|addr| !addr.ip().is_loopback());
    let secret = match (secret, exposed) {
        (Some(secret), _) => secret,
        // Through a relay, other machines reach even a loopback address.
        (None, _) if builder.relay.is_some() => return Err(NetworkError::relay_needs_secret()),
        // No other node needs the secret of a sole voter, whose data does not depend on it.
        (None, None) if voter.is_some() && builder.voters.len() == 1 => Secret::generate(),
        (None, _) => {
            let addr = *exposed.unwrap_or(&addrs[0]);
            return Err(NetworkError::SecretMissing { addr });
        }
    };

    // A cluster that no other machine can reach is created like a database file.
    let is_local = voters.is_on_loopback() && exposed.is_none() && builder.relay.is_none();
    let is_disposable = builder.empty_disk == Some(EmptyDisk::Bootstrap);
    if is_local {
        builder.empty_disk.get_or_insert(EmptyDisk::Bootstrap);
    } else if is_disposable && voter.is_some() {
        tracing::warn!(
            "the setting for an empty disk is `bootstrap`, so the loss of all disks would start a \
             second cluster: remove it unless this cluster is disposable"
        );
    }

    let key_seed = match &voter {
        Some((name, _)) => secret.voter_key_seed(&builder.network, name),
        None => random_bytes(&builder),
    };
    let other_secret = builder.other_secret.clone().transpose()?;
    let access = Access::Secret(secret.clone(), other_secret.clone());

    let network = builder.network.clone();
    let name = builder.name.clone();
    let is_voter = voter.is_some();
    let make_ticket = move |bound_addr| {
        if is_voter && let Some(name) = name {
            voters.set_bound_addr(&name, bound_addr);
        }
        build_ticket(
            &network,
            &voters,
            &secret,
            other_secret.as_ref(),
            TicketScope::run(),
        )
    };

    spawn_node(builder, voter, access, key_seed, addrs, make_ticket).await
}

/// Starts an observer that joins with a ticket.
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

    builder.settings.limits.check()?;
    let addrs = addrs_to_bind(&builder, &ticket.voter_list()?).await?;
    let access = Access::Ticket(ticket.key, ticket.scope.clone());
    let key_seed = random_bytes(&builder);

    spawn_node(builder, None, access, key_seed, addrs, |_| ticket).await
}

/// Starts the node on its own thread. `make_ticket` receives the bound address, which is unknown
/// beforehand if the port is 0.
async fn spawn_node(
    builder: NetworkBuilder,
    voter: Option<(String, DataLocation)>,
    access: Access,
    key_seed: [u8; 32],
    addrs: Vec<SocketAddr>,
    make_ticket: impl FnOnce(SocketAddr) -> Ticket + Send + 'static,
) -> Result<Network, NetworkError> {
    let label = match &voter {
        Some((name, _)) => name.clone(),
        None => NodeId::of_key(&public_key(&key_seed).0).to_string(),
    };
    // Register the metrics on the caller's thread, because its recorder may be thread-local.
    let metrics = Arc::new(NodeMetrics::new(&builder.network, &label));

    // A single in-memory voter is a test setup, and no peer depends on its heartbeats.
    let is_for_tests =
        matches!(voter, Some((_, DataLocation::Memory))) && builder.voters.len() == 1;
    let addr = addrs[0];
    let thread_error = |reason: String| NetworkError::Bind { addr, reason };
    let thread = if is_for_tests || is_simulated(&builder) {
        NodeThread::current()
    } else {
        NodeThread::start(voter.is_some()).await.map_err(|error| {
            let remedy = shortage::remedy(&error).unwrap_or("check the process's limits");
            thread_error(format!(
                "cannot start the node's threads: {error}; {remedy}"
            ))
        })?
    };

    // Record the resources before taking them, because a start that is canceled continues on its
    // thread.
    let exited = thread.exited();
    let occupy = move |resource| {
        if let Some(exited) = &exited {
            occupants::record(resource, exited);
        }
    };
    occupy(Resource::Port(addr.port()));
    if let Some((_, DataLocation::Dir(dir))) = &voter {
        occupy(Resource::DataDir(dir.clone()));
    }

    let node_thread = thread.clone();
    let start = async move {
        let transport = bind_transport(&builder, key_seed, &addrs).await?;
        if addr.port() == 0 {
            occupy(Resource::Port(transport.local_addr().port()));
        }

        let rng_seed = random_bytes(&builder);
        let ticket = make_ticket(transport.local_addr());
        let result = Node::start(NodeConfig {
            network: builder.network,
            voter,
            empty_disk: builder.empty_disk.unwrap_or_default(),
            access,
            ticket,
            transport: transport.clone(),
            write_timeout: builder.write_timeout,
            settings: builder.settings,
            metrics,
            thread: node_thread,
            rng_seed,
        });

        if result.is_err() {
            transport.close().await;
        }
        Ok::<_, NetworkError>(Network { node: result? })
    };

    let result = thread.run(start).await;
    let result = result.unwrap_or_else(|| Err(thread_error("the node's thread has exited".into())));
    if result.is_err() {
        thread.close().await;
    }
    result
}

#[cfg_attr(not(any(test, feature = "testing")), expect(unused_variables))]
fn is_simulated(builder: &NetworkBuilder) -> bool {
    #[cfg(any(test, feature = "testing"))]
    return builder.sim.is_some();
    #[cfg(not(any(test, feature = "testing")))]
    false
}

/// Returns random bytes, which come from the seed on a simulated network so that runs are
/// deterministic.
#[cfg_attr(not(any(test, feature = "testing")), expect(unused_variables))]
fn random_bytes(builder: &NetworkBuilder) -> [u8; 32] {
    #[cfg(any(test, feature = "testing"))]
    if let Some(net) = &builder.sim {
        return net.random();
    }
    rand::random()
}

async fn bind_transport(
    builder: &NetworkBuilder,
    key_seed: [u8; 32],
    addrs: &[SocketAddr],
) -> Result<Arc<dyn Transport>, NetworkError> {
    let first = addrs[0];
    let bind_error = |error| NetworkError::from_bind_error(first, error);
    let relay = builder.relay.clone().transpose();
    let relay = relay.map_err(|reason| NetworkError::Relay { reason })?;

    #[cfg(any(test, feature = "testing"))]
    if let Some(net) = &builder.sim {
        // A simulated node has one address.
        let transport = net.bind(key_seed, first).map_err(bind_error)?;
        // Derive election timeouts from the simulation's seed too.
        let [a, b, c, d, e, f, g, h, ..] = net.random();
        crate::engine::raft::seed_elections(u64::from_le_bytes([a, b, c, d, e, f, g, h]));
        return Ok(Arc::new(transport));
    }

    let transport = MultiTransport::bind(key_seed, addrs, builder.link_config, relay).await;
    Ok(Arc::new(transport.map_err(bind_error)?))
}

/// Returns the explicit bind address if there is one, and otherwise a voter's own addresses or an
/// observer's ephemeral ports. Never empty.
async fn addrs_to_bind(
    builder: &NetworkBuilder,
    voters: &VoterList,
) -> Result<Vec<SocketAddr>, NetworkError> {
    if let Some(addr) = builder.bind {
        return Ok(addresses::for_explicit_bind(addr));
    }
    match builder.name.as_ref().and_then(|name| voters.by_name(name)) {
        Some(voter) => addresses::for_voter(&voter.addr, voters).await,
        None => Ok(addresses::for_observer(voters).await),
    }
}
