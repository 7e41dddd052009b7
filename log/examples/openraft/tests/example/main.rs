//! Tests of a cluster under power losses.

mod disk;
mod power_loss;
