//! Prints a change, makes it unless the command only plans, and checks the result.

use std::collections::BTreeMap;
use std::fmt::Display;

use folio_service::names::TopicName;
use serde_json::{Value, json};

use super::Migration;
use super::api::{Api, Error, Result, topic_path};

/// The prefix of the properties in which the command stores its state on Folio.
pub(super) const SAVED_PREFIX: &str = "folio.migrate.";

/// A request that changes one side.
pub(super) struct Change {
    pub(super) subject: String,
    /// What the request does. It must not contain a secret.
    text: String,
    method: &'static str,
    path: String,
    body: Value,
}

impl Change {
    pub(super) fn new(
        subject: impl Display,
        text: impl Into<String>,
        method: &'static str,
        path: &str,
    ) -> Self {
        Self {
            subject: subject.to_string(),
            text: text.into(),
            method,
            path: path.to_owned(),
            body: Value::Null,
        }
    }

    pub(super) fn body(self, body: Value) -> Self {
        Self { body, ..self }
    }
}

impl Migration<'_> {
    pub(super) async fn change(&self, side: &Api<'_>, change: &Change) -> Result<()> {
        self.report.change(side.name, &change.subject, &change.text);
        if self.options.apply {
            side.send(change.method, &change.path, &change.body).await?;
        }
        Ok(())
    }

    /// Makes `change` on Folio unless the value at `path` is right already. Fails if it is not right afterwards.
    pub(super) async fn ensure(
        &self,
        change: &Change,
        path: &str,
        is_right: &dyn Fn(&Value) -> bool,
    ) -> Result<()> {
        if is_right(&self.folio.find(path).await?) {
            return Ok(());
        }

        // A client, Pulsar or an attempt whose response was lost may have created the same thing.
        let conflict = match self.change(&self.folio, change).await {
            Ok(()) if !self.options.apply => return Ok(()),
            Ok(()) => None,
            Err(error) if error.status == Some(409) => Some(error),
            Err(error) => return Err(error),
        };

        if self.folio.read_back(path, is_right).await? {
            return Ok(());
        }
        Err(conflict
            .unwrap_or_else(|| Error::new(format!("Folio differs after the request to {}", change.text))))
    }

    /// Returns the value that [`save`](Self::save) has stored for `name`, if any.
    pub(super) async fn saved(&self, namespace: &str, name: &str) -> Result<Option<Value>> {
        self.read_saved(&format!("namespaces/{namespace}"), name).await
    }

    pub(super) async fn saved_on_topic(&self, topic: &TopicName, name: &str) -> Result<Option<Value>> {
        self.read_saved(&topic_path(topic), name).await
    }

    /// Returns the names under which values are saved on `topic`.
    pub(super) async fn saved_names(&self, topic: &TopicName) -> Result<Vec<String>> {
        let properties: BTreeMap<String, String> =
            self.folio.find(&format!("{}/properties", topic_path(topic))).await?;
        Ok(properties.keys().filter_map(|key| key.strip_prefix(SAVED_PREFIX)).map(str::to_owned).collect())
    }

    async fn read_saved(&self, owner: &str, name: &str) -> Result<Option<Value>> {
        let key = saved_key(name);
        let properties: BTreeMap<String, String> = self.folio.find(&format!("{owner}/properties")).await?;

        let value = properties.get(&key).map(|text| serde_json::from_str(text)).transpose();
        value.map_err(|error| Error::new(format!("the property {key} on Folio must be JSON: {error}")))
    }

    /// Stores the value of a setting before it is replaced, so that a later run can restore it.
    pub(super) async fn save(&self, namespace: &str, name: &str, value: &Value) -> Result<()> {
        if self.options.apply {
            let body = json!({ saved_key(name): value.to_string() });
            self.folio.send("PUT", &format!("namespaces/{namespace}/properties"), &body).await?;
        }
        Ok(())
    }

    /// Stores `value` in a property of `topic`, or removes that property.
    pub(super) async fn save_on_topic(
        &self,
        topic: &TopicName,
        name: &str,
        value: Option<Value>,
    ) -> Result<()> {
        if self.options.apply {
            let path = format!("{}/properties", topic_path(topic));
            let key = saved_key(name);
            match value {
                Some(value) => self.folio.send("PUT", &path, &json!({ key: value.to_string() })).await?,
                None => self.folio.send("DELETE", &format!("{path}?key={key}"), &Value::Null).await?,
            };
        }
        Ok(())
    }

    /// Stores a `value` that only makes the final run faster, unless the record of `topic` is full.
    pub(super) async fn save_if_it_fits(&self, topic: &TopicName, name: &str, value: Value) -> Result<()> {
        match self.save_on_topic(topic, name, Some(value)).await {
            Err(error) if matches!(error.status, Some(412 | 413)) => Ok(()),
            result => result,
        }
    }

    pub(super) async fn remove_saved(&self, namespace: &str, name: &str) -> Result<()> {
        if self.options.apply {
            let path = format!("namespaces/{namespace}/property/{}", saved_key(name));
            self.folio.send("DELETE", &path, &Value::Null).await?;
        }
        Ok(())
    }
}

fn saved_key(name: &str) -> String {
    format!("{SAVED_PREFIX}{name}")
}
