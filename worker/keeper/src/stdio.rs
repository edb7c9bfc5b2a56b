//! The pipes of tasks: [`input`] fills a task's standard input, and [`streams`] stores its standard output and error.

pub(crate) mod input;
pub(crate) mod streams;
