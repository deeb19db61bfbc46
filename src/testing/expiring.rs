//! The history of an expiring map, and its checker, which compares it with true time.
//!
//! Each value is proposed by one call, and each entry has its own version. One value may become
//! several entries, because a claim whose response was lost is sent again. A key passes through its
//! entries in the order of their versions, and each response places the key in that sequence.

use std::collections::BTreeMap;
use std::fmt::Write;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    /// A claim, including all retries of its `Pending`.
    Claim { value: u64, ttl_ms: u64 },
    /// `get_or_init_exclusive`.
    Init { value: u64, ttl_ms: u64 },
    /// Another copy of a claim that has already returned.
    LateCopy,
    /// A read or `wait`, which may be stale. Only a correct clock bounds how late it sees an entry.
    Read { has_correct_clock: bool },
    /// A linearizable read.
    ReadLinearizable { has_correct_clock: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    /// The entry that was read, or that a claim won or lost to.
    Entry {
        version: u64,
        value: u64,
    },
    /// The value of an entry whose version is unknown.
    Value {
        version_max: u64,
        value: u64,
    },
    Absent,
}

/// What the voters' clocks allow the checker to assume.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockAssumptions {
    /// Whether at most one voter's clock was wrong at a time, and never the only voter's.
    pub(crate) is_ttl_guaranteed: bool,
    /// Until when all voters' clocks were correct.
    pub(crate) correct_until_ms: u64,
    /// How much longer than its TTL an entry may last while all clocks are correct.
    pub(crate) slack_ms: u64,
}

/// A broken guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A value was seen that no earlier call had proposed for that key.
    NotProposed,
    /// One version has two values.
    TwoWinners,
    /// A proposal became an entry after its call had returned.
    TookEffectAgain,
    /// A response is older than one that preceded the request.
    WentBack,
    ExpiredEarly,
    ExpiredLate,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Broken {
    pub(crate) rule: Rule,
    /// The call whose response breaks the rule.
    pub(crate) call: usize,
}

#[derive(Debug, Clone, Copy)]
struct Moment {
    /// Orders events within one millisecond.
    sequence: u64,
    ms: u64,
}

#[derive(Debug)]
struct MapCall {
    handle: u32,
    key: u32,
    request: Request,
    start: Moment,
    /// `None` if the call failed, was canceled or died with its process.
    end: Option<(Moment, Response)>,
}

/// A call that has returned.
#[derive(Clone, Copy)]
struct Returned<'a> {
    id: usize,
    call: &'a MapCall,
    end: Moment,
    response: Response,
}

/// An entry that some call has seen.
struct Entry {
    key: u32,
    value: u64,
    /// The start of its proposal plus the TTL.
    deadline_ms_min: u64,
    /// The first time that it was seen plus the TTL.
    deadline_ms_max: u64,
}

/// How far a key has come: its latest entry, and whether that entry is gone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    version: u64,
    is_gone: bool,
}

/// What a valid history has exercised.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Coverage {
    pub(crate) entries: u64,
    /// Entries that were not the first of their key.
    pub(crate) reclaimed: u64,
    /// Reads that found a key vacant which was known to have had an entry.
    pub(crate) seen_expired: u64,
}

#[derive(Debug, Default)]
pub(crate) struct ExpiringHistory {
    calls: Vec<MapCall>,
    events: u64,
}

impl ExpiringHistory {
    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    /// Records the start of a call, and returns its ID.
    pub(crate) fn invoke(&mut self, now_ms: u64, handle: u32, key: u32, request: Request) -> usize {
        let start = self.next_moment(now_ms);
        self.calls.push(MapCall {
            handle,
            key,
            request,
            start,
            end: None,
        });
        self.calls.len() - 1
    }

    pub(crate) fn finish(&mut self, now_ms: u64, call: usize, response: Response) {
        self.calls[call].end = Some((self.next_moment(now_ms), response));
    }

    fn next_moment(&mut self, ms: u64) -> Moment {
        self.events += 1;
        let sequence = self.events;
        Moment { sequence, ms }
    }

    /// Formats a violation with all calls on its key.
    pub(crate) fn describe(&self, broken: &Broken) -> String {
        let key = self.calls[broken.call].key;
        let mut text = format!("expiring key {key}: {broken:?}");

        for (id, call) in self.calls.iter().enumerate() {
            if call.key == key {
                let handle = call.handle;
                let start = call.start.ms;
                let request = call.request;
                let end = call.end.map(|(end, response)| (end.ms, response));
                let _ = write!(
                    text,
                    "\n    {id}: handle {handle}, {start} {request:?}: {end:?}"
                );
            }
        }
        text
    }

    pub(crate) fn check(&self, clocks: ClockAssumptions) -> Result<Coverage, Broken> {
        let entries = self.entries()?;

        let mut keys = BTreeMap::<u32, Vec<Returned<'_>>>::new();
        for returned in self.returned() {
            keys.entry(returned.call.key).or_default().push(returned);
        }

        let mut coverage = Coverage::default();
        for (key, calls) in keys {
            let of_key = entries.iter().filter(|(_, entry)| entry.key == key);
            let of_key: Vec<_> = of_key.map(|(version, entry)| (*version, entry)).collect();
            coverage.entries += of_key.len() as u64;
            coverage.reclaimed += of_key.len().saturating_sub(1) as u64;

            for (returned, position) in calls.iter().zip(positions(&calls)?) {
                for (version, entry) in &of_key {
                    returned.check_entry(position, *version, entry, clocks)?;
                }

                if position.is_gone && position.version > 0 {
                    coverage.seen_expired += 1;
                }
            }
        }

        Ok(coverage)
    }

