//! Counts what choosing each source would lose, and recommends one.
//!
//! A source that loses nothing is recommended. If there is none, the number of lost entries must
//! not decide within a cluster, because a deposed leader's log can hold any number of writes that
//! were never committed. Raft's election rule decides instead: the source with the highest term and
//! version has every committed entry, unless a restored disk has forked the history. Positions in
//! different clusters are unrelated, so only between clusters does the smaller loss decide.

use std::cmp::Reverse;

use super::ancestry::{Ancestry, Verdict};
use super::error::InspectError;
use super::merge::{Progress, merge_entries};
use super::source::{Counts, Source, is_user_data};

/// The entries of other sources that one source does not have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Loss {
    /// The entries that choosing this source would lose.
    pub lost: Counts,
    /// How many of the lost entries this source has with another value or state.
    pub different: u64,
    /// The entries that are not lost, because they have expired or this source has deleted or
    /// changed them.
    pub superseded: u64,
}

#[derive(Debug, Clone)]
pub struct Comparison {
    /// One for each source, in their order.
    pub losses: Vec<Loss>,
    /// The index of the source to continue from.
    pub recommended: usize,
    /// Whether every source loses something. Otherwise the recommended source is the newest.
    pub has_conflict: bool,
}

/// Compares the sources in two passes.
pub fn compare(
    sources: &[Source],
    on_progress: &mut dyn FnMut(Progress),
) -> Result<Comparison, InspectError> {
    let losses = if sources.len() > 1 {
        count_losses(sources, on_progress)?
    } else {
        vec![Loss::default(); sources.len()]
    };

    let position = |source: &Source| (source.summary().term, source.summary().version);
    let is_latest_of_its_cluster = |source: &Source| {
        let cluster_id = &source.summary().cluster_id;
        sources
            .iter()
            .filter(|other| other.summary().cluster_id == *cluster_id)
            .all(|other| position(other) <= position(source))
    };
    let candidates = (0..sources.len()).filter(|index| {
        losses[*index].lost.total() == 0 || is_latest_of_its_cluster(&sources[*index])
    });

    // Among equal losses, prefer the later log position, and then a log that is not torn.
    let rank = |index: &usize| {
        let source = &sources[*index];
        let voter = source.summary().voter.as_ref();
        let has_torn_log = voter.is_some_and(|voter| voter.has_torn_log);
        let lost = losses[*index].lost.total();
        (lost, Reverse(position(source)), has_torn_log)
    };
    let recommended = candidates.min_by_key(rank).unwrap_or(0);

    Ok(Comparison {
        has_conflict: losses.iter().all(|loss| loss.lost.total() > 0),
        losses,
        recommended,
    })
}

fn count_losses(
    sources: &[Source],
    on_progress: &mut dyn FnMut(Progress),
) -> Result<Vec<Loss>, InspectError> {
    let mut progress = Progress::new(sources, 2);
    let mut ancestry = Ancestry::infer(sources, &mut progress, on_progress)?;

    let mut losses = vec![Loss::default(); sources.len()];
    merge_entries(sources, &mut progress, on_progress, |key, rows| {
        if !is_user_data(key.group) {
            return Ok(());
        }

        for (index, loss) in losses.iter_mut().enumerate() {
            match ancestry.verdict(index, key, rows)? {
                Verdict::Kept => {}
                Verdict::Superseded => loss.superseded += 1,
                Verdict::Lost => {
                    loss.lost.add(key.kind);
                    if rows[index].is_some() {
                        loss.different += 1;
                    }
                }
            }
        }
        Ok::<_, InspectError>(())
    })?;
    Ok(losses)
}
