//! The Markdown report that a run prints, and its chart.

pub mod chart;
pub mod machine;
pub mod quantity;
pub mod section;
