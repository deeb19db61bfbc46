//! Good bytes for each target: where damage starts, here and in `tests/fuzz`.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::codec::{AtMost, encode_value, self_describing};
use crate::engine::protocol::{
    AsOf, Ask, Follow, JobsQuery, LeasesQuery, News, PlaceNews, PlaceState, Request, Response,
    StateQuery, TasksQuery,
};
use crate::engine::state_machine::generate::{
    self, job, lease, list, maybe, number, task, version,
};
use crate::engine::state_machine::{Place, Range};
use crate::engine::{peer, raft};
use crate::id::{GroupId, NodeId};

/// How many samples are drawn for a target.
const DRAWN: usize = 60;

/// The same at each call.
pub(super) fn of(target: &str) -> Vec<Vec<u8>> {
    let mut rng = StdRng::seed_from_u64(1);
    let mut drawn = |draw: fn(&mut StdRng) -> Vec<u8>| (0..DRAWN).map(|_| draw(&mut rng)).collect();
    match target {
        "frame" => drawn(frame),
        "requests" => drawn(requests),
        "answers" => drawn(answer),
        "value" => drawn(value),
        // It is a script, and any bytes are one.
        "log_recovery" => drawn(|rng| generate::bytes(rng, 200)),
        "raft" => raft::fuzzing::samples::all(),
        target => {
            let all = peer::fuzzing::samples::all().into_iter();
            let own = all.filter(|(of, _)| *of == target);
            own.map(|(_, bytes)| bytes).collect()
        }
    }
}

fn frame(rng: &mut StdRng) -> Vec<u8> {
    let body = generate::bytes(rng, 60);
    let length = (body.len() as u32).to_le_bytes();
    [&[rng.random()], &length[..], &body].concat()
}

fn place(rng: &mut StdRng) -> Place {
    if rng.random() {
        Place::of_group(generate::cell_name(rng).group())
    } else {
        Place::new(generate::map(), vec![rng.random_range(0..20)])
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
        0 => StateQuery::Place(place(rng)),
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

/// Some commands that a log may have in this order, and questions about what they did.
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
    let ask = match rng.random_range(0..10) {
        0 => Ask::ReadIndex,
        1 => Ask::Tasks {
            group: GroupId::of_tasks("default"),
            query: TasksQuery::Look {
                task: task::name(rng),
            },
        },
        2 => Ask::Jobs {
            group: GroupId::of_jobs("default"),
            query: JobsQuery::Page { from: job::id(rng) },
        },
        3 => Ask::Leases {
            group: GroupId::of_leases("default"),
            query: LeasesQuery::Renew(lease::session(rng)),
        },
        4..7 => Ask::Read {
            as_of: AsOf::AtLeast(version(rng)),
            query: query(rng),
        },
        _ => Ask::Commit(generate::sound_command(rng, 9).encode()),
    };
    let request = Request {
        ask,
        hops_left: rng.random_range(0..3),
        within_ms: number(rng),
        ticket: None,
    };
    request.encode()
}

fn standing(rng: &mut StdRng) -> PlaceState {
    PlaceState {
        version: version(rng),
        record: maybe(rng, |rng| generate::record(rng).into()),
    }
}

fn answer(rng: &mut StdRng) -> Vec<u8> {
    let leader = NodeId::from_u64(number(rng));
    match rng.random_range(0..6) {
        0 => Response::Place(standing(rng)).encode(),
        1 => Response::Unclear.encode(),
        2 => Follow::Add(AtMost::new(list(rng, place))).encode(),
        3 => {
            let places = list(rng, |rng| PlaceNews {
                place: place(rng),
                standing: standing(rng),
                is_current: rng.random(),
            });
            let news = News {
                leader: Some(leader),
                is_connected: true,
                refused: 0,
                voters: AtMost::new(Vec::new()),
                places: AtMost::new(places),
            };
            news.encode()
        }
        _ => {
            let reply = generate::reply(rng);
            Response::Committed { reply, leader }.encode()
        }
    }
}

/// The first byte chooses the type, see `value.rs`.
fn value(rng: &mut StdRng) -> Vec<u8> {
    let (text, number) = ("text".repeat(rng.random_range(0..5)), number(rng));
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
