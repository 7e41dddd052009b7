//! Small helpers that depend on nothing else in this crate.

pub(crate) mod gate;
pub(crate) mod hash;
pub(crate) mod retry;
