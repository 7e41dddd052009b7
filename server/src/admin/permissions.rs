//! The routes for the permissions of a namespace.

use super::Routes;

pub(super) fn add_routes(_routes: &mut Routes) {} // SKELETON
