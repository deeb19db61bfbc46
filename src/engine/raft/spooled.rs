//! Frames for somebody who takes them slowly: a thread writes them to the disk of this voter, as fast
//! as that is. So nothing that they are made of is held for long.

use super::blocking::Blocking;
use crate::engine::storage::{SpoolError, VoterState};

pub(crate) struct SpooledFrames {
    reader: crate::engine::storage::SpoolReader,
    blocking: Blocking,
}

impl SpooledFrames {
    /// Begins to write what `next` makes, on the runtime of the caller.
    pub(crate) fn begin<E: ToString>(
        state: &VoterState,
        blocking: &Blocking,
        next: impl FnMut() -> Result<Option<Vec<u8>>, E> + Send + 'static,
    ) -> Result<Self, SpoolError> {
        let (writer, reader) = state.spool()?;
        let (writing, blocking) = (blocking.clone(), blocking.clone());
        tokio::spawn(async move {
            // On the thread that writes the state, since this fills the cache of redb anew. One frame
            // at a time, since the voter may wait for that thread.
            let mut rest = Some((writer, next));
            while let Some((spool, make)) = rest {
                let written = writing.write(move || spool.write_next(make)).await;
                // If it panics, the reader notices.
                rest = written.ok().flatten();
            }
        });
        Ok(Self { reader, blocking })
    }

    /// Frame `n`, as soon as it is written; `None` after the last one.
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
    async fn frames_are_made_by_the_thread_that_writes_the_state_and_writes_get_between_them() {
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(1)
            .build();
        let runtime = runtime.unwrap();
        let blocking = Blocking::on(Handle::current(), runtime.handle().clone());
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
        let state = VoterState::open(&disk, StateConfig::default(), None).unwrap();

        // While the first frame is made, a write arrives.
        let (tell, told) = mpsc::channel();
        let (writer, mut frames) = (runtime.handle().clone(), [vec![1], vec![2]].into_iter());
        let next = move || {
            if frames.len() == 2 {
                let tell = tell.clone();
                writer.spawn_blocking(move || tell.send(("write", thread::current().id())));
            }
            tell.send(("frame", thread::current().id()))?;
            Ok::<_, mpsc::SendError<_>>(frames.next())
        };
        let mut spooled = SpooledFrames::begin(&state, &blocking, next).unwrap();
        assert_eq!(spooled.frame(1).await, Ok(Some(vec![2])));
        assert_eq!(spooled.frame(2).await, Ok(None));

        let writer = blocking.write(|| thread::current().id()).await.unwrap();
        runtime.shutdown_background();
        let expected = ["frame", "write", "frame", "frame"].map(|what| (what, writer));
        assert_eq!(told.try_iter().collect::<Vec<_>>(), expected);
    }
}
