//! The names of topics, namespaces and replication streams.

use std::fmt;

use folio_wire::protocol::command::ErrorCode;

use crate::refusal::Refusal;

/// The property with which Pulsar makes a topic a read-only view of another one.
pub const SHADOW_SOURCE: &str = "PULSAR.SHADOW_SOURCE";

/// The maximum length of a topic's full name, in bytes.
const MAX_NAME_BYTES: usize = 450;

/// The topic whose partitions clients look up to find the transaction coordinators. It is not stored.
pub(crate) const COORDINATOR_TOPIC: &str = "persistent://pulsar/system/transaction_coordinator_assign";

const DEFAULT_NAMESPACE: &str = "public/default";
const PERSISTENT: &str = "persistent";
const NON_PERSISTENT: &str = "non-persistent";
pub const PARTITION_INFIX: &str = "-partition-";
pub const MAX_PARTITIONS: u32 = 10_000;
/// The subscription that stands for a topic's compaction in the admin API, unless it has a real one of this name.
pub const COMPACTION_SUBSCRIPTION: &str = "__compaction";

/// A valid topic name. It displays as `persistent://tenant/namespace/topic`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicName {
    pub is_persistent: bool,
    /// The namespace, as `tenant/namespace`.
    pub namespace: String,
    pub local: String,
}

impl TopicName {
    /// Parses `topic`, `tenant/namespace/topic` or a full name.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        let invalid = |cause: &str| {
            let shown: String = text.chars().take(100).collect();
            Refusal::new(ErrorCode::InvalidTopicName, format!("invalid topic name {shown:?}: {cause}"))
        };
        let (is_persistent, path) = match text.split_once("://") {
            None => (true, text),
            Some((PERSISTENT, path)) => (true, path),
            Some((NON_PERSISTENT, path)) => (false, path),
            Some(("topic" | "segment", _)) => {
                return Err(invalid("Folio does not support scalable topics; use a persistent:// topic"));
            }
            Some(_) => return Err(invalid("it must start with persistent:// or non-persistent://")),
        };
        let (namespace, local) = match path.match_indices('/').nth(1) {
            Some((slash, _)) => (&path[..slash], &path[slash + 1..]),
            None if !text.contains('/') => (DEFAULT_NAMESPACE, text),
            None => return Err(invalid("expected `topic` or `tenant/namespace/topic`")),
        };
        if local.is_empty() || local.chars().any(char::is_control) || local.contains("://") {
            return Err(invalid("its last part must not be empty, or contain control characters or `://`"));
        }
        validate_namespace(namespace)?;
        let name = Self { is_persistent, namespace: namespace.to_owned(), local: local.to_owned() };
        if name.to_string().len() > MAX_NAME_BYTES {
            return Err(invalid(&format!("the full name must be at most {MAX_NAME_BYTES} bytes long")));
        }
        Ok(name)
    }

    /// Returns the name under which the broker stores the topic, which is its shortest form.
    ///
    /// The topic `orders` of an embedded broker is therefore `persistent://public/default/orders`.
    pub fn stored(&self) -> String {
        if !self.is_persistent {
            self.to_string()
        } else if self.namespace == DEFAULT_NAMESPACE && !self.local.contains('/') {
            self.local.clone()
        } else {
            format!("{}/{}", self.namespace, self.local)
        }
    }

    /// Returns the topic that is [stored](Self::stored) as `stored`, or `None` if clients cannot name it.
    pub fn from_stored(stored: &str) -> Option<Self> {
        // The namespace `a/b:` and the topic `/c` make a short name that seems to have a scheme.
        let parsed = Self::parse(stored).or_else(|_| Self::parse(&format!("{PERSISTENT}://{stored}")));
        parsed.ok().filter(|name| name.stored() == stored)
    }

    /// Returns the name of partition `index` of this topic.
    pub fn partition(&self, index: u32) -> Self {
        Self { local: format!("{}{PARTITION_INFIX}{index}", self.local), ..self.clone() }
    }

    /// Returns the partitioned topic and the index, if this is the name of a partition.
    pub fn parent(&self) -> Option<(Self, u32)> {
        let (local, digits) = self.local.rsplit_once(PARTITION_INFIX)?;
        let index = digits.parse().ok().filter(|index: &u32| index.to_string() == digits)?;
        Some((Self { local: local.to_owned(), ..self.clone() }, index))
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let domain = if self.is_persistent { PERSISTENT } else { NON_PERSISTENT };
        write!(f, "{domain}://{}/{}", self.namespace, self.local)
    }
}

