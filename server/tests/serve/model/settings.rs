//! The policies, permissions, properties, schemas and dynamic settings that the admin API can change.

use serde_json::Value;

use super::state::Model;
use super::world::World;
use super::{replication, topics};

#[derive(Clone, Copy, PartialEq)]
enum Level {
    Server,
    Namespace,
    Topic,
}

/// In a request, `{path}` is the route of the namespace or topic, `{scope}` its name, and `{value}` the value.
#[derive(Clone, Copy)]
struct Setting {
    name: &'static str,
    levels: &'static [Level],
    /// As JSON. The model interprets the values of those that affect delivery.
    values: &'static [&'static str],
    /// The method and the path that set a value, and the status of the response.
    set: (&'static str, &'static str, u16),
    /// The path that removes the value with DELETE.
    remove: Option<&'static str>,
    /// The path that returns the value, and a JSON pointer into the response.
    get: (&'static str, &'static str),
    /// What `get` returns while the value is not set.
    unset: &'static str,
}

/// A policy with the usual routes, on namespaces and topics.
const POLICY: Setting = Setting {
    name: "",
    levels: &[Level::Namespace, Level::Topic],
    values: &[],
    set: ("POST", "{path}/{name}", 204),
    remove: Some("{path}/{name}"),
    get: ("{path}/{name}", ""),
    unset: "null",
};

