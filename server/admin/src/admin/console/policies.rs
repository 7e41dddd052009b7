//! The policies that apply to a topic, each with the level that it comes from.

use folio_broker::TopicPolicies;
use folio_service::catalog::Key;
use folio_service::policy::table::{self, PUBLISH_RATE};
use folio_service::policy::{AnyPolicy, topic_key};
use folio_service::security::Principal;
use maud::{Markup, html};
use serde_json::Value;

use super::layout::{Subject, Tab};
use crate::admin::{Admin, Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Topic,
    Namespace,
    Server,
}

fn value(value: &Value) -> Markup {
    html! {
        @match value {
            Value::Object(fields) => @for (name, each) in fields {
                span.pair { span.muted { (name) ": " } bdi { (each) } } " "
            },
            Value::String(text) => bdi { (text) },
            other => bdi { (other) },
        }
    }
}

pub(super) async fn page(admin: &Admin, subject: Subject, principal: &Principal) -> Result<Markup, Failure> {
    let (service, name) = (&admin.service, &subject.name);
    let keys = [topic_key(name), Key::namespace(&name.namespace)];
    let [recorded, of_namespace] = keys.each_ref().map(|key| service.policies.of_record(key));
    let enforced = if name.is_persistent {
        let is_stored = subject.partitions == 0 && subject.parent.is_none();
        let own = if is_stored {
            service.topics.broker.policies(&name.stored()).await?
        } else {
            TopicPolicies::new()
        };
        [own.or(recorded), of_namespace, service.topics.default_policies()]
    } else {
        [TopicPolicies::new(), of_namespace, TopicPolicies::new()]
    };
    let source = |policy: &dyn AnyPolicy| {
        let row = policy.row();
        if policy.is_for_broker() {
            let levels = [Level::Topic, Level::Namespace, Level::Server].into_iter().zip(enforced);
            let mut levels = levels.filter(|_| name.is_persistent || row.name == PUBLISH_RATE.name());
            return levels.find_map(|(level, policies)| Some((level, policy.read(policies)?)));
        }
        // Some policies have their own rules of inheritance, so the level is the first that has the result.
        let applied = policy.applied(&service.policies, &name.namespace, Some(name))?;
        let has = |key| {
            service.catalog.get(key, row.name).and_then(|stored| policy.show(&stored)).as_ref()
                == Some(&applied)
        };
        let level = if has(&keys[0]) {
            Level::Topic
        } else if has(&keys[1]) || policy.applied(&service.policies, "", None).as_ref() != Some(&applied) {
            Level::Namespace
        } else {
            Level::Server
        };
        Some((level, applied))
    };
    let is_visible = |policy: &&dyn AnyPolicy| {
        let mut routes = [policy.row().namespace, policy.row().topic].into_iter().flatten();
        service.security.is_superuser(principal) || routes.all(|route| !route.needs_superuser)
    };
    let mut rows: Vec<_> =
        table::all().filter(is_visible).filter_map(|policy| Some((source(policy)?, policy.row()))).collect();
    rows.sort_by_key(|((level, _), row)| (*level, row.name));
    let content = html! {
        p.muted {
            "A topic's policy overrides its namespace's, which overrides the server's settings. "
            "Values are those of the admin API."
        }
        div.card { table #policies .list {
            thead { tr { @for title in ["Policy", "Set by", "Value"] { th.text { (title) } } } }
            tbody {
                @for ((level, applied), row) in &rows {
                    tr {
                        th scope="row" { (row.name) @if row.is_inert { span.tag { "no effect" } } }
                        td.text.muted[*level == Level::Server] { (format!("{level:?}").to_lowercase()) }
                        td.text { (value(applied)) }
                    }
                }
            }
        } }
    };
    Ok(subject.page(Tab::Policies, &content))
}