    /// Returns the calls that have returned, in the order in which they started.
    fn returned(&self) -> impl Iterator<Item = Returned<'_>> {
        self.calls.iter().enumerate().filter_map(|(id, call)| {
            let (end, response) = call.end?;
            Some(Returned {
                id,
                call,
                end,
                response,
            })
        })
    }

    /// Returns the entries by version, and checks that each has one value, which was proposed.
    fn entries(&self) -> Result<BTreeMap<u64, Entry>, Broken> {
        let proposals = self.calls.iter().filter_map(|call| {
            let (value, ttl_ms) = call.request.proposal()?;
            Some(((call.key, value), (call.start, ttl_ms)))
        });
        let proposals: BTreeMap<_, _> = proposals.collect();

        let mut entries = BTreeMap::new();
        for returned in self.returned() {
            let (version, value) = match returned.response {
                Response::Entry { version, value } => (Some(version), value),
                Response::Value { value, .. } => (None, value),
                Response::Absent => continue,
            };

            let key = returned.call.key;
            let proposal = proposals.get(&(key, value));
            let proposal = proposal.filter(|(start, _)| start.sequence < returned.end.sequence);
            let (start, ttl_ms) = proposal.ok_or(returned.breaks(Rule::NotProposed))?;

            let Some(version) = version else { continue };
            let entry = entries.entry(version).or_insert(Entry {
                key,
                value,
                deadline_ms_min: start.ms + ttl_ms,
                deadline_ms_max: u64::MAX,
            });
            if (entry.key, entry.value) != (key, value) {
                return Err(returned.breaks(Rule::TwoWinners));
            }

            entry.deadline_ms_max = entry.deadline_ms_max.min(returned.end.ms + ttl_ms);
        }

        Ok(entries)
    }
}

/// Returns the position that each of one key's calls has seen, and checks that none goes back.
fn positions(calls: &[Returned<'_>]) -> Result<Vec<Position>, Broken> {
    let mut positions: Vec<Position> = Vec::new();
    for returned in calls {
        // The floor is the latest position among the calls that this one must reflect.
        let earlier = calls.iter().zip(&positions);
        let binding = earlier.filter(|(earlier, _)| returned.must_reflect(earlier));
        let floor = binding.map(|(_, position)| *position).max();
        let floor = floor.unwrap_or_default();

        let position = match returned.response {
            Response::Entry { version, .. } => Position {
                version,
                is_gone: false,
            },
            Response::Absent => Position {
                is_gone: true,
                ..floor
            },
            // The version is unknown, so this response does not constrain later ones.
            Response::Value { .. } => {
                positions.push(Position::default());
                continue;
            }
        };

        if position < floor {
            return Err(returned.breaks(Rule::WentBack));
        }
        positions.push(position);
    }
    Ok(positions)
}

impl Request {
    /// Returns the proposed value and its TTL.
    fn proposal(self) -> Option<(u64, u64)> {
        match self {
            Self::Claim { value, ttl_ms } | Self::Init { value, ttl_ms } => Some((value, ttl_ms)),
            _ => None,
        }
    }

    /// Returns whether the response must not be an entry whose deadline has long passed.
    fn notices_deadline(self) -> bool {
        match self {
            Self::Claim { .. } | Self::LateCopy => true,
            Self::Init { .. } => false,
            Self::Read { has_correct_clock } | Self::ReadLinearizable { has_correct_clock } => {
                has_correct_clock
            }
        }
    }
}

impl Returned<'_> {
    fn breaks(&self, rule: Rule) -> Broken {
        let call = self.id;
        Broken { rule, call }
    }

    /// Returns whether this response must be at least as new as `earlier`.
    fn must_reflect(&self, earlier: &Self) -> bool {
        let may_be_stale = matches!(self.call.request, Request::Read { .. });
        earlier.end.sequence < self.call.start.sequence
            && (!may_be_stale || earlier.call.handle == self.call.handle)
    }

    /// Checks this call, which saw its key at `position`, against one entry of that key.
    fn check_entry(
        &self,
        position: Position,
        version: u64,
        entry: &Entry,
        clocks: ClockAssumptions,
    ) -> Result<(), Broken> {
        let proposed = self.call.request.proposal().map(|(value, _)| value);
        let version_max = match self.response {
            Response::Entry { version: seen, .. } => seen,
            Response::Value { version_max, .. } => version_max,
            Response::Absent => u64::MAX,
        };
        if proposed == Some(entry.value) && version > version_max {
            return Err(self.breaks(Rule::TookEffectAgain));
        }

        let live = Position {
            version,
            is_gone: false,
        };
        if clocks.is_ttl_guaranteed && position > live && self.end.ms < entry.deadline_ms_min {
            return Err(self.breaks(Rule::ExpiredEarly));
        }

        let is_overdue = self.call.start.ms > entry.deadline_ms_max + clocks.slack_ms
            && self.end.ms < clocks.correct_until_ms;
        if position == live && is_overdue && self.call.request.notices_deadline() {
            return Err(self.breaks(Rule::ExpiredLate));
        }

        Ok(())
    }
}
