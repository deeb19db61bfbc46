//! The fuzz target for the frame decoder.

use super::frame::{FrameReader, PREFIX_BYTES, prefix};

/// Decodes `bytes` as a stream of frames. The first byte selects the size limit and the chunk size.
pub(crate) fn frame(bytes: &[u8]) {
    let Some((&control, stream)) = bytes.split_first() else {
        return;
    };
    let bytes_max = [0, 1, 100, 64 * 1024, usize::MAX][usize::from(control % 5)];
    let chunk_bytes = usize::from(control / 5) + 1;

    let mut reader = FrameReader::default();
    let mut remaining = stream;
    let mut frames = Vec::new();
    let is_rejected = loop {
        if remaining.is_empty() {
            break false;
        }
        let buffer = reader.unfilled();
        let (chunk, tail) = remaining.split_at(remaining.len().min(buffer.len()).min(chunk_bytes));
        buffer[..chunk.len()].copy_from_slice(chunk);
        remaining = tail;
        match reader.advance(chunk.len(), bytes_max, None) {
            Ok(frame) => frames.extend(frame.map(|(frame, _)| frame)),
            Err(_) => break true,
        }
    };

    // The decoded frames must match the stream, up to the first one that is truncated or too large.
    let mut remaining = stream;
    for frame in &frames {
        let (length, tail) = remaining.split_at(PREFIX_BYTES);
        assert_eq!(
            prefix(frame.len()).as_ref().map(|bytes| &bytes[..]),
            Ok(length)
        );
        let (body, tail) = tail.split_at(frame.len());
        assert_eq!(body, frame);
        remaining = tail;
    }
    let next = remaining.split_first_chunk::<PREFIX_BYTES>();
    let next = next.map(|(length, body)| (u32::from_le_bytes(*length) as usize, body.len()));
    assert_eq!(
        is_rejected,
        next.is_some_and(|(length, _)| length > bytes_max)
    );
    assert!(next.is_none_or(|(length, available)| is_rejected || available < length));
}
