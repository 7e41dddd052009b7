//! Tests the `pulsar` crate against the server at `PULSAR_URL` and `PULSAR_HTTP_URL`.

mod batches;
mod fixture;
mod producers;
mod readers;
mod reconnection;
mod redelivery;
mod subscriptions;
