//! Spools frames to the local disk for a slow receiver, so that their source, such as a redb read
//! transaction, is released early.
//!
//! A disk that takes no spool, or no more of it, must not stop a backup or a replacement. The
//! remaining frames are then produced when they are requested, and the source is held until the end.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::raft::blocking::BlockingPool;
use crate::engine::storage::{SpoolError, SpoolReader, SpoolWriter, VoterState};
use crate::sync::lock;

/// How much of the latest unspooled frames can be requested again. It exceeds what a transfer has in
/// flight.
const UNSPOOLED_BYTES_KEPT: usize = 16 * 1024 * 1024;

/// Once a frame has taken this long, the spool stops sharing the writer thread. Under load, the
/// flushes of a large state follow each other and would starve it, while its read transaction makes
/// each of them grow the file.
const WRITER_WAIT_MAX: Duration = Duration::from_secs(5);

type Produce = Box<dyn FnMut() -> Result<Option<Vec<u8>>, String> + Send>;

/// Produces frames in order, and remembers the latest.
struct Source {
    /// `None` after the last frame.
    produce: Option<Produce>,
    recent: VecDeque<Vec<u8>>,
    /// The number of the first frame in `recent`.
    first: usize,
}

impl Source {
    /// Returns frame `n`, or `None` after the last, and forgets earlier ones beyond `kept_bytes`.
    fn frame(&mut self, n: usize, kept_bytes: usize) -> Result<Option<Vec<u8>>, String> {
        while self.first + self.recent.len() <= n
            && let Some(produce) = &mut self.produce
        {
            match produce()? {
                Some(frame) => self.recent.push_back(frame),
                None => self.produce = None,
            }
        }

        let mut bytes: usize = self.recent.iter().map(Vec::len).sum();
        while bytes > kept_bytes
            && self.first < n
            && let Some(oldest) = self.recent.pop_front()
        {
            bytes -= oldest.len();
            self.first += 1;
        }

        let index = n.checked_sub(self.first);
        let index = index.ok_or("the receiver has lost data that it had acknowledged")?;
        Ok(self.recent.get(index).cloned())
    }
}

/// Frames that a background task writes to a spool file, and that are read back by number.
pub(crate) struct SpooledFrames {
    /// `None` if there is no spool.
    reader: Option<SpoolReader>,
    source: Arc<Mutex<Source>>,
    blocking: BlockingPool,
}

impl SpooledFrames {
    /// Starts spooling the frames that `next` produces, in a task on the caller's runtime.
    pub(crate) fn start<E: ToString>(
        state: &VoterState,
        blocking: &BlockingPool,
        mut next: impl FnMut() -> Result<Option<Vec<u8>>, E> + Send + 'static,
    ) -> Self {
        let source = Arc::new(Mutex::new(Source {
            produce: Some(Box::new(move || next().map_err(|error| error.to_string()))),
            recent: VecDeque::new(),
            first: 0,
        }));

        let reader = match state.spool() {
            Ok((writer, reader)) => {
                crate::engine::raft::spawn(write_spool(writer, source.clone(), blocking.clone()));
                Some(reader)
            }
            Err(error) => {
                tracing::info!(%error, "sending the state without a copy");
                None
            }
        };

        Self {
            reader,
            source,
            blocking: blocking.clone(),
        }
    }

    /// Returns frame `n` as soon as it is available, or `None` after the last frame.
    pub(crate) async fn frame(&mut self, n: usize) -> Result<Option<Vec<u8>>, SpoolError> {
        let failed = |error: std::io::Error| SpoolError::Failed(error.to_string());

        if let Some(reader) = &mut self.reader {
            match reader.frame(n).await {
                Ok(Some(frame)) => {
                    let read = self.blocking.run(move || frame.read()).await;
                    return read.map_err(failed)?.map(Some);
                }
                Ok(None) => return Ok(None),
                Err(SpoolError::Unwritable(_)) => {}
                Err(error) => return Err(error),
            }
        }

        let source = self.source.clone();
        let produce = move || lock(&source).frame(n, UNSPOOLED_BYTES_KEPT);
        let produced = self.blocking.run(produce).await;
        produced.map_err(failed)?.map_err(SpoolError::Failed)
    }
}

/// Writes frames until they end, the disk takes no more, or the reader is gone.
async fn write_spool(writer: SpoolWriter, source: Arc<Mutex<Source>>, pool: BlockingPool) {
    let mut written = 0;
    let next = move || {
        written += 1;
        lock(&source).frame(written - 1, 0)
    };

    // Prefer the state's writer thread, because this refills redb's cache. Write one frame per
    // call, because the voter may be waiting for that thread.
    let mut is_writer_busy = false;
    let mut remaining = Some((writer, next));
    while let Some((spool, next_frame)) = remaining {
        let write_frame = move || spool.write_next(next_frame);
        let queued_at = Instant::now();
        let result = if is_writer_busy {
            pool.run(write_frame).await
        } else {
            pool.run_on_writer(write_frame).await
        };
        is_writer_busy |= queued_at.elapsed() > WRITER_WAIT_MAX;

        // A panic ends the loop, and the reader reports the failure.
        remaining = result.ok().flatten();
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
    use crate::engine::storage::{Disk, MemoryDisk, SimDisk, StateConfig};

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
    async fn frames_arrive_whenever_the_disk_fills_and_recent_ones_can_be_repeated() {
        const MIB: usize = 1024 * 1024;
        for spooled_mib in [None, Some(0), Some(3)] {
            let disk = SimDisk::new(1);
            let state = VoterState::open(&(Arc::new(disk.clone()) as _), StateConfig::default());
            match spooled_mib {
                None => disk.set_free_bytes(0),
                Some(mib) => disk.run_out_of_space(mib * MIB as u64 + 7, u64::MAX),
            }

            let mut frames = (0..30).map(|n| vec![n; MIB]);
            let next = move || Ok::<_, &str>(frames.next());
            let mut spooled = SpooledFrames::start(&state.unwrap(), &BlockingPool::inline(), next);
            for n in (0..30).chain(20..30) {
                assert!(
                    spooled.frame(n).await == Ok(Some(vec![n as u8; MIB])),
                    "{n}"
                );
            }

            assert_eq!(spooled.frame(30).await, Ok(None));
            assert!(spooled.frame(5).await.is_err());
        }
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
        let mut spooled = SpooledFrames::start(&state, &blocking, next);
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
        let _spooled = SpooledFrames::start(&state, &blocking, next);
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
        let mut spooled = SpooledFrames::start(&state, &blocking, || Ok::<_, &str>(None));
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
