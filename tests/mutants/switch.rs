//! What the code calls after `instrument.py` has put all mutants into it. Each mutant has a number.
//!
//! `MUTANT` names the one that is switched on. Without it the code does what it always does, and
//! the file `MUTANTS_REACHED` gets the number of each mutant that could have changed something.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::io::Write;
use std::ops::Not;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static CHOSEN: LazyLock<Option<usize>> =
    LazyLock::new(|| std::env::var("MUTANT").ok()?.parse().ok());
static REACHED: [AtomicBool; 1 << 16] = [const { AtomicBool::new(false) }; 1 << 16];

fn reach(mutant: usize) {
    if !REACHED[mutant].load(Relaxed)
        && !REACHED[mutant].swap(true, Relaxed)
        && let Some(path) = std::env::var_os("MUTANTS_REACHED")
        && let Ok(mut file) = std::fs::File::options().append(true).open(path)
    {
        let _ = file.write_all(format!("{mutant}\n").as_bytes());
    }
}

#[inline(never)]
pub fn is_on(mutant: usize) -> bool {
    reach(mutant);
    *CHOSEN == Some(mutant)
}

/// Each mutant comes with its own result. It is reached only if that is another one.
#[inline(never)]
pub fn choose(right: bool, mutants: &[(usize, bool)]) -> bool {
    right
        != mutants
            .iter()
            .any(|&(mutant, result)| result != right && is_on(mutant))
}

/// `<` or `>`. Each mutant comes with its results for less, equal and greater.
#[inline(never)]
pub fn compare(found: Option<Ordering>, right: [bool; 3], mutants: &[(usize, [bool; 3])]) -> bool {
    let Some(found) = found else { return false };
    let at = (found as i8 + 1) as usize;
    right[at]
        != mutants
            .iter()
            .any(|&(mutant, results)| results[at] != right[at] && is_on(mutant))
}

/// The left side of `&&` or `||`: the result, if the right side is not evaluated. `ends` is the value
/// that ends the real operator: `false` for `&&`.
#[inline(never)]
pub fn left(mutant: usize, ends: bool, left: bool) -> Option<bool> {
    ((left == ends) != is_on(mutant)).then_some(left)
}

pub fn not<T: Not<Output = U> + Borrow<U>, U: Copy>(mutant: usize, value: T) -> U {
    if is_on(mutant) {
        *value.borrow()
    } else {
        !value
    }
}
