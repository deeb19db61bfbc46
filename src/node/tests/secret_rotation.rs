//! The secret is changed while the network runs.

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

fn describe(net: &SimNet, own: &str, other: Option<&str>) -> NetworkBuilder {
    let voters = "abc".chars().map(|name| (name, addr_of(name).to_string()));
    let builder = Network::builder("test").voters(voters).secret(own);
    let builder = builder.simulated(net);
    match other {
        Some(other) => builder.other_secret(other),
        None => builder,
    }
}

async fn write(network: &Network, value: u64) {
    let cell = Once::<u64>::writer(network, value.to_string());
    let written = timeout(Duration::from_secs(10), cell.write(value)).await;
    assert!(matches!(written, Ok(Ok(_))), "{:#?}", network.status());
}

async fn join(ticket: &Ticket, net: &SimNet) -> Network {
    Network::join_simulated(ticket, net).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_secret_is_changed_without_an_outage() {
    let net = SimNet::new(1);
    let disks = [1, 2, 3].map(SimDisk::new);
    let mut nodes = Vec::new();
    for (name, disk) in "abc".chars().zip(&disks) {
        let node = describe(&net, OLD, None).name(name).on_disk(disk);
        nodes.push(node.start().await.unwrap());
    }
    let old_ticket = describe(&net, OLD, None).ticket().unwrap();
    let old = join(&old_ticket, &net).await;
    write(&old, 0).await;
    let new_ticket = describe(&net, NEW, Some(OLD)).ticket().unwrap();
    // People keep tickets in files.
    let new_ticket: Ticket = new_ticket.to_string().parse().unwrap();
    let mut new = None;
    let mut value = 1;
    for (own, other) in [(OLD, Some(NEW)), (NEW, Some(OLD)), (NEW, None)] {
        for (at, name) in "abc".chars().enumerate() {
            nodes[at].shutdown().await;
            let node = describe(&net, own, other).name(name).on_disk(&disks[at]);
            nodes[at] = node.start().await.unwrap();
            assert!(nodes[at].ready().await);
            // The others learn its new key.
            tokio::time::sleep(Duration::from_secs(1)).await;
            for client in [&old, &nodes[at]].into_iter().chain(&new) {
                // Until the last step, both tickets are good.
                if other.is_some() || !std::ptr::eq(client, &old) {
                    write(client, value).await;
                    value += 1;
                }
            }
        }
        if new.is_none() {
            new = Some(join(&new_ticket, &net).await);
        }
    }
    let late = join(&new_ticket, &net).await;
    write(&late, value).await;
    let late = join(&old_ticket, &net).await;
    let ready = timeout(Duration::from_secs(30), late.ready()).await;
    assert!(ready.is_err(), "an old ticket is void");
}
