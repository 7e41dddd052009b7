//! The routes for the server and its settings.

use super::{Access, Routes};

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at("/admin/v2/brokers/health").get(Access::Authenticated, async || "ok");
}
