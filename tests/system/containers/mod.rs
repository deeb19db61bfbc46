//! `once` in containers: the files of `examples/deploy`, as Docker runs them.

mod build_context;
mod compose;
mod distribution;
mod excerpts;
mod image;
mod memory;
mod published_ports;
mod reference;
mod voters;
