//! What the command prints: messages, prompts, progress and output formats.

pub(crate) mod confirm;
pub(crate) mod console;
pub(crate) mod format;
pub(crate) mod node_status;
pub(crate) mod progress;
pub(crate) mod stderr;
pub(crate) mod table;
pub(crate) mod value_json;
