//! The first start. In a run that loses disks, the voters wait for an operator, who either runs
//! `once init` or configures the first voter's ID and never removes it. In the other runs, they
//! have `bootstrap` until the cluster exists.

use super::world::{MachineClock, World};
use crate::node::init::init_cluster;

impl World {
    /// Starts the initial voters, and lets them bootstrap. Does not wait for the cluster.
    pub(super) async fn start_cluster(&mut self) -> Result<(), String> {
        self.power_up(0).await?;

        let has_operator = self.plan.loses_disks;
        let uses_id = self.plan.seed.is_multiple_of(2);
        if has_operator && uses_id {
            let first = self.voters[0].incarnation.as_ref();
            self.bootstrap_id = first.map(|incarnation| incarnation.network.node_id());
        }

        for n in 1..self.plan.voters {
            self.power_up(n).await?;
        }

        if has_operator && !uses_id {
            self.spawn_init().await?;
        }
        Ok(())
    }

    /// Runs `once init` in the background, until it has seen the cluster.
    async fn spawn_init(&mut self) -> Result<(), String> {
        let builder = self.node_builder("operator", &MachineClock::default());
        let started = builder.start().await;
        let operator = started.map_err(|error| format!("the operator failed to start: {error}"))?;

        self.init.spawn(async move {
            let result = init_cluster(&operator, drop).await;
            result.expect("the operator has the secret");
            operator.shutdown().await;
        });
        Ok(())
    }
}
