//! Parses the command line with clap, from the tables of commands.

use std::collections::HashSet;
use std::ffi::OsString;

use clap::builder::{PossibleValuesParser, TypedValueParser, ValueParser};
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, ValueHint};
use folio_service::policy::command::kinds::{Arity, FILE, Kind};
use folio_service::policy::command::{Need, Opt};
use serde_json::{Map, Value};

use super::call::{Arguments, Failure};
use super::profile;
use super::spec::{Group, Spec, Target};

const HELP: &str = "\
These options precede the command. They override the token in the variable FOLIO_TOKEN, and both override the
client.conf that the variable PULSAR_CLIENT_CONF names.

Exit codes, as in pulsar-admin:
  0  the command succeeded, or the server refused `topics delete`
  1  the command failed, or its arguments are invalid";

pub(super) struct Parsed<'a> {
    pub(super) global: Arguments,
    pub(super) spec: &'a Spec,
    pub(super) arguments: Arguments,
}

fn value_parser(Kind { choices, parse, .. }: Kind) -> ValueParser {
    if choices.is_empty() {
        return ValueParser::new(parse);
    }
    let spelled = move |text: String| {
        parse(choices.iter().find(|choice| choice.eq_ignore_ascii_case(&text)).unwrap_or(&""))
    };
    ValueParser::new(PossibleValuesParser::new(choices).try_map(spelled))
}

pub(super) fn argument(option: &Opt) -> Arg {
    let (kind, mut help) = (option.kind, option.help.to_owned());
    let mut argument = Arg::new(option.id()).long(option.id()).value_name(kind.name).ignore_case(true);
    for name in option.names().skip(1) {
        match (name.strip_prefix("--"), name.as_bytes()) {
            (Some(long), _) => argument = argument.visible_alias(long),
            (None, [_, letter]) => argument = argument.short(char::from(*letter)),
            (None, _) => help = format!("{help} [short: {name}]"),
        }
    }
    argument = match kind.arity {
        Arity::Flag => argument.num_args(0..=1).require_equals(true).default_missing_value("true"),
        Arity::One if kind.name == FILE.name => argument.value_hint(ValueHint::FilePath),
        Arity::One => argument,
        Arity::Many => argument.action(ArgAction::Append),
    };
    argument = match option.need {
        Need::Optional => argument,
        Need::Required => argument.required(true),
        Need::Default(text) => argument.default_value(text),
        Need::OneOf => argument.group("one-of"),
    };
    argument.help(help).value_parser(value_parser(kind))
}

fn subcommand(spec: &Spec) -> Command {
    let mut command = Command::new(spec.name).visible_aliases(spec.aliases.clone()).about(spec.about.clone());
    if spec.options.iter().any(|option| option.need == Need::OneOf) {
        command = command.group(ArgGroup::new("one-of").required(true));
    }
    let target = match spec.target {
        Target::Nothing => None,
        Target::Cluster => Some(("CLUSTER", "The cluster's name")),
        Target::Tenant => Some(("TENANT", "The tenant's name")),
        Target::Namespace => Some(("NAMESPACE", "TENANT/NAMESPACE")),
        Target::Topic => Some(("TOPIC", "NAME (in public/default), TENANT/NAMESPACE/NAME, or a full name")),
    };
    let target = target.map(|(name, help)| Arg::new("target").value_name(name).help(help).required(true));
    command.args(target).args(spec.options.iter().map(argument))
}

/// Returns the command without its groups.
pub(super) fn root() -> Command {
    Command::new("admin")
        .about("Manage tenants, namespaces, topics and policies, as pulsar-admin does")
        .after_help(HELP)
        .args(profile::OPTIONS.iter().map(argument))
}

pub(super) fn with_groups(root: Command, groups: &[Group]) -> Command {
    let needing_more = |command: Command| command.subcommand_required(true).arg_required_else_help(true);
    needing_more(root).subcommands(groups.iter().map(|group| {
        needing_more(Command::new(group.name).about(group.about))
            .subcommands(group.commands.iter().map(subcommand))
    }))
}

