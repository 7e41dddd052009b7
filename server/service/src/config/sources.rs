//! Collects settings from a file, the environment and single calls.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;
use std::sync::LazyLock;

use super::unsupported::{FIXED, is_about_security, report};
use super::{Settings, file, table};

const PULSAR_PREFIX: &str = "PULSAR_PREFIX_";
/// Longer than `FOLIO_`, which scripts and container platforms use for variables of their own.
const FOLIO_PREFIX: &str = "FOLIO_SET_";

const MAX_KEY_BYTES: usize = 128;
/// The number of edits within which an unknown key counts as a misspelt setting.
const MAX_TYPOS: usize = 2;
/// The settings of Pulsar that Folio lacks, and that are within [`MAX_TYPOS`] of one that it has.
const PULSAR_LOOKALIKES: &[&str] = &["dispatcherMinReadBatchSize"];

/// The settings of a server that has not started. No error contains a value, which may be a secret.
#[derive(Clone, Debug, Default)]
pub struct Config {
    pub settings: Settings,
    /// The keys from Pulsar's configuration that Folio does not have, and the variables that resemble a setting.
    pub(super) ignored: BTreeSet<String>,
    /// The settings that environment variables name without a prefix. They are not applied.
    pub(super) unprefixed: BTreeSet<&'static str>,
    /// Whether `max_buffered_bytes` was chosen, so that no default replaces it.
    pub has_buffer_limit: bool,
    /// Whether the memory for the keys of a compaction run was chosen.
    pub(super) has_key_memory: bool,
    /// Whether the size of the cache was chosen.
    pub(super) has_cache_size: bool,
}

/// Where a server stores its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    Directory,
    Memory,
    /// The cluster that the settings name.
    ConfiguredCluster,
    /// A cluster that the program has connected itself.
    GivenCluster,
}

/// Fails if a cluster setting differs from its default, although it has no effect on `store`.
fn check_cluster_settings(settings: &Settings, store: Store) -> Result<(), String> {
    let defaults = Settings::default();
    let changed = table::CLUSTER.iter().filter(|setting| setting.show(settings) != setting.show(&defaults));
    let mut names = changed.map(|setting| setting.name);
    let of_broker = ["brokerLeaseSeconds", "clusterRelayEnabled"];
    let Some(name) = names.find(|name| store != Store::GivenCluster || !of_broker.contains(name)) else {
        return Ok(());
    };
    Err(match (store, name) {
        (Store::ConfiguredCluster, _) => return Ok(()),
        (Store::GivenCluster, _) => format!("`{name}` has no effect on a cluster that is already connected"),
        (Store::Directory, "storageUrl" | "etcdEndpoints") => {
            format!("`{name}` selects a cluster, which cannot be combined with a data directory")
        }
        (Store::Memory, "storageUrl" | "etcdEndpoints") => {
            format!("`{name}` selects a cluster, which cannot be combined with storage in memory")
        }
        _ => {
            format!("`{name}` applies only to a cluster; set `storageUrl` and `etcdEndpoints`, or remove it")
        }
    })
}

/// Returns the names of the settings that are enforced or checked.
fn names() -> impl Iterator<Item = &'static str> {
    table::all().map(|setting| setting.name).chain(FIXED.iter().map(|fixed| fixed.name))
}

fn security_names() -> impl Iterator<Item = &'static str> {
    table::SECURITY.iter().map(|setting| setting.name).chain(FIXED.iter().map(|fixed| fixed.name))
}

/// Removes the case and the punctuation of a key.
fn normalize(key: &str) -> String {
    key.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

/// Returns the setting whose name differs from `key` only in case and punctuation.
fn canonical(key: &str) -> Option<&'static str> {
    let key = normalize(key);
    names().find(|name| normalize(name) == key)
}

/// Returns the setting that `key` names, or probably misspells.
fn nearest(key: &str) -> Option<&'static str> {
    static NORMALIZED: LazyLock<Vec<(String, &str)>> =
        LazyLock::new(|| names().map(|name| (normalize(name), name)).collect());

    let key = normalize(key);
    if PULSAR_LOOKALIKES.iter().any(|name| normalize(name) == key) {
        return None;
    }

    let candidates = NORMALIZED.iter().filter(|(normal, _)| normal.len().abs_diff(key.len()) <= MAX_TYPOS);
    let distances = candidates.map(|(normal, name)| (strsim::osa_distance(&key, normal), *name));
    distances.min().filter(|(distance, _)| *distance <= MAX_TYPOS).map(|(_, name)| name)
}

