//! Frames for somebody who takes them slowly: a thread writes them to the disk of this voter, as fast
//! as that is. So nothing that they are made of is held for long.

use super::blocking::Blocking;
use crate::storage::{SpoolError, VoterState};

pub(crate) struct SpooledFrames {
    reader: crate::storage::SpoolReader,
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
            // If it panics, the reader notices.
            let _ = writing.run(move || writer.write_all(next)).await;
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
