//! Compares verdicts with those of Pulsar.
