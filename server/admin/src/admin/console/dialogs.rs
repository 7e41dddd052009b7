//! The buttons that change something, and the dialogs that confirm them.
//!
//! A button names its dialog, its target, and the path of its [action](super::actions).

use folio_service::names::COMPACTION_SUBSCRIPTION;
use maud::{Markup, html};

use super::actions::RECREATION_WARNING;
use super::format::number;
use super::paths::subscription_path;
use super::subject::{Subject, Tab};

/// The texts of a dialog.
struct Dialog {
    id: &'static str,
    /// The method of the request that performs the action.
    method: &'static str,
    /// The start of the heading, to which the script adds the target.
    title: &'static str,
    submit_label: &'static str,
    /// Says what the action destroys, if anything.
    warning: Option<&'static str>,
}

const PUBLISH: Dialog =
    Dialog { id: "publish", method: "POST", title: "Publish to", submit_label: "Publish", warning: None };

const SKIP: Dialog = Dialog {
    id: "skip",
    method: "POST",
    title: "Skip messages of",
    submit_label: "Skip",
    warning: Some(
        "The oldest unacknowledged messages are acknowledged. A connected consumer still gets those that its \
         client has already fetched.",
    ),
};

const RESET: Dialog = Dialog {
    id: "reset",
    method: "POST",
    title: "Reset",
    submit_label: "Reset",
    warning: Some(
        "Everything before the new position is acknowledged, and everything from it on is delivered again. \
         Consumers reconnect.",
    ),
};

const DELETE_SUBSCRIPTION: Dialog = Dialog {
    id: "delete-subscription",
    method: "DELETE",
    title: "Delete the subscription",
    submit_label: "Delete",
    warning: Some(
        "Its position is lost, and messages that only it retains may be deleted. This cannot be undone.",
    ),
};

const DELETE_COMPACTED: Dialog = Dialog {
    id: "delete-compacted",
    method: "DELETE",
    title: "Delete the compacted values of",
    submit_label: "Delete",
    warning: Some(
        "The last value of each key is lost, unless the log still retains it. This cannot be undone.",
    ),
};

const DELETE_TOPIC: Dialog = Dialog {
    id: "delete-topic",
    method: "DELETE",
    title: "Delete the topic",
    submit_label: "Delete",
    warning: Some(
        "All its messages, subscriptions, schemas and policies are deleted. This cannot be undone.",
    ),
};

impl Dialog {
    /// Returns the button that opens the dialog for `target`, whose action has `path`.
    fn button(&self, target: &str, path: &str) -> Markup {
        html! {
            button type="button" data-dialog=(self.id) data-target=(target) data-path=(path) {
                (self.submit_label) "…"
            }
        }
    }

    fn with_fields(&self, fields: &Markup) -> Markup {
        let is_destructive = self.warning.is_some();

        html! {
            dialog id=(self.id) aria-labelledby={ (self.id) "-title" } {
                form data-method=(self.method) autocomplete="off" novalidate {
                    h2 id={ (self.id) "-title" } { (self.title) " " bdi.target {} }
                    @if let Some(warning) = self.warning { p { (warning) } }
                    (fields)
                    p.effect role="status" {}
                    p.bad.error role="alert" {}

                    div.buttons {
                        // With the focus here, a stray Enter cancels a destructive action.
                        button.cancel type="button" autofocus[is_destructive] { "Cancel" }
                        button.danger[is_destructive] type="submit" { (self.submit_label) }
                    }
                }
            }
        }
    }
}

pub(super) fn topic_buttons(subject: &Subject, tab: Tab) -> Markup {
    let name = subject.name.to_string();

    html! {
        (PUBLISH.button(&name, &subject.link("/publish")))
        // A partition is deleted with its topic.
        @if tab == Tab::Summary && subject.parent.is_none() {
            (DELETE_TOPIC.button(&name, &subject.link("/deletion")))
        }
    }
}

pub(super) fn subscription_buttons(subject: &Subject, name: &str) -> Markup {
    let path = |action| subject.link(&format!("/{}/{action}", subscription_path(name)));
    if name == COMPACTION_SUBSCRIPTION {
        return DELETE_COMPACTED.button(&subject.name.to_string(), &path("deletion"));
    }

    html! {
        @if subject.name.is_persistent {
            a href=(path("messages")) { "Browse backlog" }
            (SKIP.button(name, &path("skip")))
            (RESET.button(name, &path("reset")))
        }
        (DELETE_SUBSCRIPTION.button(name, &path("deletion")))
    }
}

/// Returns the dialogs of the buttons on `tab`. All subscriptions share one dialog for each action.
pub(super) fn dialogs(subject: &Subject, tab: Tab) -> Markup {
    let scope = scope_notice(subject);

    html! {
        (PUBLISH.with_fields(&publish_fields(subject)))
        @if tab == Tab::Summary {
            (SKIP.with_fields(&html! { (scope) (skip_fields(subject)) }))
            (RESET.with_fields(&html! { (scope) (reset_fields(subject)) }))
            (DELETE_SUBSCRIPTION.with_fields(&html! { (scope) (force_checkbox("it has consumers")) }))
            (DELETE_COMPACTED.with_fields(&scope))
            (DELETE_TOPIC.with_fields(&force_checkbox("it has clients or is replicated")))
        }
    }
}

/// Says which partitions an action affects.
fn scope_notice(subject: &Subject) -> Markup {
    html! {
        @if subject.parent.is_some() {
            p { "This applies only to " bdi { (subject.name.local) } ", not to the other partitions." }
        } @else if subject.is_partitioned() {
            p { "This applies to all " (number(subject.partitions)) " partitions." }
        }
    }
}

fn publish_fields(subject: &Subject) -> Markup {
    html! {
        input type="hidden" name="producer" value={ "/topics/" (subject.path) };
        label { "Key" input name="key"; }
        label { "Properties, one name=value on each line" textarea name="properties" rows="2" {} }
        label {
            "Payload, as JSON if the topic has a JSON or an Avro schema"
            textarea name="payload" rows="6" {}
        }
    }
}

fn skip_fields(subject: &Subject) -> Markup {
    html! {
        // Partitions have no common order in which to count messages.
        @if !subject.is_partitioned() {
            (choice("count", "This many messages", true, &html! {
                input type="number" name="count" min="1" value="1" aria-label="Number of messages";
            }))
        }
        (choice("all", "The whole backlog", subject.is_partitioned(), &html! {}))
    }
}

fn reset_fields(subject: &Subject) -> Markup {
    html! {
        (choice("oldest", "The oldest retained message", true, &html! {}))
        (choice("time", "A publish time in UTC", false, &html! {
            input type="datetime-local" name="time" step="1" aria-label="Publish time";
        }))

        @if !subject.is_partitioned() {
            (choice("id", "A message ID", false, &html! {
                input name="id" placeholder="3:17" aria-label="Message ID";
            }))
        }
    }
}

/// Returns a radio button, followed by the `input` that its choice needs.
fn choice(value: &str, label: &str, is_checked: bool, input: &Markup) -> Markup {
    html! {
        div.choice {
            label { input type="radio" name="choice" value=(value) checked[is_checked]; " " (label) }
            (input)
        }
    }
}

fn force_checkbox(obstacle: &str) -> Markup {
    html! {
        div.choice { label { input type="checkbox" name="force" value="true"; " Force, even if " (obstacle) } }
        p.warn.forced { (RECREATION_WARNING) }
    }
}
