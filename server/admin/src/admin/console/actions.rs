//! The buttons that change something, and the dialogs that confirm them.
//!
//! A button names its dialog, its target, and the target's path in the admin API. The script builds the request.

use folio_service::names::COMPACTION_SUBSCRIPTION;
use maud::{Markup, html};

use super::format::{number, subscription_path};
use super::layout::{Subject, Tab};

fn button(dialog: &str, label: &str, target: &str, path: &str) -> Markup {
    html! { button type="button" data-dialog=(dialog) data-target=(target) data-path=(path) { (label) } }
}

pub(super) fn topic_buttons(subject: &Subject, tab: Tab) -> Markup {
    let (name, path) = (subject.name.to_string(), &subject.path);
    let partitions = if subject.partitions > 0 { "/partitions" } else { "" };
    html! {
        (button("publish", "Publish…", &name, &format!("/topics/{path}")))
        // A partition is deleted with its topic.
        @if tab == Tab::Summary && subject.parent.is_none() {
            (button("delete-topic", "Delete…", &name, &format!("/admin/v2/{path}{partitions}")))
        }
    }
}

pub(super) fn subscription_buttons(subject: &Subject, name: &str) -> Markup {
    let path = format!("/admin/v2/{}/{}", subject.path, subscription_path(name));
    if name == COMPACTION_SUBSCRIPTION {
        return button("delete-compacted", "Delete…", &subject.name.to_string(), &path);
    }
    html! {
        @if subject.name.is_persistent {
            a href=(subject.link(&format!("/{}/messages", subscription_path(name)))) { "Browse backlog" }
            (button("skip", "Skip…", name, &path))
            (button("reset", "Reset…", name, &path))
        }
        (button("delete-subscription", "Delete…", name, &path))
    }
}

/// Returns a dialog whose heading is `title` followed by the target. `warning` says what the action destroys.
fn dialog(id: &str, (title, verb): (&str, &str), warning: Option<&str>, fields: &Markup) -> Markup {
    html! {
        dialog id=(id) aria-labelledby={ (id) "-title" } {
            form {
                h2 id={ (id) "-title" } { (title) " " bdi.target {} }
                @if let Some(warning) = warning { p { (warning) } }
                (fields)
                p.bad.error role="alert" {}
                div.buttons {
                    button.cancel type="button" autofocus[warning.is_some()] { "Cancel" }
                    button.danger[warning.is_some()] type="submit" { (verb) }
                }
            }
        }
    }
}

fn choice(value: &str, label: &str, is_checked: bool, input: &Markup) -> Markup {
    html! {
        div.choice { label { input type="radio" name="choice" value=(value) checked[is_checked]; " " (label) } (input) }
    }
}

pub(super) fn dialogs(subject: &Subject, tab: Tab) -> Markup {
    let (none, is_single) = (html! {}, subject.partitions == 0);
    let publish = html! {
        label { "Key" input name="key"; }
        label { "Properties, one name=value on each line" textarea name="properties" rows="2" {} }
        label { "Payload, as JSON if the topic has a JSON or an Avro schema" textarea name="payload" rows="6" {} }
    };
    let skip = html! {
        @if is_single {
            (choice("count", "This many entries", true, &html! {
                input type="number" name="count" min="1" value="1" aria-label="Number of entries";
            }))
        }
        (choice("all", "The whole backlog", !is_single, &none))
    };
    let scope = html! {
        @if subject.parent.is_some() {
            p { "This applies only to " bdi { (subject.name.local) } ", not to the other partitions." }
        } @else if !is_single {
            p { "This applies to all " (number(subject.partitions)) " partitions." }
        }
    };
    let scoped = |fields: &Markup| html! { (scope) (fields) };
    let partition = subject.name.parent().map_or(-1, |(_, index)| i64::from(index));
    let reset = html! {
        (choice("oldest", "The oldest retained message", true, &none))
        (choice("time", "A publish time in UTC", false, &html! {
            input type="datetime-local" name="time" step="1" aria-label="Publish time";
        }))
        @if is_single {
            (choice("id", "A message ID", false, &html! {
                input name="id" placeholder="3:17" aria-label="Message ID";
                input type="hidden" name="partition" value=(partition);
            }))
        }
    };
    let force = |clients: &str| {
        html! {
            div.choice { label { input type="checkbox" name="force"; " Force, even if " (clients) } }
        }
    };
    html! {
        (dialog("publish", ("Publish to", "Publish"), None, &publish))
        @if tab == Tab::Summary {
            (dialog("skip", ("Skip messages of", "Skip"), Some(
                "The oldest unacknowledged messages are acknowledged, and this subscription will not receive them."
            ), &scoped(&skip)))
            (dialog("reset", ("Reset", "Reset"), Some(
                "Everything before the new position is acknowledged, and everything from it on is delivered again. \
                 Consumers reconnect."
            ), &scoped(&reset)))
            (dialog("delete-subscription", ("Delete the subscription", "Delete"), Some(
                "Its position is lost, and messages that only it retains may be deleted. This cannot be undone."
            ), &scoped(&force("it has consumers"))))
            (dialog("delete-compacted", ("Delete the compacted values of", "Delete"), Some(
                "The last value of each key is lost, unless the log still retains it. This cannot be undone."
            ), &scope))
            (dialog("delete-topic", ("Delete the topic", "Delete"), Some(
                "All its messages, subscriptions, schemas and policies are deleted. This cannot be undone."
            ), &force("it has clients or is replicated")))
        }
    }
}
