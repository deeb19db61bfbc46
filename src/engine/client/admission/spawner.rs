//! Hands tasks to the node's thread in batches.
//!
//! tokio takes one task from another thread at a time, and then runs what that has woken. Each
//! request would therefore be sent in its own packet. Here one task spawns all that have arrived,
//! so that they run before the connection's driver does.

use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;

use crate::engine::context::Context;
use crate::sync::lock;

type Arrived = Arc<Mutex<Vec<BoxFuture<'static, ()>>>>;

pub(super) struct Spawner {
    context: Arc<Context>,
    arrived: Arrived,
}

/// Takes the tasks that have arrived. If the node stops first, it drops them.
struct Batch(Option<Arrived>);

impl Spawner {
    pub(super) fn new(context: Arc<Context>) -> Self {
        let arrived = Arc::default();
        Self { context, arrived }
    }

    pub(super) fn spawn(&self, task: BoxFuture<'static, ()>) {
        let mut arrived = lock(&self.arrived);
        arrived.push(task);
        if arrived.len() > 1 {
            return;
        }
        drop(arrived);

        let context = self.context.clone();
        let mut batch = Batch(Some(self.arrived.clone()));
        self.context.spawn(async move {
            for waiting in batch.take() {
                context.spawn(waiting);
            }
        });
    }
}

impl Batch {
    fn take(&mut self) -> Vec<BoxFuture<'static, ()>> {
        let arrived = self.0.take();
        arrived.map_or_else(Vec::new, |it| std::mem::take(&mut *lock(&it)))
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        self.take();
    }
}
