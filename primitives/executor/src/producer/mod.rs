//! The producers' end of a channel or an executor.

pub(crate) mod link;
pub(crate) mod permit;
pub(crate) mod sender;
mod submission;
pub(crate) mod wait;
