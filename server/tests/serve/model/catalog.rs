//! The operations on tenants and namespaces, and the comparison of the catalogue with the model.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::compaction::UNLISTED;
use super::state::{is_within, namespace_of, topic_of};
use super::world::World;
use super::{replication, settings, topics};

const NAMESPACES: [&str; 2] = ["public/default", "shop/eu"];

/// Creates the remote cluster, a namespace and some topics, and sets a few policies.
pub(super) fn set_up(world: &mut World) {
    world.model.tenants.insert("public".to_owned(), Vec::new());
    world.model.namespaces.insert(NAMESPACES[0].to_owned());
    replication::add_cluster(world);
    create(world, NAMESPACES[1]);
    for name in ["retention", "deduplication", "replication"] {
        if world.random.one_in(2) {
            settings::enable(world, NAMESPACES[1], name);
        }
    }
    topics::create_in(world, NAMESPACES[1], false);
    topics::create_in(world, NAMESPACES[1], true);
}

fn put_tenant(world: &mut World, tenant: &str) {
    let method = if world.model.tenants.contains_key(tenant) { "POST" } else { "PUT" };
    let roles = vec![format!("admin-{}", world.step)];
    let body = json!({ "adminRoles": roles, "allowedClusters": ["local", "remote"] });
    world.change(method, &format!("tenants/{tenant}"), &body.to_string());
    world.model.tenants.insert(tenant.to_owned(), roles);
}

fn create(world: &mut World, namespace: &str) {
    if !world.model.tenants.contains_key(namespace_of(namespace)) {
        put_tenant(world, namespace_of(namespace));
    }
    let is_new = world.model.namespaces.insert(namespace.to_owned());
    world.expect(if is_new { 204 } else { 409 }, "PUT", &format!("namespaces/{namespace}"), "");
}

pub(super) fn create_namespace(world: &mut World) -> Option<()> {
    let namespace = world.random.pick(NAMESPACES)?;
    create(world, namespace);
    Some(())
}

pub(super) fn update_tenant(world: &mut World) -> Option<()> {
    let tenant = namespace_of(world.random.pick(NAMESPACES)?);
    put_tenant(world, tenant);
    Some(())
}

/// Deletes a tenant or a namespace with all that it contains.
fn force_delete(world: &mut World, kind: &str, scope: &str) {
    let in_use = topics::logs_in_use(world, scope);
    world.change("DELETE", &format!("{kind}/{scope}?force=true"), "");
    world.await_closed_clients(scope);
    world.model.delete(scope);
    topics::reconnect_to_deleted(world, &in_use);
}

/// Deletes a namespace or its tenant, and creates the namespace again with one topic.
pub(super) fn delete_namespace(world: &mut World) -> Option<()> {
    let namespace = world.random.pick(&world.model.namespaces)?.clone();
    if world.model.topics.keys().any(|topic| is_within(topic, &namespace)) {
        world.expect(409, "DELETE", &format!("namespaces/{namespace}"), "");
    }
    if world.random.one_in(2) {
        force_delete(world, "namespaces", &namespace);
    } else {
        force_delete(world, "tenants", namespace_of(&namespace));
    }
    check(world);
    create(world, &namespace);
    let is_partitioned = world.random.one_in(2);
    topics::create_in(world, &namespace, is_partitioned);
    Some(())
}

pub(super) fn delete_all(world: &mut World) {
    for tenant in world.model.tenants.keys().cloned().collect::<Vec<_>>() {
        force_delete(world, "tenants", &tenant);
    }
    check(world);
    world.change("DELETE", "clusters/remote", "");
}

/// Asserts that the list at `path` has the `expected` names, ignoring their order and the domain of topics.
#[track_caller]
fn assert_list(world: &World, path: &str, expected: impl IntoIterator<Item = impl ToString>) {
    let listed: Option<BTreeSet<String>> = serde_json::from_value(world.get(path)).unwrap();
    let listed = listed
        .iter()
        .flatten()
        .filter(|name| !UNLISTED.contains(&name.as_str()))
        .map(|name| name.replace("persistent://", ""));
    assert_eq!(
        listed.collect::<BTreeSet<_>>(),
        expected.into_iter().map(|name| name.to_string()).collect(),
        "{path}"
    );
}

/// Compares tenants, namespaces, topics, subscriptions, clusters and settings with the model.
#[expect(clippy::unnecessary_wraps, reason = "it is an operation")]
pub(super) fn check(world: &mut World) -> Option<()> {
    world.note("check the catalogue");
    let model = &world.model;
    assert_eq!(world.get("clusters/remote")["brokerServiceUrl"], world.remote.url(), "the remote cluster");
    assert_list(world, "tenants", model.tenants.keys());
    for (tenant, roles) in &model.tenants {
        assert_eq!(world.get(&format!("tenants/{tenant}"))["adminRoles"], json!(roles), "{tenant}");
        let namespaces = model.namespaces.iter().filter(|name| is_within(name, tenant));
        assert_list(world, &format!("namespaces/{tenant}"), namespaces);
    }
    for namespace in NAMESPACES {
        let logs = model.logs.keys().filter(|log| is_within(log, namespace));
        assert_list(world, &format!("namespaces/{namespace}/topics?mode=ALL"), logs);
        let partitioned =
            model.topics.iter().filter(|(topic, count)| is_within(topic, namespace) && **count > 0);
        assert_list(
            world,
            &format!("persistent/{namespace}/partitioned"),
            partitioned.map(|(topic, _)| topic),
        );
    }
    for (name, log) in &model.logs {
        let topic = topic_of(name);
        let partitions = &world.get(&format!("persistent/{topic}/partitions"))["partitions"];
        assert_eq!(*partitions, Value::from(model.topics[topic]), "{topic}");
        assert_list(world, &format!("persistent/{name}/subscriptions"), log.subscriptions.keys());
    }
    super::admission::check(world);
    settings::check(world);
    super::dynamic::check(world);
    super::delivery::check(world);
    super::expiry::check(world);
    super::properties::check(world);
    Some(())
}
