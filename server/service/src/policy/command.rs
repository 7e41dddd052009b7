//! The declaration of a policy's commands in `folio admin`, and of the options of any of its commands.

pub mod kinds;

use serde_json::Value;

use self::kinds::Kind;

/// Checks and completes the value that the options make up.
pub type Finish = fn(Value) -> Result<Value, String>;

/// Whether a command needs an option.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Need {
    Optional,
    Required,
    /// The text that is parsed if the option is absent.
    Default(&'static str),
    /// The command needs exactly one of the options that have this.
    OneOf,
}

/// An option, spelled as in `pulsar-admin`.
#[derive(Clone, Copy)]
pub struct Opt {
    /// The names, with their dashes and separated by spaces. The first is a long one.
    names: &'static str,
    pub kind: Kind,
    pub help: &'static str,
    pub need: Need,
    /// The field of the request's body that gets the value. Without one, the value is the whole body.
    pub field: Option<&'static str>,
}

impl Opt {
    pub const fn new(names: &'static str, kind: Kind, help: &'static str) -> Self {
        Self { names, kind, help, need: Need::Optional, field: None }
    }

    pub const fn required(self) -> Self {
        Self { need: Need::Required, ..self }
    }

    pub const fn or(self, default: &'static str) -> Self {
        Self { need: Need::Default(default), ..self }
    }

    pub const fn one_of(self) -> Self {
        Self { need: Need::OneOf, ..self }
    }

    pub const fn field(self, field: &'static str) -> Self {
        Self { field: Some(field), ..self }
    }

    /// Returns the same option under other names.
    pub const fn named(self, names: &'static str) -> Self {
        Self { names, ..self }
    }

    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.names.split(' ')
    }

    /// Returns the first name without its dashes.
    pub fn id(&self) -> &'static str {
        self.names().next().unwrap_or_default().trim_start_matches('-')
    }
}

/// The commands `get-NAME`, `set-NAME` and `remove-NAME` of one group.
#[derive(Clone, Copy)]
pub struct Spelling {
    /// The name and its aliases, separated by spaces.
    pub names: &'static str,
    /// The options of `set-NAME`, which make up the policy's value.
    pub options: &'static [Opt],
}

/// The commands of a policy. Their requests go to the routes of the policy's row.
///
/// If several rows have the same name in a group, one command takes the options of all, and serves each in turn.
#[derive(Clone, Copy)]
pub struct Command {
    /// What the policy is, as a noun phrase.
    pub about: &'static str,
    pub namespaces: Option<Spelling>,
    pub topic_policies: Option<Spelling>,
    pub topics: Option<Spelling>,
    pub finish: Finish,
    /// Returns the output of `get-NAME`, if that is not the policy's JSON.
    pub print: Option<fn(&Value) -> String>,
    pub remove_verb: &'static str,
    /// The method and the last segment of the request that removes a namespace's policy, if it is irregular.
    pub namespace_removal: Option<(&'static str, &'static str)>,
}

impl Command {
    pub(super) const fn new(about: &'static str) -> Self {
        Self {
            about,
            namespaces: None,
            topic_policies: None,
            topics: None,
            finish: Ok,
            print: None,
            remove_verb: "remove",
            namespace_removal: None,
        }
    }

    pub(super) const fn namespaces(self, names: &'static str, options: &'static [Opt]) -> Self {
        Self { namespaces: Some(Spelling { names, options }), ..self }
    }

    pub(super) const fn topic_policies(self, names: &'static str, options: &'static [Opt]) -> Self {
        Self { topic_policies: Some(Spelling { names, options }), ..self }
    }

    /// Declares the older commands for a topic's policy.
    pub(super) const fn topics(self, names: &'static str, options: &'static [Opt]) -> Self {
        Self { topics: Some(Spelling { names, options }), ..self }
    }

    /// Declares the same commands in `topicPolicies` and in `topics`.
    pub(super) const fn any_topic(self, names: &'static str, options: &'static [Opt]) -> Self {
        self.topic_policies(names, options).topics(names, options)
    }

    /// Declares the same commands in all three groups.
    pub(super) const fn everywhere(self, names: &'static str, options: &'static [Opt]) -> Self {
        self.namespaces(names, options).any_topic(names, options)
    }

    pub(super) const fn finish(self, finish: Finish) -> Self {
        Self { finish, ..self }
    }

    pub(super) const fn print(self, print: fn(&Value) -> String) -> Self {
        Self { print: Some(print), ..self }
    }
}
