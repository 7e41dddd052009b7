//! Copies tenants, topics, properties and schemas.

use std::collections::BTreeSet;
use std::fmt::Display;

use folio_service::names::TopicName;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::Migration;
use super::api::{Error, Result, encode, topic_path};
use super::change::{Change, SAVED_PREFIX};
use super::source::Topic;

/// Returns the strings in a JSON array.
pub(super) fn strings(list: &Value) -> BTreeSet<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

#[derive(Default, Deserialize)]
struct Schemas {
    #[serde(rename = "getSchemaResponses")]
    versions: Vec<Schema>,
}

#[derive(Deserialize)]
struct Schema {
    version: u64,
    r#type: String,
    data: String,
    properties: Value,
}

impl Schema {
    /// Returns the definition that Pulsar's replicator sends in place of this one, if that differs.
    ///
    /// The Python client defines a string as `null`, and the replicator uses the empty definition of the Java client.
    fn replicated_form(&self) -> Option<Self> {
        (self.r#type == "STRING" && !self.data.is_empty()).then(|| Self {
            version: self.version,
            r#type: self.r#type.clone(),
            data: String::new(),
            properties: self.properties.clone(),
        })
    }

    fn has_same_definition(&self, other: &Self) -> bool {
        // The servers lay out the definition of a key and a value differently.
        let parse = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| Value::from(text));
        let part_types = |schema: &Self| {
            ["key.schema.type", "value.schema.type"].map(|key| schema.properties[key].clone())
        };
        self.r#type == other.r#type
            && part_types(self) == part_types(other)
            && parse(&self.data) == parse(&other.data)
    }
}

impl Migration<'_> {
    /// Creates the tenant, or adds Pulsar's administrators to it. Its clusters on Folio stay as they are.
    pub(super) async fn copy_tenant(&self, tenant: &str) -> Result<()> {
        let path = format!("tenants/{}", encode(tenant));
        let old: Value = self.pulsar.get(&path).await?;
        let new: Value = self.folio.find(&path).await?;
        let wanted = strings(&old["adminRoles"]);
        let present = strings(&new["adminRoles"]);
        for role in present.difference(&wanted) {
            self.report.warn(tenant, format!("{role:?} is an administrator only on Folio"));
        }

        let roles = json!(&wanted | &present);
        let change = if new.is_null() {
            Change::new(tenant, format!("create the tenant, with the administrators {roles}"), "PUT", &path)
                .body(json!({ "adminRoles": roles, "allowedClusters": [self.folio.cluster] }))
        } else {
            Change::new(tenant, format!("set the administrators to {roles}"), "POST", &path)
                .body(json!({ "adminRoles": roles, "allowedClusters": new["allowedClusters"] }))
        };
        self.ensure(&change, &path, &|found| {
            !found.is_null() && strings(&found["adminRoles"]).is_superset(&wanted)
        })
        .await
    }

    /// Creates the topic, or adds the partitions that it lacks.
    pub(super) async fn create_topic(&self, topic: &Topic) -> Result<()> {
        let path = topic_path(&topic.name);
        let partitions = format!("{path}/partitions");
        let wanted = u64::from(topic.partitions);

        let change = match self.folio.find::<Value>(&partitions).await?["partitions"].as_u64() {
            Some(count) if count == wanted => return Ok(()),
            None if wanted == 0 => Change::new(topic, "create the topic", "PUT", &path),
            Some(count) if (1..wanted).contains(&count) => {
                Change::new(topic, format!("grow from {count} to {wanted} partitions"), "POST", &partitions)
                    .body(wanted.into())
            }
            Some(count) if count > 0 || topic.name.is_persistent => {
                return Err(Error::new(format!(
                    "it has {wanted} partitions on Pulsar, but {count} on Folio"
                )));
            }
            _ => Change::new(topic, format!("create the topic with {wanted} partitions"), "PUT", &partitions)
                .body(wanted.into()),
        };
        self.ensure(&change, &partitions, &|found| found["partitions"] == wanted).await
    }

    /// Adds `wanted` to the properties of the namespace, topic or subscription at `owner`.
    pub(super) async fn copy_properties(
        &self,
        subject: impl Display,
        owner: &str,
        mut wanted: Map<String, Value>,
    ) -> Result<()> {
        let is_copied = |key: &str| !key.starts_with("#pulsar.internal.") && !key.starts_with(SAVED_PREFIX);
        wanted.retain(|key, _| is_copied(key));

        let path = format!("{owner}/properties");
        let mut merged: Map<_, _> = self.folio.find(&path).await?;
        for key in merged.keys().filter(|key| is_copied(key) && !wanted.contains_key(*key)) {
            self.report.warn(&subject, format!("only Folio sets the property {key:?}"));
        }
        if wanted.iter().all(|(key, value)| merged.get(key) == Some(value)) {
            return Ok(());
        }

        // The request replaces all properties of a subscription.
        merged.extend(wanted.clone());

        // The values may be secret.
        let text = format!("set the properties {:?}", wanted.keys().collect::<Vec<_>>());
        let change = Change::new(subject, text, "PUT", &path).body(merged.into());
        self.ensure(&change, &path, &|found| wanted.iter().all(|(key, value)| found[key] == *value)).await
    }

    /// Registers the versions that Folio lacks, oldest first.
    ///
    /// Their numbers can differ from Pulsar's. The replicator looks each definition up, and renumbers its copies.
    pub(super) async fn copy_schemas(&self, topic: &TopicName) -> Result<()> {
        let path = format!("schemas/{}/{}", topic.namespace, encode(&topic.local));
        // Unlike Folio, Pulsar decodes the name twice on this route.
        let on_pulsar = format!("schemas/{}/{}/schemas", topic.namespace, encode(&encode(&topic.local)));
        let mut wanted = self.pulsar.find::<Schemas>(&on_pulsar).await?.versions;
        wanted.sort_by_key(|schema| schema.version);
        if let Some(replicated) = wanted.iter().find_map(Schema::replicated_form)
            && !wanted.iter().any(|schema| schema.has_same_definition(&replicated))
        {
            wanted.push(replicated);
        }

        let present = self.folio.find::<Schemas>(&format!("{path}/schemas")).await?.versions;
        for schema in
            present.iter().filter(|schema| !wanted.iter().any(|other| schema.has_same_definition(other)))
        {
            self.report.warn(topic, format!("only Folio has its version {} of the schema", schema.version));
        }

        wanted.retain(|schema| !present.iter().any(|other| schema.has_same_definition(other)));
        for Schema { version, r#type, data, properties } in wanted {
            // Pulsar may have accepted the version under a strategy that has changed since.
            let text = format!("register version {version} of the schema");
            let change = Change::new(topic, text, "POST", &format!("{path}/schema?force=true"))
                .body(json!({ "type": r#type, "schema": data, "properties": properties }));
            self.change(&self.folio, &change).await?;
        }
        Ok(())
    }
}
