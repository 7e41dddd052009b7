//! Tests the client against a scripted server.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod connect;
mod consumer;
mod producer;
mod support;
