//! A request for each route, so that tests cover new routes without listing them.

use super::{Placement, routes};

/// A request for the topic `persistent://shop/eu/1`, or for its namespace or tenant.
pub struct Example {
    pub method: String,
    pub path: String,
    /// Whether other brokers redirect the request to the topic's owner.
    pub needs_owner: bool,
}

/// Returns a request for each route, except the routes that brokers call on each other.
pub fn examples() -> Vec<Example> {
    let examples = routes().0.into_iter().map(|route| Example {
        method: route.method.to_string(),
        path: example(&route.path),
        needs_owner: matches!(route.placement, Placement::Owner | Placement::Creator),
    });
    examples.collect()
}

/// Fills in the parameters of a route.
pub(super) fn example(path: &str) -> String {
    let segments = path.split('/').map(|segment| match segment {
        "{domain}" => "persistent",
        "{tenant}" => "shop",
        "{namespace}" => "eu",
        _ if segment.starts_with('{') => "1",
        _ => segment,
    });
    segments.collect::<Vec<_>>().join("/")
}
