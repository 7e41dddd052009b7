//! A small client for Apache Pulsar's binary protocol.