/// Rewrites each option as `--LONG=VALUE`, because clap has no short names of several letters, such as `-ttl`.
///
/// Also returns the words that name the group and the command.
fn normalize<'a>(groups: &[Group], words: &[&'a str]) -> (Vec<String>, Vec<&'a str>) {
    let (mut options, mut rewritten, mut path) = (profile::OPTIONS, Vec::new(), Vec::new());
    let mut words = words.iter().copied().peekable();
    while let Some(word) = words.next_if(|word| *word != "--") {
        let find = |word: &str| {
            let name = word.split('=').next();
            options.iter().find(|option| option.names().any(|known| Some(known) == name))
        };
        if let Some(option) = find(word) {
            let value = word.split_once('=').map(|(_, value)| value);
            let value = value
                .or_else(|| words.next_if(|next| option.kind.arity != Arity::Flag && find(next).is_none()));
            rewritten.push(format!("--{}{}", option.id(), value.map_or_default(|value| format!("={value}"))));
            continue;
        }
        rewritten.push(word.to_owned());
        if path.len() < 2 && !word.starts_with('-') {
            path.push(word);
            options = find_spec(groups, path[0], word).map_or_default(|spec| &spec.options[..]);
        }
    }
    rewritten.extend(words.map(str::to_owned));
    (rewritten, path)
}

fn find_spec<'a>(groups: &'a [Group], group: &str, name: &str) -> Option<&'a Spec> {
    let commands = &groups.iter().find(|known| known.name == group)?.commands;
    commands.iter().find(|spec| spec.name == name || spec.aliases.contains(&name))
}

pub(super) fn collect(options: &[Opt], matches: &ArgMatches) -> Arguments {
    let join = |mut all: Value, next: Value| {
        match (&mut all, next) {
            (Value::Array(all), Value::Array(next)) => all.extend(next),
            (Value::Object(all), Value::Object(next)) => all.extend(next),
            (all, next) => *all = next,
        }
        all
    };
    let value = |option: &Opt| Some((option.id(), matches.get_many(option.id())?.cloned().reduce(join)?));
    Arguments(options.iter().filter_map(value).collect())
}

/// Fails if an option of the form `KEY=VALUE` has a key twice, because only one of its values could be sent.
fn refuse_repeated_keys(options: &[Opt], matches: &ArgMatches) -> Result<(), String> {
    for option in options {
        let values = matches.get_many::<Value>(option.id()).into_iter().flatten();
        let mut keys = values.filter_map(Value::as_object).flat_map(Map::keys);

        let mut seen = HashSet::new();
        if let Some(key) = keys.find(|key| !seen.insert(*key)) {
            return Err(format!("--{} has the key {key:?} twice", option.id()));
        }
    }
    Ok(())
}

/// Explains that a command does not exist. It may be one that only `pulsar-admin` has.
fn missing_command(groups: &[Group], path: &[&str], error: &clap::Error) -> Failure {
    let group = groups.iter().find(|group| Some(&group.name) == path.first());
    let group = group.map_or_default(|group| format!(" {}", group.name));
    let similar =
        error.get(ContextKind::SuggestedSubcommand).map(|names| format!("\nSimilar commands: {names}"));
    Failure::Other(format!(
        "`{}` is not a command of folio admin, which has only the common ones of pulsar-admin; \
         see `folio admin{group} --help`{}",
        path.join(" "),
        similar.unwrap_or_default(),
    ))
}

pub(super) fn parse<'a>(
    groups: &'a [Group],
    words: &[OsString],
    version: &'static str,
) -> Result<Parsed<'a>, Failure> {
    let words = words.iter().map(|word| word.to_str()).collect::<Option<Vec<_>>>();
    let (words, path) = normalize(groups, &words.ok_or_else(|| "the arguments must be UTF-8".to_owned())?);
    let flag =
        Arg::new("version").short('v').long("version").help("Print version").action(ArgAction::Version);
    let root =
        root().bin_name("folio admin").display_name("folio").version(version).disable_version_flag(true);
    let matches = with_groups(root.arg(flag).no_binary_name(true), groups).try_get_matches_from(words);
    let matches = matches.map_err(|error| match error.kind() {
        ErrorKind::InvalidSubcommand => missing_command(groups, &path, &error),
        _ => Failure::Usage(error),
    })?;
    let (group, in_group) = matches.subcommand().expect("a group is required");
    let (name, own) = in_group.subcommand().expect("a command is required");
    let spec = find_spec(groups, group, name).expect("clap has only the commands in the groups");
    refuse_repeated_keys(&spec.options, own)?;
    let mut arguments = collect(&spec.options, own);
    if let Ok(Some(target)) = own.try_get_one::<String>("target") {
        arguments.0.insert("target", target.as_str().into());
    }
    Ok(Parsed { global: collect(profile::OPTIONS, &matches), spec, arguments })
}
