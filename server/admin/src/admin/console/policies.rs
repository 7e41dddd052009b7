//! The policies that apply to a topic, each with the level that it comes from.

use folio_broker::TopicPolicies;
use folio_service::catalog::Key;
use folio_service::names::TopicName;
use folio_service::policy::table::{self, PUBLISH_RATE};
use folio_service::policy::{AnyPolicy, topic_key};
use folio_service::security::Principal;
use folio_service::service::Service;
use maud::{Markup, html};
use serde_json::Value;

use super::layout::Page;
use super::subject::{Subject, Tab};
use crate::admin::{Admin, Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Topic,
    Namespace,
    Server,
}

/// The value of a policy that applies to a topic, and the level that has set it.
struct Applied {
    level: Level,
    value: Value,
}

/// The policies that the embedded broker enforces, at each level in order of precedence.
type BrokerLevels = [(Level, TopicPolicies); 3];

fn show_value(value: &Value) -> Markup {
    html! {
        @match value {
            Value::Object(fields) => @for (name, field) in fields {
                span.pair { span.muted { (name) ": " } bdi { (field) } } " "
            },
            Value::String(text) => bdi { (text) },
            other => bdi { (other) },
        }
    }
}

async fn broker_levels(service: &Service, subject: &Subject) -> Result<BrokerLevels, Failure> {
    let name = &subject.name;
    let of_namespace = service.policies.of_record(&Key::namespace(&name.namespace));
    let mut of_topic = TopicPolicies::new();
    let mut of_server = TopicPolicies::new();

    if name.is_persistent {
        if !subject.is_partitioned() && subject.parent.is_none() {
            of_topic = service.topics.broker.policies(&name.stored()).await?;
        }
        of_topic = of_topic.or(service.policies.of_record(&topic_key(name)));
        of_server = service.topics.default_policies();
    }

    Ok([(Level::Topic, of_topic), (Level::Namespace, of_namespace), (Level::Server, of_server)])
}

/// Resolves a policy that the embedded broker enforces. Returns `None` if no value applies to the topic.
fn resolve_for_broker(levels: &BrokerLevels, name: &TopicName, policy: &dyn AnyPolicy) -> Option<Applied> {
    if !name.is_persistent && policy.row().name != PUBLISH_RATE.name() {
        return None;
    }

    levels.iter().find_map(|&(level, policies)| Some(Applied { level, value: policy.read(policies)? }))
}

/// Resolves a policy that the server enforces. Returns `None` if no value applies to the topic.
fn resolve_for_server(service: &Service, name: &TopicName, policy: &dyn AnyPolicy) -> Option<Applied> {
    let value = policy.applied(&service.policies, &name.namespace, Some(name))?;

    // Some policies have their own rules of inheritance, so the level is inferred from the applied value.
    let is_stored_in = |key: Key| {
        let stored = service.catalog.get(&key, policy.row().name);
        stored.and_then(|stored| policy.show(&stored)).as_ref() == Some(&value)
    };
    let is_server_default = policy.applied(&service.policies, "", None).as_ref() == Some(&value);

    let level = if is_stored_in(topic_key(name)) {
        Level::Topic
    } else if is_stored_in(Key::namespace(&name.namespace)) || !is_server_default {
        Level::Namespace
    } else {
        Level::Server
    };
    Some(Applied { level, value })
}

fn needs_superuser(policy: &dyn AnyPolicy) -> bool {
    let row = policy.row();
    [row.namespace, row.topic].into_iter().flatten().any(|route| route.needs_superuser)
}

pub(super) async fn page(admin: &Admin, subject: Subject, principal: &Principal) -> Result<Page, Failure> {
    let service = &admin.service;
    let levels = broker_levels(service, &subject).await?;

    let mut rows = Vec::new();
    for policy in table::all() {
        // The page must not reveal a value that the admin API would refuse to show.
        if needs_superuser(policy) && !service.security.is_superuser(principal) {
            continue;
        }

        let applied = if policy.is_for_broker() {
            resolve_for_broker(&levels, &subject.name, policy)
        } else {
            resolve_for_server(service, &subject.name, policy)
        };
        if let Some(applied) = applied {
            rows.push((policy.row(), applied));
        }
    }
    rows.sort_by_key(|(row, applied)| (applied.level, row.name));

    let content = html! {
        p.muted {
            "A topic's policy overrides its namespace's, which overrides the server's settings. "
            "Values are those of the admin API."
        }

        div.card { table #policies .list {
            thead { tr { @for title in ["Policy", "Set by", "Value"] { th.text { (title) } } } }
            tbody {
                @for (row, Applied { level, value }) in &rows {
                    tr {
                        th scope="row" { (row.name) @if row.is_inert { span.tag { "no effect" } } }
                        td.text.muted[*level == Level::Server] { (format!("{level:?}").to_lowercase()) }
                        td.text { (show_value(value)) }
                    }
                }
            }
        } }
    };
    Ok(subject.page(Tab::Policies, &content))
}
