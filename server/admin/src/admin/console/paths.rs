//! Encodes the names of topics and subscriptions for links and requests.

use folio_service::names::TopicName;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// Encodes a segment of a path, or a value in a query.
pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Encodes and joins `segments`. Returns `None` if a browser cannot request that path.
fn join<'a>(segments: impl Iterator<Item = &'a str>) -> Option<String> {
    // Browsers resolve these segments even if they are percent-encoded.
    let encoded = segments.map(|segment| (segment != "." && segment != "..").then(|| encode(segment)));
    Some(encoded.collect::<Option<Vec<_>>>()?.join("/"))
}

/// Returns `tenant/namespace`, or `None` if a browser cannot request that path.
pub(super) fn namespace_path(namespace: &str) -> Option<String> {
    join(namespace.split('/'))
}

/// Returns `domain/tenant/namespace/topic`, or `None` if a browser cannot request that path.
pub(super) fn topic_path(name: &TopicName) -> Option<String> {
    let domain = if name.is_persistent { "persistent" } else { "non-persistent" };
    join([domain].into_iter().chain(name.namespace.split('/')).chain([name.local.as_str()]))
}

/// Returns the part of a path that names a subscription. The admin API decodes it twice.
pub(super) fn subscription_path(name: &str) -> String {
    format!("subscription/{}", encode(&encode(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dots_never_become_steps_of_a_path() {
        let path = |name| topic_path(&TopicName::parse(name).unwrap());
        assert_eq!(path("t/n/a/../b+").unwrap(), "persistent/t/n/a%2F%2E%2E%2Fb%2B");
        assert_eq!((path(".."), path("t/./a")), (None, None));
        assert_eq!(subscription_path(".."), "subscription/%252E%252E");
    }
}
