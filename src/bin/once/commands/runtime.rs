//! Runs a subcommand to its end, on a runtime of its own.

use futures::FutureExt;
use tokio::runtime::Builder;

use crate::args::CommonArgs;
use crate::error::ExitResult;
use crate::store::TaskStore;

/// Runs `work` on a new runtime with one thread.
pub(super) fn block_on(work: impl Future<Output = ExitResult>) -> ExitResult {
    block_on_runtime(Builder::new_current_thread(), work)
}

/// Runs `work` on a new runtime. Blocking threads that still wait for a file lock are abandoned and
/// exit with the process.
pub(super) fn block_on_runtime(
    mut builder: Builder,
    work: impl Future<Output = ExitResult>,
) -> ExitResult {
    let runtime = builder.enable_all().build()?;

    // With the box, all subcommands share one copy of the scheduler's code.
    let result = runtime.block_on(work.boxed_local());
    runtime.shutdown_background();
    result
}

/// Opens the cluster or the local state, runs `subcommand` against it, and closes it.
pub(super) fn with_store<A>(
    subcommand: impl AsyncFnOnce(&TaskStore, &A) -> ExitResult,
    args: &A,
    common: &CommonArgs,
) -> ExitResult {
    block_on(async {
        let store = TaskStore::open(common).await?;
        let result = subcommand(&store, args).await;

        let result = result.map_err(|error| store.with_outage_reason(error));
        store.close().await;
        result
    })
}
