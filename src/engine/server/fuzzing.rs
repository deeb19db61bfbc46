//! What a fuzzer does with the messages between nodes and voters.

use std::collections::BTreeMap;
use std::fmt::Debug;

use super::reads;
use crate::codec::{FRAME_BYTES_MAX, MalformedError};
use crate::engine::protocol::{Ask, Follow, News, Request, Response};
use crate::engine::state_machine::{self, Command};
use crate::id::{NodeId, Version};

/// Requests, each after its length in two bytes. A voter that has nothing yet does what they ask.
pub(crate) fn requests(mut bytes: &[u8]) {
    let (mut rows, mut version) = (BTreeMap::new(), Version::ZERO);
    while let Some((length, rest)) = bytes.split_first_chunk() {
        let length = usize::from(u16::from_le_bytes(*length)).min(rest.len());
        let (frame, rest) = rest.split_at(length);
        bytes = rest;
        let Ok(request) = Request::decode(frame) else {
            continue;
        };
        is_read_again(&request, Request::encode, Request::decode);
        if request.ask.check().is_err() {
            continue;
        }
        let response = match request.ask {
            Ask::Commit(command) => {
                let command = Command::decode(&command).expect("it was checked");
                version = Version::new(version.as_u64() + 1);
                let reply = state_machine::apply(&mut rows, version, &command);
                Response::Committed {
                    reply: reply.expect("the rows were written by this build"),
                    leader: NodeId::from_u64(1),
                }
            }
            Ask::Read { query, .. } => {
                reads::answer(&rows, query).expect("the rows were written by this build")
            }
            _ => continue,
        };
        is_read_again(&response, Response::encode, Response::decode);
    }
}

/// What a voter says to a node, or a node on its watch stream.
pub(crate) fn answers(bytes: &[u8]) {
    if let Ok(response) = Response::decode(bytes) {
        is_read_again(&response, Response::encode, Response::decode);
    }
    if let Ok(news) = News::decode(bytes) {
        is_read_again(&news, News::encode, News::decode);
    }
    if let Ok(follow) = Follow::decode(bytes) {
        is_read_again(&follow, Follow::encode, Follow::decode);
    }
}

fn is_read_again<T: Debug + PartialEq>(
    message: &T,
    encode: fn(&T) -> Vec<u8>,
    decode: fn(&[u8]) -> Result<T, MalformedError>,
) {
    let frame = encode(message);
    assert!(frame.len() <= FRAME_BYTES_MAX, "{} bytes", frame.len());
    assert_eq!(decode(&frame).as_ref(), Ok(message));
}