/// Returns `true` if `producer_name` is the name that the broker gives to an incoming stream.
pub(crate) fn is_stream(producer_name: &str) -> bool {
    producer_name.starts_with("folio.replication.")
}

/// Selects the topics of both domains by the start of `tenant/namespace/topic`. The default selects all.
#[derive(Default)]
pub struct Prefix(String);

impl Prefix {
    /// Selects the topics of a tenant or a namespace.
    pub fn of(tenant_or_namespace: &str) -> Self {
        Self(format!("{tenant_or_namespace}/"))
    }

    /// Selects at least the partitions of `name`.
    pub(crate) fn partitions(name: &TopicName) -> Self {
        Self(format!("{}/{}{PARTITION_INFIX}", name.namespace, name.local))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the start of the selected topics' full names in one domain.
    pub fn full(&self, is_persistent: bool) -> String {
        format!("{}://{}", if is_persistent { PERSISTENT } else { NON_PERSISTENT }, self.0)
    }

    /// Returns the start of the selected names that are stored without their namespace, if there can be any.
    fn short(&self) -> Option<&str> {
        let default = format!("{DEFAULT_NAMESPACE}/");
        self.0.strip_prefix(&default).or(default.starts_with(&self.0).then_some(""))
    }

    /// Returns where to look for the [stored](TopicName::stored) names of the selected persistent topics.
    ///
    /// Each element is the start of a range of names, and a filter for them. No name passes two filters.
    pub(crate) fn stored(&self) -> impl Iterator<Item = (&str, NameFilter)> {
        let (is_long, is_short): (NameFilter, NameFilter) =
            (|name| name.contains('/'), |name| !name.contains('/'));
        [(&*self.0, is_long)].into_iter().chain(self.short().map(|short| (short, is_short)))
    }
}

pub(crate) type NameFilter = fn(&str) -> bool;

/// Checks that `namespace` has the form `tenant/namespace`.
pub fn validate_namespace(namespace: &str) -> Result<(), Refusal> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_=:.".contains(&byte);
    let is_valid = |part: &str| !part.is_empty() && part.bytes().all(is_allowed);
    let parts = namespace.split_once('/').filter(|_| namespace.len() <= MAX_NAME_BYTES);
    if parts.is_some_and(|(tenant, name)| is_valid(tenant) && is_valid(name)) {
        return Ok(());
    }
    let shown: String = namespace.chars().take(100).collect();
    let expected = "expected `tenant/namespace`, each of letters, digits and `-_=:.`";
    Err(Refusal::new(ErrorCode::InvalidTopicName, format!("invalid namespace {shown:?}: {expected}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_of_a_name_are_stored_as_the_shortest() {
        for (text, stored) in [
            ("a b:c%d é", "a b:c%d é"),
            ("public/default/orders", "orders"),
            ("persistent://public/default/orders", "orders"),
            ("persistent://public/default/a/b", "public/default/a/b"),
            ("persistent://shop/eu/orders", "shop/eu/orders"),
            ("persistent://shop/eu://orders", "shop/eu://orders"),
            ("non-persistent://public/default/orders", "non-persistent://public/default/orders"),
        ] {
            let name = TopicName::parse(text).unwrap();
            assert_eq!(name.stored(), stored);
            assert_eq!(TopicName::from_stored(stored), Some(name));
        }
        assert_eq!(TopicName::from_stored("public/default/orders"), None);
    }

    #[test]
    fn malformed_names_are_rejected() {
        let long = "x".repeat(MAX_NAME_BYTES);
        for text in
            ["", "a/b", "a//c", "folio://topic/a/b", "persistent://a", "a b/c/d", "a/b/", "a\n", &long]
        {
            assert_eq!(TopicName::parse(text).unwrap_err().code, ErrorCode::InvalidTopicName, "{text}");
        }
    }

    #[test]
    fn only_canonical_indexes_name_a_partition() {
        let topic = TopicName::parse("orders").unwrap();
        assert_eq!(topic.partition(12).parent(), Some((topic, 12)));
        for text in ["orders-partition-01", "orders-partition-+1", "orders-partition-", "orders"] {
            assert_eq!(TopicName::parse(text).unwrap().parent(), None);
        }
    }
}
