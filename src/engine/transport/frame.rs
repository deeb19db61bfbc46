//! Length-prefixed framing: each frame is a little-endian `u32` length followed by that many bytes.

use super::{Budget, Charge, TransportError};

pub(super) const PREFIX_BYTES: usize = 4;

/// The most memory allocated for a frame before any of its body arrives, so that a length prefix
/// alone cannot force a large allocation.
const RESERVE_BYTES_MAX: usize = 64 * 1024;

/// A frame and its budget charge.
pub(crate) type Frame = (Vec<u8>, Option<Charge>);

/// Encodes the length prefix for a frame of `bytes` bytes.
pub(super) fn prefix(bytes: usize) -> Result<[u8; PREFIX_BYTES], TransportError> {
    let length = u32::try_from(bytes).map_err(|_| TransportError::FrameTooLarge {
        bytes,
        bytes_max: u32::MAX as usize,
    })?;
    Ok(length.to_le_bytes())
}

/// An incremental frame decoder. Read into `unfilled`, then pass the number of bytes read to
/// `advance`.
#[derive(Default)]
pub(super) struct FrameReader {
    prefix: [u8; PREFIX_BYTES],
    prefix_len: usize,
    body: Vec<u8>,
    /// The number of bytes of `body` received so far.
    body_len: usize,
    /// Acquired once the prefix is complete.
    charge: Option<Charge>,
}

impl FrameReader {
    /// Returns whether part of a frame has been received.
    pub(super) fn is_mid_frame(&self) -> bool {
        self.prefix_len > 0
    }

    /// Returns the buffer for the next read. It is never empty and never extends past the end of
    /// the frame.
    pub(super) fn unfilled(&mut self) -> &mut [u8] {
        if self.prefix_len < PREFIX_BYTES {
            return &mut self.prefix[self.prefix_len..];
        }

        if self.body_len == self.body.len() {
            // Double the buffer, but never beyond the announced length, which is what was charged.
            let growth = self.body_len.max(RESERVE_BYTES_MAX);
            let length = self.length().min(self.body_len + growth);
            self.body.reserve_exact(length - self.body_len);
            self.body.resize(length, 0);
        }

        &mut self.body[self.body_len..]
    }

    /// Consumes `received` bytes from `unfilled` and returns the frame if it is complete. A frame
    /// that exceeds `bytes_max` or the budget is rejected as soon as its length is known.
    pub(super) fn advance(
        &mut self,
        received: usize,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Option<Frame>, TransportError> {
        if self.prefix_len < PREFIX_BYTES {
            self.prefix_len += received;
            if self.prefix_len < PREFIX_BYTES {
                return Ok(None);
            }

            // The prefix has just become complete.
            let bytes = self.length();
            if bytes > bytes_max {
                return Err(TransportError::FrameTooLarge { bytes, bytes_max });
            }
            if let Some(budget) = budget {
                let charge = budget.try_acquire(bytes);
                self.charge = Some(charge.ok_or(TransportError::OverBudget { bytes })?);
            }
        } else {
            self.body_len += received;
        }

        if self.body_len < self.length() {
            return Ok(None);
        }

        let finished = std::mem::take(self);
        Ok(Some((finished.body, finished.charge)))
    }

    /// Returns the announced length. Valid only once the prefix is complete.
    fn length(&self) -> usize {
        u32::from_le_bytes(self.prefix) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds the pieces of a stream, and returns the frames in it.
    fn read(pieces: &[&[u8]], bytes_max: usize) -> Result<Vec<Vec<u8>>, TransportError> {
        let mut reader = FrameReader::default();
        let mut frames = Vec::new();
        for mut piece in pieces.iter().copied() {
            while !piece.is_empty() {
                let unfilled = reader.unfilled();
                let (chunk, tail) = piece.split_at(piece.len().min(unfilled.len()));
                unfilled[..chunk.len()].copy_from_slice(chunk);
                let frame = reader.advance(chunk.len(), bytes_max, None)?;
                frames.extend(frame.map(|(frame, _)| frame));
                piece = tail;
            }
        }
        assert!(!reader.is_mid_frame(), "a partial frame remains");
        Ok(frames)
    }

    /// Feeds only a length prefix to `reader`.
    fn announce(
        reader: &mut FrameReader,
        length: u32,
        budget: Option<&Budget>,
    ) -> Result<Option<Frame>, TransportError> {
        reader.unfilled().copy_from_slice(&length.to_le_bytes());
        reader.advance(PREFIX_BYTES, 1 << 20, budget)
    }

    #[test]
    fn frames_are_reassembled_from_any_split() {
        let stream = [3, 0, 0, 0, b'a', b'b', b'c', 0, 0, 0, 0, 1, 0, 0, 0, b'd'];
        let expected = [&b"abc"[..], b"", b"d"];
        for cut in 0..=stream.len() {
            let (head, tail) = stream.split_at(cut);
            assert_eq!(read(&[head, tail], 3).unwrap(), expected);
        }
    }

    #[test]
    fn oversized_length_is_rejected_before_allocation() {
        let error = read(&[&[0xff; 4]], 100).unwrap_err();
        let expected = TransportError::FrameTooLarge {
            bytes: u32::MAX as usize,
            bytes_max: 100,
        };
        assert_eq!(error, expected);
    }

    #[test]
    fn frame_is_charged_before_allocation() {
        let budget = Budget::fixed(100);
        let mut reader = FrameReader::default();
        assert!(announce(&mut reader, 60, Some(&budget)).unwrap().is_none());
        assert!(budget.try_acquire(41).is_none());
        let mut other = FrameReader::default();
        let error = announce(&mut other, 41, Some(&budget)).err();
        assert_eq!(error, Some(TransportError::OverBudget { bytes: 41 }));
        assert_eq!(other.body.capacity(), 0);
        drop(other);
        reader.unfilled().fill(7);
        let (frame, charge) = reader.advance(60, 100, None).unwrap().unwrap();
        assert_eq!(frame, [7; 60]);
        assert!(budget.try_acquire(41).is_none());
        drop(charge);
        assert!(budget.try_acquire(100).is_some());
    }

    #[test]
    fn buffer_grows_with_received_bytes_up_to_length() {
        let length = 3 * RESERVE_BYTES_MAX + 5;
        let mut reader = FrameReader::default();
        announce(&mut reader, u32::try_from(length).unwrap(), None).unwrap();
        let mut received = 0;
        loop {
            let unfilled = reader.unfilled().len();
            assert!(reader.body.capacity() <= length.min(2 * received.max(RESERVE_BYTES_MAX)));
            let bytes = unfilled.min(1_000);
            received += bytes;
            if let Some((frame, _)) = reader.advance(bytes, length, None).unwrap() {
                assert_eq!((frame.len(), received), (length, length));
                return;
            }
        }
    }
}
