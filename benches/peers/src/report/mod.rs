//! The Markdown report that a run prints.

pub mod machine;
pub mod quantity;
pub mod section;
