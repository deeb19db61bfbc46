//! The events for etcd.

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::sleep;

use super::arrivals::Endpoint;
use super::events::Cluster;
use crate::plan::{VALUE_BYTES, uuid_key, value};
use crate::systems::etcd::{Etcd, claim_request, is_won};

/// The lease lasts long enough for writes at this rate.
const FILL_RATE_MIN: u64 = 3_500;

impl Cluster for Etcd {
    async fn leader(&mut self) -> Result<usize> {
        Etcd::leader(self).await
    }

    fn endpoint(&self, server: usize) -> Endpoint {
        Endpoint {
            address: self.address(server),
            request: Box::new(|| claim_request(&uuid_key(), &value(VALUE_BYTES))),
            won: is_won,
        }
    }

    fn process_id(&self, server: usize) -> Result<u32> {
        Etcd::process_id(self, server)
    }

    async fn stop(&mut self, server: usize) -> Result<()> {
        self.take_process(server)?.terminate().await
    }

    fn kill(&mut self, server: usize) -> Result<()> {
        Etcd::kill(self, server)
    }

    async fn resume(&mut self, server: usize) -> Result<()> {
        self.restart(server).await?;
        self.wait_until_current(server).await
    }

    async fn replace(&mut self, server: usize) -> Result<()> {
        Etcd::replace(self, server).await?;
        self.wait_until_current(server).await
    }

    async fn backup(&mut self) -> Result<()> {
        self.save_snapshot().await
    }

    async fn write_expiring(&mut self, count: u64) -> Result<Instant> {
        let ttl = Duration::from_secs(count / FILL_RATE_MIN + 10);
        let deadline = Instant::now() + ttl;
        self.write_with_one_lease(count, ttl).await?;
        Ok(deadline)
    }

    async fn wait_for_removal(&mut self) -> Result<()> {
        // It may not respond while it revokes the lease.
        while self.has_leases().await.unwrap_or(true) {
            sleep(Duration::from_millis(500)).await;
        }
        Ok(())
    }
}
