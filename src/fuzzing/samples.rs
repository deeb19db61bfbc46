//! The seed corpus: valid inputs for each target, which the unit tests and `tests/fuzz` mutate.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::codec::{AtMost, encode_value, self_describing};
use crate::engine::protocol::{
    AsOf, JobsQuery, KeyState, KeyUpdate, LeasesQuery, Request, RequestBody, Response, StateQuery,
    TasksQuery, WatchRequest, WatchUpdate,
};
use crate::engine::state_machine::generate::{
    self, job, lease, list, maybe, number, task, version,
};
use crate::engine::state_machine::{Range, WatchKey};
use crate::engine::{peer, raft};
use crate::id::{GroupId, NodeId};

/// The number of samples generated per target.
const SAMPLE_COUNT: usize = 60;

/// Returns the samples for `target`. The result is deterministic.
pub(super) fn for_target(target: &str) -> Vec<Vec<u8>> {
    let mut rng = StdRng::seed_from_u64(1);
    let mut draw_samples =
        |draw: fn(&mut StdRng) -> Vec<u8>| (0..SAMPLE_COUNT).map(|_| draw(&mut rng)).collect();
    match target {
        "frame" => draw_samples(frame),
        "requests" => draw_samples(requests),
        "responses" => draw_samples(response),
        "value" => draw_samples(value),
        // The input is a script, and any bytes form a valid one.
        "log_recovery" => draw_samples(|rng| generate::bytes(rng, 200)),
        "raft" => raft::fuzzing::samples::all(),
        target => {
            let all = peer::fuzzing::samples::all().into_iter();
            let matching = all.filter(|(name, _)| *name == target);
            matching.map(|(_, bytes)| bytes).collect()
        }
    }
}

fn frame(rng: &mut StdRng) -> Vec<u8> {
    let body = generate::bytes(rng, 60);
    let length = (body.len() as u32).to_le_bytes();
    [&[rng.random()], &length[..], &body].concat()
}

fn watch_key(rng: &mut StdRng) -> WatchKey {
    if rng.random() {
        WatchKey::for_group(generate::cell_name(rng).group())
    } else {
        WatchKey::new(generate::map(), vec![rng.random_range(0..20)])
    }
}

fn range(rng: &mut StdRng) -> Range {
    Range {
        from: generate::bytes(rng, 2),
        to: maybe(rng, |rng| generate::bytes(rng, 2)),
    }
}

fn query(rng: &mut StdRng) -> StateQuery {
    let group = generate::map();
    match rng.random_range(0..9) {
        0 => StateQuery::Key(watch_key(rng)),
        1 => StateQuery::Page {
            group,
            range: range(rng),
        },
        2 => StateQuery::Changes {
            group,
            after: version(rng),
            range: range(rng),
        },
        3 => StateQuery::Count(group),
        4 => StateQuery::OtherTypes(generate::cell_name(rng)),
        5 => StateQuery::TaskChanges {
            group: GroupId::of_tasks("default"),
            after: version(rng),
        },
        6 => StateQuery::Leases {
            group: GroupId::of_leases("default"),
            from: task::name(rng),
        },
        7 => StateQuery::Task {
            group: GroupId::of_tasks("default"),
            name: task::name(rng),
        },
        _ => StateQuery::JobChanges {
            group: GroupId::of_jobs("default"),
            after: version(rng),
        },
    }
}

/// Generates a length-prefixed sequence of valid commands and queries.
fn requests(rng: &mut StdRng) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..9 {
        let frame = request(rng);
        bytes.extend((frame.len() as u16).to_le_bytes());
        bytes.extend(frame);
    }
    bytes
}

pub(super) fn request(rng: &mut StdRng) -> Vec<u8> {
    let body = match rng.random_range(0..10) {
        0 => RequestBody::ReadIndex,
        1 => RequestBody::Tasks {
            group: GroupId::of_tasks("default"),
            query: TasksQuery::Get {
                task: task::name(rng),
            },
        },
        2 => RequestBody::Jobs {
            group: GroupId::of_jobs("default"),
            query: JobsQuery::Page { from: job::id(rng) },
        },
        3 => RequestBody::Leases {
            group: GroupId::of_leases("default"),
            query: LeasesQuery::Renew(lease::session(rng)),
        },
        4..7 => RequestBody::Read {
            as_of: AsOf::AtLeast(version(rng)),
            query: query(rng),
        },
        _ => RequestBody::Commit(generate::valid_command(rng, 9).encode()),
    };
    let request = Request {
        body,
        hops_left: rng.random_range(0..3),
        timeout_ms: number(rng),
        ticket: None,
    };
    request.encode()
}

fn key_state(rng: &mut StdRng) -> KeyState {
    KeyState {
        version: version(rng),
        record: maybe(rng, |rng| generate::record(rng).into()),
    }
}

fn response(rng: &mut StdRng) -> Vec<u8> {
    let leader = NodeId::from_u64(number(rng));
    match rng.random_range(0..6) {
        0 => Response::Key(key_state(rng)).encode(),
        1 => Response::Indeterminate.encode(),
        2 => WatchRequest::Add(AtMost::new(list(rng, watch_key))).encode(),
        3 => {
            let keys = list(rng, |rng| KeyUpdate {
                key: watch_key(rng),
                state: key_state(rng),
                is_current: rng.random(),
            });
            let update = WatchUpdate {
                leader: Some(leader),
                reaches_quorum: true,
                refused: 0,
                voters: AtMost::new(Vec::new()),
                keys: AtMost::new(keys),
            };
            update.encode()
        }
        _ => {
            let reply = generate::reply(rng);
            Response::Committed { reply, leader }.encode()
        }
    }
}

/// Generates an encoded value. The first byte selects its type: see `value.rs`.
fn value(rng: &mut StdRng) -> Vec<u8> {
    let text = "text".repeat(rng.random_range(0..5));
    let number = number(rng);
    let named = |value: serde_json::Value| {
        let bytes = self_describing::encode(&value, 999)?;
        Ok(self_describing::body(&bytes).unwrap().to_vec())
    };
    let (kind, encoded) = match rng.random_range(0..10) {
        0 => (0, encode_value(&number, 99)),
        1 => (1, encode_value(&text, 99)),
        2 => (2, encode_value(&vec![7_u8; 9], 99)),
        3 => (3, encode_value(&vec![text; 3], 99)),
        4 => (5, encode_value(&Some(vec![number as u32; 3]), 99)),
        5 => (6, encode_value(&BTreeMap::from([(text, vec![number])]), 99)),
        6 => (
            10,
            named(json!({"Forest": [{"Inner": {"Leaf": {"Point": [0.5, "x"]}}}]})),
        ),
        7 => (
            11,
            named(json!({"kind": "Flat", "id": number, text: {"kind": "Unit"}})),
        ),
        8 => (12, named(json!({text: [number]}))),
        _ => (13, named(json!([[number, "[::1]:80", "x"]]))),
    };
    [&[kind], &*encoded.unwrap()].concat()
}
