//! Tests of a cluster of three nodes.

mod disk;
mod power_loss;
mod snapshots;
mod writes;
