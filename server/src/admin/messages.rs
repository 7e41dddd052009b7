//! The routes for reading single messages.

use super::Routes;

pub(super) fn add_routes(_routes: &mut Routes) {} // SKELETON