/// Returns `true` if the variable `FOLIO_<key>` must be refused, although a script may own such a name.
///
/// That is so if it names a setting, or misspells a security or cluster setting, which would be unsafe to ignore.
fn needs_full_prefix(key: &str) -> bool {
    let mut critical = security_names().chain(table::CLUSTER.iter().map(|setting| setting.name));
    canonical(key).is_some() || nearest(key).is_some_and(|near| critical.any(|name| name == near))
}

/// Returns `true` if `key` is in camel case, like Pulsar's settings and unlike words and most variables.
fn is_camel_case(key: &str) -> bool {
    let is_word_start = |pair: &[u8]| pair[0].is_ascii_uppercase() && pair[1].is_ascii_lowercase();
    key.starts_with(|first: char| first.is_ascii_lowercase())
        && key.as_bytes().windows(2).any(is_word_start)
        && check_syntax(key).is_ok()
}

/// Describes an unknown key, and suggests the most similar setting.
fn unknown(key: &str) -> String {
    let similarity = |name: &str| strsim::sorensen_dice(&normalize(key), &normalize(name));
    let closest =
        table::all().map(|setting| setting.name).max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    match nearest(key).or(closest.filter(|name| similarity(name) > 0.5)) {
        Some(name) => format!("Folio has no setting `{key}`; did you mean `{name}`?"),
        None => format!("Folio has no setting `{key}`; docs/server/settings.md lists the settings"),
    }
}

/// Fails if `key` cannot be a name. It is then not shown, because it may be part of a value.
fn check_syntax(key: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    // A key in base64 on a line of its own looks like a name and `=`, but it is not in camel case.
    let is_base64 = key.len() >= 40
        && key.bytes().all(|byte| byte.is_ascii_alphanumeric())
        && key.bytes().filter(|byte| !byte.is_ascii_lowercase()).count() > key.len() / 3;
    if !is_base64 && (1..=MAX_KEY_BYTES).contains(&key.len()) && key.bytes().all(is_allowed) {
        return Ok(());
    }
    Err("expected KEY=VALUE, with a key of ASCII letters, digits, `.`, `_` and `-`".to_owned())
}

impl Config {
    pub fn get(&self, key: &str) -> Option<String> {
        table::find(key).map(|setting| setting.show(&self.settings))
    }

    /// Changes a setting. An unknown key is an error.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let key = key.trim();
        check_syntax(key)?;
        let is_chosen = !value.trim().is_empty();
        match key {
            "maxMessagePublishBufferSizeInMB" => self.has_buffer_limit = is_chosen,
            "topicCompactionKeyMemoryMB" => self.has_key_memory = is_chosen,
            "managedLedgerCacheSizeMB" => self.has_cache_size = is_chosen,
            _ => {}
        }