const RATE: &[&str] =
    &[r#"{"dispatchThrottlingRateInMsg":5000,"dispatchThrottlingRateInByte":-1,"ratePeriodInSecond":1}"#];

const SETTINGS: &[Setting] = &[
    Setting {
        name: "retention",
        values: &[
            r#"{"retentionTimeInMinutes":-1,"retentionSizeInMB":-1}"#,
            r#"{"retentionTimeInMinutes":0,"retentionSizeInMB":0}"#,
        ],
        ..POLICY
    },
    // Every message is older than the first value, and younger than the second.
    Setting { name: "messageTTL", values: &["60", "31536000", "0"], ..POLICY },
    Setting {
        name: "backlogQuota",
        values: &[
            r#"{"limitSize":2000,"policy":"consumer_backlog_eviction"}"#,
            r#"{"limitSize":100000000,"policy":"producer_request_hold"}"#,
            r#"{"limitSize":100000000,"policy":"producer_exception"}"#,
        ],
        get: ("{path}/backlogQuotaMap", "/destination_storage"),
        ..POLICY
    },
    Setting { name: "deduplication", levels: &[Level::Namespace], values: &["true", "false"], ..POLICY },
    Setting {
        name: "deduplication",
        levels: &[Level::Topic],
        values: &["true", "false"],
        set: ("POST", "{path}/deduplicationEnabled", 204),
        remove: Some("{path}/deduplicationEnabled"),
        get: ("{path}/deduplicationEnabled", ""),
        ..POLICY
    },
    Setting {
        name: "publishRate",
        values: &[r#"{"publishThrottlingRateInMsg":5000,"publishThrottlingRateInByte":-1}"#],
        ..POLICY
    },
    Setting { name: "dispatchRate", values: RATE, ..POLICY },
    Setting { name: "subscriptionDispatchRate", values: RATE, ..POLICY },
    Setting { name: "replicatorDispatchRate", levels: &[Level::Namespace], values: RATE, ..POLICY },
    Setting {
        name: "replication",
        levels: &[Level::Namespace],
        values: &[r#"["local","remote"]"#, r#"["local"]"#],
        set: ("POST", "{path}/{name}", 200),
        remove: None,
        unset: r#"["local"]"#,
        ..POLICY
    },
    Setting {
        name: "permissions/shop",
        levels: &[Level::Namespace],
        values: &[r#"["produce"]"#, r#"["consume"]"#],
        get: ("{path}/permissions", "/shop"),
        ..POLICY
    },
    Setting {
        name: "properties",
        levels: &[Level::Topic],
        values: &[r#"{"owner":"sales"}"#, r#"{"owner":"support"}"#],
        set: ("PUT", "{path}/properties", 204),
        remove: Some("{path}/properties?key=owner"),
        unset: "{}",
        ..POLICY
    },
    Setting {
        name: "schema",
        levels: &[Level::Topic],
        values: &[r#"{"type":"STRING","properties":{}}"#],
        set: ("POST", "schemas/{scope}/schema", 200),
        remove: Some("schemas/{scope}/schema"),
        get: ("schemas/{scope}/schema", ""),
        ..POLICY
    },
    Setting {
        name: "schemaCompatibilityStrategy",
        levels: &[Level::Topic],
        values: &[r#""BACKWARD""#, r#""FORWARD""#],
        set: ("PUT", "{path}/{name}", 204),
        ..POLICY
    },
    Setting {
        name: "schemaCompatibilityStrategy",
        levels: &[Level::Namespace],
        values: &[r#""BACKWARD""#, r#""UNDEFINED""#],
        set: ("PUT", "{path}/{name}", 204),
        remove: None,
        unset: r#""UNDEFINED""#,
        ..POLICY
    },
    Setting {
        name: "isAllowAutoUpdateSchema",
        levels: &[Level::Namespace],
        values: &["false", "true"],
        remove: None,
        unset: "true",
        ..POLICY
    },
    Setting {
        name: "managedLedgerAddEntryHandoverMaxBatchItems",
        levels: &[Level::Server],
        values: &[r#""1""#, r#""64""#],
        set: ("POST", "brokers/configuration/{name}/{value}", 200),
        remove: Some("brokers/configuration/{name}"),
        get: ("brokers/configuration/values", "/managedLedgerAddEntryHandoverMaxBatchItems"),
        ..POLICY
    },
];

impl Setting {
    fn path(&self, template: &str, scope: &str) -> String {
        let kind = if scope.matches('/').count() == 1 { "namespaces" } else { "persistent" };
        template
            .replace("{path}", &format!("{kind}/{scope}"))
            .replace("{scope}", scope)
            .replace("{name}", self.name)
    }

    fn scopes(&self, model: &Model) -> Vec<String> {
        let of_level = |level: &Level| match level {
            Level::Server => vec![String::new()],
            Level::Namespace => model.namespaces.iter().cloned().collect(),
            Level::Topic => model.topics.keys().cloned().collect(),
        };
        self.levels.iter().flat_map(of_level).collect()
    }

    fn set(&self, world: &mut World, scope: &str, value: &str) {
        let (method, template, status) = self.set;
        let path = self.path(template, scope).replace("{value}", value.trim_matches('"'));
        if self.name == "replication" {
            replication::hide_other_partitions(world, scope);
        }
        world.expect(status, method, &path, value);
        world.model.settings.insert((scope.to_owned(), self.name), serde_json::from_str(value).unwrap());
        world.model.apply_policies();
    }

    fn remove(&self, world: &mut World, scope: &str) -> Option<()> {
        let path = self.path(self.remove?, scope);
        world.model.settings.remove(&(scope.to_owned(), self.name))?;
        if self.name == "schema" && world.model.replicates(scope) {
            // The deletion unloads a replicated topic, to restart its streams. The model must expect that.
            topics::unload_scope(world, scope);
        }
        world.expect(self.set.2, "DELETE", &path, "");
        world.model.apply_policies();
        Some(())
    }
}

/// Gives the setting `name` of a namespace its first value.
pub(super) fn enable(world: &mut World, namespace: &str, name: &str) {
    let setting = SETTINGS.iter().find(|setting| setting.name == name).unwrap();
    setting.set(world, namespace, setting.values[0]);
}

pub(super) fn change(world: &mut World) -> Option<()> {
    // The first five affect delivery, so they are chosen more often.
    let setting = world.random.pick(SETTINGS.iter().chain(&SETTINGS[..5]))?;
    let scope = world.random.pick(setting.scopes(&world.model))?;
    if !(world.random.one_in(2) && setting.remove(world, &scope).is_some()) {
        let value = world.random.pick(setting.values)?;
        setting.set(world, &scope, value);
    }
    Some(())
}

/// Removes the policies that drop messages.
pub(super) fn stop_dropping(world: &mut World) {
    for setting in SETTINGS.iter().filter(|setting| ["messageTTL", "backlogQuota"].contains(&setting.name)) {
        // Namespaces come first, so that no topic briefly inherits a policy that it had overridden.
        for scope in setting.scopes(&world.model) {
            setting.remove(world, &scope);
        }
    }
}

/// Returns `true` if `found` equals `expected`, or is an object with all the fields of a nonempty `expected`.
fn includes(found: &Value, expected: &Value) -> bool {
    match expected.as_object() {
        Some(fields) if !fields.is_empty() => fields.iter().all(|(name, value)| found[name] == *value),
        _ => found == expected,
    }
}

/// Compares every setting of every scope with the model.
pub(super) fn check(world: &World) {
    for setting in SETTINGS {
        for scope in setting.scopes(&world.model) {
            let path = setting.path(setting.get.0, &scope);
            let found = world.get(&path).pointer(setting.get.1).cloned().unwrap_or_default();
            let unset = serde_json::from_str(setting.unset).unwrap();
            let expected = world.model.settings.get(&(scope, setting.name)).unwrap_or(&unset);
            // A partitioned topic that has never had properties shows none at all.
            let found = if setting.name == "properties" && found.is_null() { unset.clone() } else { found };
            assert!(includes(&found, expected), "{path} is {found}, not {expected}");
        }
    }
}
