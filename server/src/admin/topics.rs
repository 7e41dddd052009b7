//! The routes for topics.

use super::Routes;

pub(super) fn add_routes(_routes: &mut Routes) {} // SKELETON
