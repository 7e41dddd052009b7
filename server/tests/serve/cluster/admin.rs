//! The admin API of a cluster.
