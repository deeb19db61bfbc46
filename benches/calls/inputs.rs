//! Names and values from one seeded generator.

use std::cell::RefCell;

use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub struct Inputs(RefCell<StdRng>);

impl Inputs {
    pub fn new(seed: u64) -> Self {
        Self(RefCell::new(StdRng::seed_from_u64(seed)))
    }

    /// Returns a new name that is valid for a cell, a key, a lease, a task and a job.
    pub fn name(&self) -> String {
        let length = self.0.borrow_mut().random_range(16..40);
        self.text(length).to_lowercase()
    }

    pub fn names(&self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.name()).collect()
    }

    pub fn text(&self, bytes: usize) -> String {
        Alphanumeric.sample_string(&mut *self.0.borrow_mut(), bytes)
    }

    pub fn below(&self, end: usize) -> usize {
        self.0.borrow_mut().random_range(0..end)
    }

    pub fn pick<'a, T>(&self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }
}

/// Returns the value that belongs under `name`, so that any row can check what it has read.
pub fn value_of(name: &str) -> String {
    name.to_uppercase().repeat(4)
}
