//! Tests of secret rotation in a running cluster.

use std::time::Duration;

use tokio::time::timeout;

use super::super::Network;
use super::machines::addr_of;
use crate::engine::storage::SimDisk;
use crate::engine::transport::sim::SimNet;
use crate::once::Once;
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
