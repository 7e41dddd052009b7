//! Tests against real etcd and S3 servers. They are ignored by default; run them with
//!
//! ```sh
//! ci/cluster-servers run cargo test -p folio-cluster --lib -- --ignored
//! ```
//!
//! Most tests share the script's servers, each under its own prefix. A test that stops a server or needs other
//! server settings starts its own.

mod conformance;

use std::sync::Arc;

use crate::builder::ClusterBuilder;
use crate::cluster::{Cluster, Threads};
use crate::kv::Kv;
use crate::objects::Objects;
use crate::s3::Variables;

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set; run this test with ci/cluster-servers"))
}

fn fresh_prefix() -> String {
    format!("test-{:016x}", getrandom::u64().unwrap())
}

/// Returns a builder for the shared bucket and the given etcd, with `prefix` in both.
fn builder_with(prefix: &str, etcd: &str) -> ClusterBuilder {
    Cluster::builder(&format!("s3://{}/{prefix}", variable("FOLIO_BUCKET")), etcd.split(','))
        .etcd_prefix(prefix)
        .s3_endpoint(&variable("AWS_ENDPOINT_URL"))
        .s3_region(&variable("AWS_REGION"))
        .s3_credentials(&variable("AWS_ACCESS_KEY_ID"), &variable("AWS_SECRET_ACCESS_KEY"))
}

/// Returns a builder for a new cluster on the shared servers.
pub(crate) fn builder() -> ClusterBuilder {
    builder_with(&fresh_prefix(), &variable("FOLIO_ETCD"))
}

/// Returns the engines of a new cluster on the shared servers. Their futures must run on the returned threads.
pub(crate) fn engines() -> (Threads, Arc<dyn Kv>, Arc<dyn Objects>) {
    let threads = Threads::start().unwrap();
    let (kv, objects) = builder().open(&threads, &Variables::new()).unwrap();
    (threads, kv, objects)
}
