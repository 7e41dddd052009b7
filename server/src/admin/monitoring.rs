//! The routes for statistics, metrics and the status page.

use super::Routes;

pub(super) fn add_routes(_routes: &mut Routes) {} // SKELETON
