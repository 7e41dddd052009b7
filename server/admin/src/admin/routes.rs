//! The table of routes. A route cannot be added without the access that it needs.
//!
//! In a cluster, the route of a topic is served by the topic's owner unless it states another [`Placement`].

use axum::Router;
use axum::handler::Handler;
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::{from_fn_with_state, map_request, map_response};
use axum::routing::{self, MethodRouter};
use folio_service::security::Access;

use super::failure::rejection_to_json;
use super::request::{normalize, unknown_route};
use super::{Admin, Failure, Placement, console, guard};

/// A route's access applies to the tenant and namespace in the parameters `{tenant}` and `{namespace}`.
pub(super) struct Route {
    #[cfg_attr(
        not(any(test, feature = "test-util")),
        expect(dead_code, reason = "the tests send a request to every route")
    )]
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) access: Access,
    pub(super) placement: Placement,
    handler: MethodRouter<Admin>,
}

#[derive(Default)]
pub(super) struct Routes(pub(super) Vec<Route>);

/// Adds the methods of one path.
pub(super) struct Methods<'a> {
    routes: &'a mut Routes,
    path: &'a str,
    placement: Placement,
}

impl Routes {
    pub(super) fn at<'a>(&'a mut self, path: &'a str) -> Methods<'a> {
        Methods { routes: self, path, placement: Placement::default_for(path) }
    }

    pub(super) fn into_router(self, admin: Admin) -> Router {
        admin.service.peers.enable(&admin.service);
        let add = |router: Router<Admin>, route: Route| {
            let guard = from_fn_with_state((admin.clone(), route.access, route.placement), guard::guard);
            router.route(&route.path, route.handler.route_layer(map_request(normalize)).route_layer(guard))
        };
        let wrong_method = async || {
            Failure::new(StatusCode::METHOD_NOT_ALLOWED, "this admin route does not have this method")
        };
        let unknown = async |uri: Uri| {
            let expected = "expected /ws/v2/{producer|reader}/persistent/TENANT/NAMESPACE/TOPIC, \
                            or /ws/v2/consumer/persistent/TENANT/NAMESPACE/TOPIC/SUBSCRIPTION";
            if uri.path().starts_with("/ws/") {
                Failure::new(StatusCode::NOT_FOUND, expected)
            } else {
                unknown_route()
            }
        };
        let guard = from_fn_with_state(admin.clone(), guard::guard_unknown);
        let router = self.0.into_iter().fold(Router::new(), add);
        router
            .method_not_allowed_fallback(wrong_method.layer(guard.clone()))
            .fallback(unknown.layer(guard))
            .layer(map_response(rejection_to_json))
            .layer(from_fn_with_state(admin.clone(), console::show_failure))
            .with_state(admin)
    }
}

impl Methods<'_> {
    /// Sets the placement of the methods that follow.
    pub(super) fn on(self, placement: Placement) -> Self {
        Self { placement, ..self }
    }

    /// Adds a handler that must not change anything, because web pages can send GET requests.
    pub(super) fn get<T: 'static>(self, access: Access, handler: impl Handler<T, Admin>) -> Self {
        self.add(Method::GET, access, routing::get(handler))
    }

    pub(super) fn put<T: 'static>(self, access: Access, handler: impl Handler<T, Admin>) -> Self {
        self.add(Method::PUT, access, routing::put(handler))
    }

    pub(super) fn post<T: 'static>(self, access: Access, handler: impl Handler<T, Admin>) -> Self {
        self.add(Method::POST, access, routing::post(handler))
    }

    pub(super) fn delete<T: 'static>(self, access: Access, handler: impl Handler<T, Admin>) -> Self {
        self.add(Method::DELETE, access, routing::delete(handler))
    }

    fn add(self, method: Method, access: Access, handler: MethodRouter<Admin>) -> Self {
        self.routes.0.push(Route {
            method,
            path: self.path.to_owned(),
            access,
            placement: self.placement,
            handler,
        });
        self
    }
}
