//! What a fuzzer does with frames on a stream.

use super::frame::{FrameReader, PREFIX_BYTES, prefix};

/// The first byte says how large a frame may be and in pieces of what size the stream comes.
pub(crate) fn frame(bytes: &[u8]) {
    let Some((&control, stream)) = bytes.split_first() else {
        return;
    };
    let bytes_max = [0, 1, 100, 64 * 1024, usize::MAX][usize::from(control % 5)];
    let piece_bytes = usize::from(control / 5) + 1;

    let (mut reader, mut rest) = (FrameReader::default(), stream);
    let mut frames = Vec::new();
    let refused = loop {
        if rest.is_empty() {
            break false;
        }
        let space = reader.space();
        let (now, later) = rest.split_at(rest.len().min(space.len()).min(piece_bytes));
        space[..now.len()].copy_from_slice(now);
        rest = later;
        match reader.filled(now.len(), bytes_max, None) {
            Ok(frame) => frames.extend(frame.map(|(frame, _)| frame)),
            Err(_) => break true,
        }
    };

    // The frames are those that the stream says, up to one that is cut short or too large.
    let mut rest = stream;
    for frame in &frames {
        let (length, behind) = rest.split_at(PREFIX_BYTES);
        assert_eq!(
            prefix(frame.len()).as_ref().map(|bytes| &bytes[..]),
            Ok(length)
        );
        let (body, behind) = behind.split_at(frame.len());
        assert_eq!(body, frame);
        rest = behind;
    }
    let next = rest.split_first_chunk::<PREFIX_BYTES>();
    let next = next.map(|(length, body)| (u32::from_le_bytes(*length) as usize, body.len()));
    assert_eq!(refused, next.is_some_and(|(length, _)| length > bytes_max));
    assert!(next.is_none_or(|(length, there)| refused || there < length));
}
