//! The routes for clusters, and the replication of namespaces.

use super::Routes;

pub(super) fn add_routes(_routes: &mut Routes) {} // SKELETON
