//! Spools frames to the local disk for a slow receiver, so that their source, such as a redb read
//! transaction, is released early.

use std::time::Duration;

use tokio::time::Instant;

use crate::engine::raft::blocking::BlockingPool;
use crate::engine::storage::{SpoolError, SpoolReader, VoterState};

/// Once a frame has taken this long, the spool stops sharing the writer thread. Under load, the
/// flushes of a large state follow each other and would starve it, while its read transaction makes
/// each of them grow the file.
const WRITER_WAIT_MAX: Duration = Duration::from_secs(5);

/// Frames that a background task writes to a spool file, and that are read back by number.
pub(crate) struct SpooledFrames {
    /// `None` only during the drop.
    reader: Option<SpoolReader>,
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
        let pool = blocking.clone();
        let blocking = blocking.clone();

        crate::engine::raft::spawn(async move {
            // Prefer the state's writer thread, because this refills redb's cache. Write one frame
            // per call, because the voter may be waiting for that thread.
            let mut is_writer_busy = false;
            let mut remaining = Some((writer, next));
            while let Some((spool, next_frame)) = remaining {
                let write_frame = move || spool.write_next(next_frame);
                let queued_at = Instant::now();
                let written = if is_writer_busy {
                    pool.run(write_frame).await
                } else {
                    pool.run_on_writer(write_frame).await
                };
                is_writer_busy |= queued_at.elapsed() > WRITER_WAIT_MAX;

                // A panic ends the loop, and the reader reports the failure.
                remaining = written.ok().flatten();
            }
        });

        let reader = Some(reader);
        Ok(Self { reader, blocking })
    }

    /// Returns frame `n` as soon as it is spooled, or `None` after the last frame.
    pub(crate) async fn frame(&mut self, n: usize) -> Result<Option<Vec<u8>>, SpoolError> {
        let reader = self.reader.as_mut().expect("not yet dropped");
        let Some(frame) = reader.frame(n).await? else {
            return Ok(None);
        };

        let read = self.blocking.run(move || frame.read()).await;
        let read = read.map_err(|error| SpoolError::Failed(error.to_string()))?;
        read.map(Some)
    }
}

/// Closes the file on a blocking thread. It is unlinked, so closing it frees its blocks, which
/// takes seconds for gigabytes. On the Raft thread that would cause an election, and the transfer
/// would start over just before its end.
impl Drop for SpooledFrames {
    fn drop(&mut self) {
        let reader = self.reader.take();
        self.blocking.spawn(move || drop(reader));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::thread;

    use tokio::runtime::{Builder, Handle, Runtime};

    use super::*;
    use crate::engine::storage::{Disk, MemoryDisk, StateConfig};

    fn with_writer_thread() -> (Runtime, BlockingPool, VoterState) {
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(1)
            .build();
        let runtime = runtime.unwrap();
        let blocking = BlockingPool::new(Handle::current(), runtime.handle().clone());
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
        let state = VoterState::open(&disk, StateConfig::default()).unwrap();
        (runtime, blocking, state)
    }

    #[tokio::test]
    async fn spooling_runs_on_writer_thread_and_interleaves_with_writes() {
        let (runtime, blocking, state) = with_writer_thread();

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

    #[tokio::test(start_paused = true)]
    async fn spooling_waits_for_only_one_long_flush() {
        let (runtime, blocking, state) = with_writer_thread();

        let (end_flush, flush_ended) = mpsc::channel::<()>();
        let flush = runtime.spawn_blocking(move || {
            flush_ended.recv().unwrap();
            thread::current().id()
        });
        let (tx, mut threads) = tokio::sync::mpsc::unbounded_channel();
        let next = move || tx.send(thread::current().id()).map(|()| Some(vec![1]));
        let _spooled = SpooledFrames::start(&state, &blocking, next).unwrap();
        tokio::task::yield_now().await;
        tokio::time::advance(2 * WRITER_WAIT_MAX).await;
        end_flush.send(()).unwrap();

        let writer = flush.await.unwrap();
        let mut is_on_writer = Vec::new();
        for _ in 0..3 {
            is_on_writer.push(threads.recv().await.unwrap() == writer);
        }
        runtime.shutdown_background();
        assert_eq!(is_on_writer, [true, false, false]);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn file_is_closed_on_a_blocking_thread() {
        let (runtime, ..) = with_writer_thread();
        let blocking = BlockingPool::new(runtime.handle().clone(), runtime.handle().clone());
        let dir = tempfile::tempdir().unwrap();
        let disk = crate::engine::storage::DataDir::open(dir.path()).unwrap();
        let state = VoterState::open(&(Arc::new(disk) as _), StateConfig::default()).unwrap();
        let prefix = dir.path().canonicalize().unwrap().join("state.spool-");
        let is_open = || {
            let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
            let mut paths = descriptors.filter_map(|it| it.path().read_link().ok());
            paths.any(|path| path.to_string_lossy().starts_with(prefix.to_str().unwrap()))
        };
        let mut spooled = SpooledFrames::start(&state, &blocking, || Ok::<_, &str>(None)).unwrap();
        assert_eq!(spooled.frame(0).await, Ok(None));
        // The spool's writer has closed its handle once the only thread is free again.
        blocking.run(|| ()).await.unwrap();

        let (release, released) = mpsc::channel::<()>();
        blocking.spawn(move || released.recv().unwrap_or_default());
        drop(spooled);
        let was_left_open = is_open();
        drop(release);
        blocking.run(|| ()).await.unwrap();
        runtime.shutdown_background();
        assert!(was_left_open && !is_open());
    }
}
