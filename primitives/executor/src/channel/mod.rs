//! A channel that passes the queue's tasks to a receiver, in batches.

pub(crate) mod batch;
mod buffer;
pub(crate) mod builder;
pub(crate) mod call;
mod delayed;
pub(crate) mod receiver;
pub(crate) mod reply;
mod stall;
