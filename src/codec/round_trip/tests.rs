//! A seeded property test: a value is accepted exactly if it equals what is read back.
//!
//! Rust types cannot be generated at run time, so [`Shape`] nests derived types at random instead.
//! Each of its variants stands for one combination of serde attributes.

use std::collections::{HashMap, HashSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use crate::codec::{VALUE_BYTES_CAP, decode_value, encode_positional, encode_value};

const SEEDS: u64 = 20_000;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Scalars(u8, i64, bool, char),
    Text(String),
    Optional(Option<Box<Shape>>),
    List(Vec<Shape>),
    Map(HashMap<u8, Shape>),
    Set(HashSet<(u8, Renamed)>),
    Struct {
        #[serde(skip)]
        cache: u8,
        #[serde(skip_deserializing, skip_serializing_if = "is_zero")]
        computed: u8,
        #[serde(alias = "a")]
        first: Box<Shape>,
        second: Box<Shape>,
    },
    // Only some values of the following variants survive.
    Omitting {
        #[serde(default, skip_serializing_if = "is_zero")]
        count: u8,
        limit: Option<u8>,
    },
    OmittingByPosition(
        #[serde(default, skip_serializing_if = "is_zero")] u8,
        Option<u8>,
    ),
    Gapped(Gapped),
    Ranges(Vec<Range>),
    OneWay {
        #[serde(skip_serializing)]
        read: u8,
        #[serde(skip_deserializing)]
        written: u8,
    },
}

fn is_zero(number: &u8) -> bool {
    *number == 0
}

#[derive(Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all(serialize = "lowercase"))]
enum Renamed {
    Left,
    Right,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Gapped {
    #[serde(alias = "A")]
    Before,
    #[serde(skip_deserializing)]
    Gap,
    After,
    Last,
}

/// Written as `min`, `max`, but read as `max`, `min`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "ReversedRange")]
struct Range {
    min: u8,
    max: u8,
}

#[derive(Deserialize)]
struct ReversedRange {
    max: u8,
    min: u8,
}

impl From<ReversedRange> for Range {
    fn from(ReversedRange { min, max }: ReversedRange) -> Self {
        Self { min, max }
    }
}

/// Small numbers are valid tags and lengths, so misaligned bytes often still decode.
fn small(rng: &mut StdRng) -> u8 {
    rng.random_range(0..3)
}

fn random_collection<T, C: FromIterator<T>>(
    rng: &mut StdRng,
    item: impl Fn(&mut StdRng) -> T,
) -> C {
    (0..rng.random_range(0..4)).map(|_| item(rng)).collect()
}

fn shape(rng: &mut StdRng, depth: u32) -> Shape {
    let nested = |rng: &mut StdRng| shape(rng, depth - 1);
    let optional = |rng: &mut StdRng| small(rng).checked_sub(1);
    match rng.random_range(0..if depth == 0 { 9 } else { 21 }) {
        0 => Shape::Unit,
        1 => Shape::Scalars(small(rng), rng.random(), rng.random(), rng.random()),
        2 => Shape::Text(random_collection(rng, |rng| char::from(small(rng)))),
        3 => Shape::Set(random_collection(rng, |rng| match small(rng) {
            0 => (small(rng), Renamed::Left),
            _ => (small(rng), Renamed::Right),
        })),
        4 => Shape::Omitting {
            count: small(rng),
            limit: optional(rng),
        },
        5 => Shape::OmittingByPosition(small(rng), optional(rng)),
        6 => {
            let variants = [Gapped::Before, Gapped::Gap, Gapped::After, Gapped::Last];
            Shape::Gapped(variants[rng.random_range(0..4)])
        }
        7 => Shape::Ranges(random_collection(rng, |rng| {
            let min = small(rng);
            Range { min, max: 5 - min }
        })),
        8 => Shape::OneWay {
            read: 0,
            written: small(rng),
        },
        9..12 => Shape::Optional(optional(rng).map(|_| nested(rng).into())),
        12..15 => Shape::List(random_collection(rng, nested)),
        15..18 => Shape::Map(random_collection(rng, |rng| (small(rng), nested(rng)))),
        _ => Shape::Struct {
            cache: 0,
            computed: 0,
            first: nested(rng).into(),
            second: nested(rng).into(),
        },
    }
}

#[test]
fn value_is_accepted_iff_round_trip_is_exact() {
    let mut survived = 0;
    let mut misread = 0;
    for seed in 0..SEEDS {
        let value = shape(&mut StdRng::seed_from_u64(seed), 3);
        let decoded = decode_value::<Shape>(&encode_value(&value, VALUE_BYTES_CAP).unwrap());
        let survives = decoded.as_ref() == Ok(&value);
        let result = encode_positional(&value, VALUE_BYTES_CAP).map(|(bytes, _)| bytes);
        assert_eq!(
            result.is_ok(),
            survives,
            "seed {seed}: {value:?} is read as {decoded:?}: {result:?}"
        );
        survived += u64::from(survives);
        misread += u64::from(!survives && decoded.is_ok());
    }
    assert!(survived > SEEDS / 4, "{survived} values survived");
    assert!(misread > SEEDS / 10, "{misread} values were misread");
}
