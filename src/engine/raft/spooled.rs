//! Spools frames to the local disk for a slow receiver, so that their source, such as a redb read
//! transaction, is released early.

use super::blocking::BlockingPool;
use crate::engine::storage::{SpoolError, VoterState};

pub(crate) struct SpooledFrames {
    reader: crate::engine::storage::SpoolReader,
    blocking: BlockingPool,
}

impl SpooledFrames {
    /// Starts spooling the frames that `next` produces, in a task on the caller's runtime.
    pub(crate) fn start<E: ToString>(
        state: &VoterState,
        blocking: &BlockingPool,
        next: impl FnMut() -> Result<Option<Vec<u8>>, E> + Send + 'static,
    ) -> Result<Self, SpoolError> {
        let (writer, reader) = state.spool()?;
        let writer_pool = blocking.clone();
        let blocking = blocking.clone();
        tokio::spawn(async move {
            // Use the state's writer thread, because this refills redb's cache. Write one frame per
            // call, because the voter may be waiting for that thread.
            let mut remaining = Some((writer, next));
            while let Some((spool, next_frame)) = remaining {
                let written = writer_pool
                    .run_on_writer(move || spool.write_next(next_frame))
                    .await;
                // A panic ends the loop, and the reader reports the failure.
                remaining = written.ok().flatten();
            }
        });
        Ok(Self { reader, blocking })
    }

    /// Returns frame `n` as soon as it is spooled, or `None` after the last frame.
    pub(crate) async fn frame(&mut self, n: usize) -> Result<Option<Vec<u8>>, SpoolError> {
        let Some(frame) = self.reader.frame(n).await? else {
            return Ok(None);
        };
        let read = self.blocking.run(move || frame.read()).await;
        let read = read.map_err(|error| SpoolError::Failed(error.to_string()))?;
        read.map(Some)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::thread;

    use tokio::runtime::{Builder, Handle};

    use super::*;
    use crate::engine::storage::{Disk, MemoryDisk, StateConfig};

    #[tokio::test]
    async fn spooling_runs_on_writer_thread_and_interleaves_with_writes() {
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(1)
            .build();
        let runtime = runtime.unwrap();
        let blocking = BlockingPool::new(Handle::current(), runtime.handle().clone());
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
        let state = VoterState::open(&disk, StateConfig::default()).unwrap();

        // A write arrives while the first frame is being produced.
        let (tx, rx) = mpsc::channel();
        let (writer, mut frames) = (runtime.handle().clone(), [vec![1], vec![2]].into_iter());
        let next = move || {
            if frames.len() == 2 {
                let tx = tx.clone();
                writer.spawn_blocking(move || tx.send(("write", thread::current().id())));
            }
            tx.send(("frame", thread::current().id()))?;
            Ok::<_, mpsc::SendError<_>>(frames.next())
        };
        let mut spooled = SpooledFrames::start(&state, &blocking, next).unwrap();
        assert_eq!(spooled.frame(1).await, Ok(Some(vec![2])));
        assert_eq!(spooled.frame(2).await, Ok(None));

        let writer = blocking
            .run_on_writer(|| thread::current().id())
            .await
            .unwrap();
        runtime.shutdown_background();
        let expected = ["frame", "write", "frame", "frame"].map(|event| (event, writer));
        assert_eq!(rx.try_iter().collect::<Vec<_>>(), expected);
    }
}
