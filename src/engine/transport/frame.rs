//! Frames on a stream: each is a length (u32, little endian) and that many bytes.

use super::{Budget, Charge, TransportError};

/// Bytes of the length in front of a frame.
pub(super) const PREFIX_BYTES: usize = 4;

/// The most bytes reserved for a frame before its bytes have arrived, so that a length alone
/// costs the peer more to send than us to believe.
const RESERVE_BYTES_MAX: usize = 64 * 1024;

/// A frame and what was charged for it.
pub(crate) type Frame = (Vec<u8>, Option<Charge>);

/// The length to send in front of a frame of this many bytes.
pub(super) fn prefix(bytes: usize) -> Result<[u8; PREFIX_BYTES], TransportError> {
    let length = u32::try_from(bytes).map_err(|_| TransportError::FrameTooLarge {
        bytes,
        bytes_max: u32::MAX as usize,
    })?;
    Ok(length.to_le_bytes())
}

/// Puts frames together from the pieces in which they arrive: read into [`space`](Self::space),
/// then say how much that was.
#[derive(Default)]
pub(super) struct FrameReader {
    prefix: [u8; PREFIX_BYTES],
    prefix_len: usize,
    body: Vec<u8>,
    /// How much of `body` has arrived.
    body_len: usize,
    /// Taken when the length is known.
    charge: Option<Charge>,
}

impl FrameReader {
    /// Whether a part of a frame has arrived.
    pub(super) fn has_begun(&self) -> bool {
        self.prefix_len > 0
    }

    /// Where the next bytes belong; never empty, and never beyond the end of the frame.
    pub(super) fn space(&mut self) -> &mut [u8] {
        if self.prefix_len < PREFIX_BYTES {
            return &mut self.prefix[self.prefix_len..];
        }
        if self.body_len == self.body.len() {
            // It may double, but never beyond what was announced and paid for.
            let more = self.body_len.max(RESERVE_BYTES_MAX);
            let length = self.length().min(self.body_len + more);
            self.body.reserve_exact(length - self.body_len);
            self.body.resize(length, 0);
        }
        &mut self.body[self.body_len..]
    }

    /// So many bytes have arrived in [`space`](Self::space). Returns the frame if it is complete.
    /// A frame that is too large, or that the budget cannot pay for, is refused by its length
    /// alone.
    pub(super) fn filled(
        &mut self,
        arrived: usize,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Option<Frame>, TransportError> {
        if self.prefix_len < PREFIX_BYTES {
            self.prefix_len += arrived;
            if self.prefix_len < PREFIX_BYTES {
                return Ok(None);
            }
            let bytes = self.length();
            if bytes > bytes_max {
                return Err(TransportError::FrameTooLarge { bytes, bytes_max });
            }
            if let Some(budget) = budget {
                let charge = budget.take(bytes);
                self.charge = Some(charge.ok_or(TransportError::OverBudget { bytes })?);
            }
        } else {
            self.body_len += arrived;
        }
        if self.body_len < self.length() {
            return Ok(None);
        }
        let done = std::mem::take(self);
        Ok(Some((done.body, done.charge)))
    }

    /// Known once the prefix is complete.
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
                let space = reader.space();
                let (now, later) = piece.split_at(piece.len().min(space.len()));
                space[..now.len()].copy_from_slice(now);
                let frame = reader.filled(now.len(), bytes_max, None)?;
                frames.extend(frame.map(|(frame, _)| frame));
                piece = later;
            }
        }
        assert!(!reader.has_begun(), "half a frame is left");
        Ok(frames)
    }

    /// Lets a reader see the length of a frame.
    fn announce(
        reader: &mut FrameReader,
        length: u32,
        budget: Option<&Budget>,
    ) -> Result<Option<Frame>, TransportError> {
        reader.space().copy_from_slice(&length.to_le_bytes());
        reader.filled(PREFIX_BYTES, 1 << 20, budget)
    }

    #[test]
    fn frames_arrive_in_any_pieces() {
        let stream = [3, 0, 0, 0, b'a', b'b', b'c', 0, 0, 0, 0, 1, 0, 0, 0, b'd'];
        let expected = [&b"abc"[..], b"", b"d"];
        for cut in 0..=stream.len() {
            let (head, tail) = stream.split_at(cut);
            assert_eq!(read(&[head, tail], 3).unwrap(), expected);
        }
    }

    #[test]
    fn a_length_above_the_limit_is_refused_before_anything_is_allocated() {
        let refused = read(&[&[0xff; 4]], 100).unwrap_err();
        let expected = TransportError::FrameTooLarge {
            bytes: u32::MAX as usize,
            bytes_max: 100,
        };
        assert_eq!(refused, expected);
    }

    #[test]
    fn a_frame_is_paid_for_before_anything_is_allocated() {
        let budget = Budget::alone(100);
        let mut reader = FrameReader::default();
        assert!(announce(&mut reader, 60, Some(&budget)).unwrap().is_none());
        assert!(budget.take(41).is_none());
        let mut other = FrameReader::default();
        let refused = announce(&mut other, 41, Some(&budget)).err();
        assert_eq!(refused, Some(TransportError::OverBudget { bytes: 41 }));
        assert_eq!(other.body.capacity(), 0);
        drop(other);
        reader.space().fill(7);
        let (frame, charge) = reader.filled(60, 100, None).unwrap().unwrap();
        assert_eq!(frame, [7; 60]);
        assert!(budget.take(41).is_none());
        drop(charge);
        assert!(budget.take(100).is_some());
    }

    #[test]
    fn a_frame_never_takes_more_memory_than_it_announced_and_little_before_it_arrives() {
        let length = 3 * RESERVE_BYTES_MAX + 5;
        let mut reader = FrameReader::default();
        announce(&mut reader, u32::try_from(length).unwrap(), None).unwrap();
        let mut arrived = 0;
        loop {
            let space = reader.space().len();
            assert!(reader.body.capacity() <= length.min(2 * arrived.max(RESERVE_BYTES_MAX)));
            let bytes = space.min(1_000);
            arrived += bytes;
            if let Some((frame, _)) = reader.filled(bytes, length, None).unwrap() {
                assert_eq!((frame.len(), arrived), (length, length));
                return;
            }
        }
    }
}