        match (table::find(key), FIXED.iter().find(|fixed| fixed.name == key)) {
            (Some(setting), _) => setting.set(&mut self.settings, value),
            (None, Some(fixed)) => fixed.check(value),
            (None, None) => Err(unknown(key)),
        }
    }

    /// Changes a setting from Pulsar's configuration. An unknown key is ignored, unless it is misspelt or about
    /// security.
    fn import(&mut self, key: &str, value: &str) -> Result<(), String> {
        check_syntax(key)?;
        if nearest(key).is_some() {
            return self.set(key, value);
        }
        if is_about_security(key) && !value.trim().is_empty() {
            return Err(format!("`{key}` looks like a security setting, and Folio does not support it"));
        }
        self.ignored.insert(key.to_owned());
        Ok(())
    }

    pub fn read_file(&mut self, path: &Path) -> Result<(), String> {
        let mut errors = Vec::new();
        for file::Pair { line, key, value, has_separator, is_continued } in file::read(path)? {
            let is_known = names().any(|name| name == key);
            // Java would make the comment part of the value.
            let has_comment = value.split_whitespace().any(|word| word.starts_with('#'));
            // A space separates too, but not after a word of a sentence or a command such as `export`.
            let is_key = is_known || is_camel_case(&key) && !names().any(|name| value.contains(name));
            let imported = if !has_separator && (!is_key || value.is_empty()) || value.starts_with('=') {
                Err("expected KEY=VALUE, or a comment that starts with `#`".to_owned())
            } else if let Some(name) = names().find(|name| is_continued && value.contains(name)) {
                Err(format!(
                    r"the `\` at the end makes `{name}` part of this value; write a backslash as `\\`"
                ))
            } else if is_known && has_comment {
                Err(format!("the comment after `{key}` must be on a line of its own"))
            } else {
                self.import(&key, &value)
            };
            errors.extend(imported.err().map(|cause| format!("{}, line {line}: {cause}", path.display())));
        }
        report(&errors)
    }

    pub fn read_environment(
        &mut self,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<(), String> {
        // Folio's variables come last, so that they override Pulsar's.
        let variables: BTreeMap<_, _> = variables
            .map(|(name, value)| (name.to_string_lossy().into_owned(), value))
            .map(|(name, value)| ((name.starts_with(FOLIO_PREFIX), name), value))
            .collect();
        let mut errors = Vec::new();
        // For a service named `folio-web`, Kubernetes sets `FOLIO_WEB_SERVICE_HOST` and `_PORT`.
        let is_service_link = |name: &str| {
            let host = name.split_once("_SERVICE_").map(|(service, _)| format!("{service}_SERVICE_HOST"));
            host.is_some_and(|host| variables.contains_key(&(false, host)))
        };
        for ((_, name), value) in variables.iter().filter(|((_, name), _)| !is_service_link(name)) {
            let text = value.to_str().ok_or_else(|| "the value must be UTF-8".to_owned());
            let result = if let Some(key) = name.strip_prefix(FOLIO_PREFIX) {
                text.and_then(|text| self.set(canonical(key).unwrap_or(key), text))
            } else if let Some(key) = name.strip_prefix(PULSAR_PREFIX) {
                text.and_then(|text| self.import(key, text))
            } else if let Some(key) = name.strip_prefix("FOLIO_").filter(|key| needs_full_prefix(key)) {
                Err(format!("rename it to {FOLIO_PREFIX}{key}"))
            } else if security_names().any(|key| key == name) {
                // Pulsar's images also apply variables without a prefix.
                Err(format!("rename it to {PULSAR_PREFIX}{name}"))
            } else if let Some(key) = names().find(|key| key == name) {
                // Applying a forgotten TTL or retention could delete messages after an upgrade.
                self.unprefixed.insert(key);
                Ok(())
            } else {
                // The variable may be another program's, so a resemblance must not stop the start.
                let key =
                    name.strip_prefix("FOLIO_").or_else(|| is_camel_case(name).then_some(name.as_str()));
                if key.and_then(nearest).is_some() && check_syntax(name).is_ok() {
                    self.ignored.insert(name.clone());
                }
                Ok(())
            };
            let name = name.escape_debug();
            errors.extend(result.err().map(|cause| format!("environment variable {name}: {cause}")));
        }
        report(&errors)
    }

    /// Warns about ignored keys, checks the settings against each other, and applies the process-wide one.
    pub fn finish(self, store: Store) -> Result<Settings, String> {
        let Self { mut settings, ignored, unprefixed, has_buffer_limit, has_key_memory, has_cache_size } =
            self;
        check_cluster_settings(&settings, store)?;
        let is_cluster = matches!(store, Store::ConfiguredCluster | Store::GivenCluster);
        settings.is_cluster = is_cluster;
        settings.is_in_memory = matches!(store, Store::Memory);
        settings.limits.max_connections =
            settings.limits.max_connections.min(settings.descriptors.connections);
        settings.apply_memory_budget(has_buffer_limit, is_cluster);
        if !has_key_memory {
            settings.fit_compaction_to_budget();
        }
        if is_cluster {
            settings.raise_limits_for_cluster();
        }
        if is_cluster && !has_cache_size {
            settings.enlarge_cache_for_cluster();
        }
        if !ignored.is_empty() {
            let keys = Vec::from_iter(ignored).join(", ");
            tracing::warn!("ignoring settings that Folio does not have: {keys}");
        }
        if !unprefixed.is_empty() {
            let names = Vec::from_iter(unprefixed).join(", ");
            tracing::warn!(
                "ignoring environment variables until their names start with {PULSAR_PREFIX}: {names}"
            );
        }
        let ledger = &settings.broker.topic.ledger;
        if ledger.min_roll_age > ledger.max_roll_age {
            return Err("`managedLedgerMinLedgerRolloverTimeMinutes` must not exceed \
                        `managedLedgerMaxLedgerRolloverTimeMinutes`"
                .to_owned());
        }
        for (listeners, name) in [(settings.binary, "brokerServicePort"), (settings.http, "webServicePort")] {
            if listeners.plain.or(listeners.tls).is_none() {
                return Err(format!("`{name}` and `{name}Tls` must not both be empty"));
            }
        }
        if settings.requires_tls_port && settings.binary.tls.or(settings.http.tls).is_none() {
            return Err("`tlsEnabled` needs `brokerServicePortTls` or `webServicePortTls`".to_owned());
        }
        if let Some(depth) = settings.completion_depth {
            folio_completer::set_depth_limit(depth).map_err(|current| {
                format!("`pulsar.managedLedger.maxReadCompletionDepth` is already {current} in this process")
            })?;
        }
        settings.completion_depth = Some(folio_completer::depth_limit());
        Ok(settings)
    }
}
