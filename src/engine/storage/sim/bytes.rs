//! A chunked copy-on-write byte buffer. Clones must be cheap, because every simulated crash copies
//! the disk.

use std::sync::Arc;

const CHUNK_BYTES: usize = 4096;

type Chunk = [u8; CHUNK_BYTES];

/// Invariant: the bytes past `len` in the last chunk are zero.
#[derive(Clone, Default)]
pub(super) struct Bytes {
    chunks: Vec<Arc<Chunk>>,
    len: usize,
}

impl Bytes {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Truncates the buffer, or extends it with zeros.
    pub(super) fn set_len(&mut self, len: usize) {
        let chunks = len.div_ceil(CHUNK_BYTES);
        self.chunks.truncate(chunks);
        let chunk_offset = len % CHUNK_BYTES;
        if len < self.len && chunk_offset > 0 {
            Arc::make_mut(&mut self.chunks[chunks - 1])[chunk_offset..].fill(0);
        }
        if self.chunks.len() < chunks {
            self.chunks.resize(chunks, Arc::new([0; CHUNK_BYTES]));
        }
        self.len = len;
    }

    /// Fills `out`, or returns `None` if the range is out of bounds.
    pub(super) fn read(&self, from: usize, out: &mut [u8]) -> Option<()> {
        if from + out.len() > self.len {
            return None;
        }
        let mut offset = from;
        let mut remaining = out;
        while !remaining.is_empty() {
            let chunk_offset = offset % CHUNK_BYTES;
            let (part, tail) =
                remaining.split_at_mut(remaining.len().min(CHUNK_BYTES - chunk_offset));
            part.copy_from_slice(
                &self.chunks[offset / CHUNK_BYTES][chunk_offset..chunk_offset + part.len()],
            );
            offset += part.len();
            remaining = tail;
        }
        Some(())
    }

    /// Overwrites existing bytes.
    pub(super) fn write(&mut self, from: usize, bytes: &[u8]) {
        assert!(from + bytes.len() <= self.len, "write past the end");
        let mut offset = from;
        let mut remaining = bytes;
        while !remaining.is_empty() {
            let chunk_offset = offset % CHUNK_BYTES;
            let (part, tail) = remaining.split_at(remaining.len().min(CHUNK_BYTES - chunk_offset));
            let chunk = Arc::make_mut(&mut self.chunks[offset / CHUNK_BYTES]);
            chunk[chunk_offset..chunk_offset + part.len()].copy_from_slice(part);
            offset += part.len();
            remaining = tail;
        }
    }

    /// Copies the range `from..to` from `other`.
    pub(super) fn copy_from(&mut self, other: &Self, from: usize, to: usize) {
        let mut part = vec![0; to - from];
        other
            .read(from, &mut part)
            .expect("the range is within both buffers");
        self.write(from, &part);
    }

    pub(super) fn flip(&mut self, byte: usize, mask: u8) {
        if byte < self.len {
            Arc::make_mut(&mut self.chunks[byte / CHUNK_BYTES])[byte % CHUNK_BYTES] ^= mask;
        }
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let mut contents = vec![0; self.len];
        self.read(0, &mut contents).expect("the lengths are equal");
        contents
    }
}

impl From<&[u8]> for Bytes {
    fn from(contents: &[u8]) -> Self {
        let mut bytes = Self::default();
        bytes.set_len(contents.len());
        bytes.write(0, contents);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn matches_vec_and_clones_are_independent() {
        let mut rng = StdRng::seed_from_u64(1);
        let (mut bytes, mut model) = (Bytes::default(), Vec::new());
        let mut copies: Vec<(Bytes, Vec<u8>)> = Vec::new();
        for _ in 0..500 {
            match rng.random_range(0..4) {
                0 => {
                    let len = rng.random_range(0..3 * CHUNK_BYTES);
                    bytes.set_len(len);
                    model.resize(len, 0);
                }
                1 | 2 if !model.is_empty() => {
                    let from = rng.random_range(0..model.len());
                    let to = rng.random_range(from..=model.len());
                    let data = vec![rng.random(); to - from];
                    bytes.write(from, &data);
                    model[from..to].copy_from_slice(&data);
                }
                _ => copies.push((bytes.clone(), model.clone())),
            }
            assert_eq!(bytes.to_vec(), model);
        }
        assert!(!copies.is_empty());
        for (copy, model) in copies {
            assert_eq!(copy.to_vec(), model);
            assert!(copy.read(model.len(), &mut [0]).is_none());
        }
    }
}
