//! Tests of secret rotation in a running cluster.

use std::time::Duration;

use tokio::time::timeout;

use super::super::Network;
use super::machines::addr_of;
use crate::engine::storage::SimDisk;
use crate::engine::transport::sim::SimNet;
use crate::once::Once;
use crate::sync::lock;
use crate::{NetworkBuilder, Ticket};

const OLD: &str = "the old secret of the tests";
const NEW: &str = "the new secret of the tests";

fn builder_with_secrets(net: &SimNet, secret: &str, other: Option<&str>) -> NetworkBuilder {
    let voters = "abc".chars().map(|name| (name, addr_of(name).to_string()));
    let builder = Network::builder("test").voters(voters).secret(secret);
    let builder = builder.simulated(net);
    match other {
        Some(other) => builder.other_secret(other),
        None => builder,
    }
}

async fn write(network: &Network, value: u64) {
    let cell = Once::<u64>::writer(network, value.to_string());
    let result = timeout(Duration::from_secs(10), cell.write(value)).await;
    assert!(matches!(result, Ok(Ok(_))), "{:#?}", network.status());
}

async fn join(ticket: &Ticket, net: &SimNet) -> Network {
    Network::join_simulated(ticket, net).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn secret_is_rotated_without_outage() {
    let net = SimNet::new(1);
    let disks = [1, 2, 3].map(SimDisk::new);
    let mut nodes = Vec::new();
    for (name, disk) in "abc".chars().zip(&disks) {
        let node = builder_with_secrets(&net, OLD, None)
            .name(name)
            .on_disk(disk);
        nodes.push(node.start().await.unwrap());
    }
    let old_ticket = builder_with_secrets(&net, OLD, None).ticket().unwrap();
    let old_observer = join(&old_ticket, &net).await;
    write(&old_observer, 0).await;
    let new_ticket = builder_with_secrets(&net, NEW, Some(OLD)).ticket().unwrap();
    // Round-trip through text, as a ticket file would.
    let new_ticket: Ticket = new_ticket.to_string().parse().unwrap();
    let mut new_observer = None;
    let mut value = 1;
    for (secret, other) in [(OLD, Some(NEW)), (NEW, Some(OLD)), (NEW, None)] {
        for (index, name) in "abc".chars().enumerate() {
            nodes[index].shutdown().await;
            let node = builder_with_secrets(&net, secret, other)
                .name(name)
                .on_disk(&disks[index]);
            nodes[index] = node.start().await.unwrap();
            assert!(nodes[index].ready().await);
            // Let the other voters learn its new key.
            tokio::time::sleep(Duration::from_secs(1)).await;
            for client in [&old_observer, &nodes[index]]
                .into_iter()
                .chain(&new_observer)
            {
                // Both tickets are valid until the last step.
                if other.is_some() || !std::ptr::eq(client, &old_observer) {
                    write(client, value).await;
                    value += 1;
                }
            }
        }
        if new_observer.is_none() {
            new_observer = Some(join(&new_ticket, &net).await);
        }
    }
    let late = join(&new_ticket, &net).await;
    write(&late, value).await;
    let late = join(&old_ticket, &net).await;
    let ready = timeout(Duration::from_secs(30), late.ready()).await;
    assert!(ready.is_err(), "the old ticket is still accepted");
}

/// One of the ticket's two keys for the voter is wrong, whichever secret the voter prefers.
#[tokio::test(start_paused = true)]
async fn ticket_with_both_keys_is_never_refused() {
    let net = SimNet::new(1);
    net.set_delay(Duration::from_millis(50), Duration::from_millis(50));
    let builder = |secret, other| {
        let builder = builder_with_secrets(&net, secret, Some(other));
        builder.voters([("a", addr_of('a').to_string())])
    };
    let disk = SimDisk::new(1);
    let ticket = builder(NEW, OLD).ticket().unwrap();

    let mut observers = Vec::new();
    for (secret, other) in [(OLD, NEW), (NEW, OLD), (OLD, NEW)] {
        let voter = builder(secret, other).name("a").on_disk(&disk);
        let voter = voter.start().await.unwrap();
        observers.push(join(&ticket, &net).await);

        for observer in &observers {
            let cell = Once::<u64>::writer(observer, "cell");
            assert_eq!(cell.get_or_init_exclusive(async || 7).await, Ok(&7));
            assert!(observer.ready().await);

            let history = lock(&observer.state_cell().history);
            let refusal = history.iter().find_map(|(_, state)| state.refusal());
            assert_eq!(refusal, None);
        }
        voter.shutdown().await;
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}
