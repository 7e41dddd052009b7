//! The routes for schemas.

use super::Routes;

pub(super) fn add_routes(_routes: &mut Routes) {} // SKELETON
