//! The routes for tenants.

use super::Routes;

pub(super) fn add_routes(_routes: &mut Routes) {} // SKELETON
