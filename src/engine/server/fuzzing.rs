//! Fuzz targets for the client protocol: requests, responses and watch frames.

use std::collections::BTreeMap;
use std::fmt::Debug;

use super::reads;
use crate::codec::{FRAME_BYTES_MAX, MalformedError};
use crate::engine::protocol::{Request, RequestBody, Response, WatchRequest, WatchUpdate};
use crate::engine::state_machine::{self, Command};
use crate::id::{NodeId, Version};

/// Executes a sequence of requests against an empty state. Each request has a two-byte length
/// prefix.
pub(crate) fn requests(mut bytes: &[u8]) {
    let mut rows = BTreeMap::new();
    let mut version = Version::ZERO;
    while let Some((length, tail)) = bytes.split_first_chunk() {
        let length = usize::from(u16::from_le_bytes(*length)).min(tail.len());
        let (frame, tail) = tail.split_at(length);
        bytes = tail;
        let Ok(request) = Request::decode(frame) else {
            continue;
        };
        assert_round_trip(&request, Request::encode, Request::decode);
        if request.body.validate().is_err() {
            continue;
        }
        let response = match request.body {
            RequestBody::Commit(command) => {
                let command = Command::decode(&command).expect("it was checked");
                version = Version::new(version.as_u64() + 1);
                let reply = state_machine::apply(&mut rows, version, &command);
                Response::Committed {
                    reply: reply.expect("the rows were written by this build"),
                    leader: NodeId::from_u64(1),
                }
            }
            RequestBody::Read { query, .. } => reads::execute(&rows, &Default::default(), query)
                .expect("the rows were written by this build"),
            _ => continue,
        };
        assert_round_trip(&response, Response::encode, Response::decode);
    }
}

/// Decodes the bytes as a response and as both kinds of watch frame.
pub(crate) fn responses(bytes: &[u8]) {
    if let Ok(response) = Response::decode(bytes) {
        assert_round_trip(&response, Response::encode, Response::decode);
    }
    if let Ok(update) = WatchUpdate::decode(bytes) {
        assert_round_trip(&update, WatchUpdate::encode, WatchUpdate::decode);
    }
    if let Ok(request) = WatchRequest::decode(bytes) {
        assert_round_trip(&request, WatchRequest::encode, WatchRequest::decode);
    }
}

fn assert_round_trip<T: Debug + PartialEq>(
    message: &T,
    encode: fn(&T) -> Vec<u8>,
    decode: fn(&[u8]) -> Result<T, MalformedError>,
) {
    let frame = encode(message);
    assert!(frame.len() <= FRAME_BYTES_MAX, "{} bytes", frame.len());
    assert_eq!(decode(&frame).as_ref(), Ok(message));
}
