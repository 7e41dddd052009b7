//! Tests the table of settings and their sources.

use std::collections::BTreeSet;
use std::time::Duration;

use folio_broker::ledger::{Handover, Policy};
use folio_broker::{BacklogQuotaPolicy, TopicPolicies};
use proptest::prelude::*;

use super::unsupported::FIXED;
use super::{Config, Settings, Store, table};

const SECRET: &str = "c2VjcmV0LXNlY3JldA";

/// Reads a file with `contents`. The error calls the file `FILE`.
fn read(contents: impl AsRef<[u8]>) -> Result<Config, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), contents).unwrap();
    let mut config = Config::default();
    config.read_file(file.path()).map_err(|error| error.replace(file.path().to_str().unwrap(), "FILE"))?;
    Ok(config)
}

fn environment(variables: &[(&str, &str)]) -> Result<Config, String> {
    let mut config = Config::default();
    config.read_environment(variables.iter().map(|(name, value)| (name.into(), value.into())))?;
    Ok(config)
}

fn values(settings: &Settings) -> Vec<(&'static str, String)> {
    table::all().map(|setting| (setting.name, setting.show(settings))).collect()
}

#[test]
fn the_manual_lists_every_setting_with_its_default() {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/server/settings.md"));
    let manual = manual.unwrap();
    let reference = manual.split("\n## ").find(|section| section.starts_with("Settings\n")).unwrap();
    let row = |line: &str| {
        let cells: Vec<_> = line.split('|').map(|cell| cell.trim().trim_matches('`').to_owned()).collect();
        (cells[1].clone(), cells[2].clone(), cells[3].contains("Dynamic"))
    };
    let documented: BTreeSet<_> = reference.lines().filter(|line| line.starts_with("| `")).map(row).collect();
    // The manual has the ports of the command, not the free ones of the library.
    let defaults = read("brokerServicePort=6650\nwebServicePort=8080").unwrap().settings;
    let actual =
        table::all().map(|setting| (setting.name.into(), setting.show(&defaults), setting.is_dynamic));
    let actual: BTreeSet<_> = actual.collect();
    assert_eq!(documented.symmetric_difference(&actual).collect::<Vec<_>>(), Vec::<&(_, _, _)>::new());
}

#[test]
fn each_setting_changes_its_own_value_and_no_other() {
    let candidates = [
        "7",
        "true",
        "false",
        "BACKWARD",
        "ES256",
        "TLSv1.3",
        "producer_exception",
        "delete_when_subscriptions_caught_up",
        "127.0.0.2",
        "a:http://h:1",
        "partitioned",
        "Shared",
    ];
    let defaults = values(&Settings::default());
    for (name, default) in &defaults {
        let mut config = Config::default();
        config.set(name, default).unwrap();
        assert_eq!(values(&config.settings), defaults, "{name}");
        // A number would be looked up as a host name.
        let candidates = match *name {
            "bindAddress" => &candidates[7..],
            "memoryBudgetMB" => &["256"],
            "etcdQuotaBytes" => &["8589934592"],
            "authenticationProviders" => {
                &["org.apache.pulsar.broker.authentication.AuthenticationProviderTls"]
            }
            "brokerClientAuthenticationPlugin" => &["org.apache.pulsar.client.impl.auth.AuthenticationTls"],
            _ => &candidates,
        };
        let value =
            candidates.iter().find(|value| *value != default && config.set(name, value).is_ok()).unwrap();
        let changed: Vec<_> =
            values(&config.settings).into_iter().filter(|pair| !defaults.contains(pair)).collect();
        let is_secret =
            ["tokenSecretKey", "tokenPublicKey", "brokerClientAuthenticationParameters", "etcdPassword"]
                .contains(name)
                || *name == "basicAuthConf";
        let mut expected = vec![(*name, if is_secret { "********" } else { value }.to_owned())];
        if *name == "authenticationEnabled" {
            expected.push(("authorizationEnabled", "true".to_owned()));
        }
        assert_eq!(changed, expected);
    }
}

#[test]
fn authorization_follows_authentication_unless_it_is_set() {
    for (text, expected) in [
        ("", false),
        ("authenticationEnabled=true", true),
        ("authenticationEnabled=true\nauthenticationEnabled=false", false),
        ("authenticationEnabled=true\nauthorizationEnabled=false", false),
        ("authorizationEnabled=false\nauthenticationEnabled=true", false),
        ("authorizationEnabled=false\nauthorizationEnabled=\nauthenticationEnabled=true", true),
    ] {
        let config = read(text).unwrap();
        assert_eq!(config.settings.security.is_authorizing(), expected, "{text}");
        assert_eq!(config.get("authorizationEnabled").unwrap(), expected.to_string(), "{text}");
    }
}

#[test]
fn only_a_retention_limit_that_is_set_applies_to_a_topic_that_nothing_consumes() {
    let retention =
        |text| [true, false].map(|is_consumed| read(text).unwrap().settings.retention(is_consumed));
    let hours = Duration::from_hours;

    assert_eq!(retention(""), [(hours(4), 1 << 30), (Duration::MAX, u64::MAX)]);
    assert_eq!(retention("defaultRetentionTimeInMinutes=\ndefaultRetentionSizeInMB="), retention(""));
    assert_eq!(retention("defaultRetentionTimeInMinutes=240"), [(hours(4), 1 << 30), (hours(4), u64::MAX)]);
    assert_eq!(
        retention("defaultRetentionTimeInMinutes=-1\ndefaultRetentionSizeInMB=-1"),
        [(Duration::MAX, u64::MAX); 2]
    );
    assert_eq!(retention("defaultRetentionSizeInMB=3"), [(hours(4), 3 << 20), (Duration::MAX, 3 << 20)]);
    assert_eq!(
        retention("defaultRetentionTimeInMinutes=-1"),
        [(Duration::MAX, 1 << 30), (Duration::MAX, u64::MAX)]
    );
}

#[test]
fn default_policies_have_pulsars_units() {
    let policies = |text| read(text).unwrap().settings.policies;
    let expected = TopicPolicies::new()
        .message_ttl(Duration::from_secs(4))
        .backlog_quota(1 << 29, BacklogQuotaPolicy::DropOldest)
        .deduplication(true)
        .publish_rate(5, 0);
    let text = "ttlDurationDefaultInSeconds=4\n\
                backlogQuotaDefaultRetentionPolicy=consumer_backlog_eviction\nbacklogQuotaDefaultLimitGB=0.5\n\
                backlogQuotaDefaultLimitBytes=9\nbrokerDeduplicationEnabled=true\n\
                maxPublishRatePerTopicInMessages=5\nmaxPublishRatePerTopicInBytes=-1";
    assert_eq!(policies(text), expected);
    let unlimited = "ttlDurationDefaultInSeconds=0\nbacklogQuotaDefaultLimitBytes=-1";
    assert_eq!(policies(unlimited), TopicPolicies::new());
    let quota = policies("backlogQuotaDefaultLimitBytes=9\nbacklogQuotaDefaultLimitGB=-1").backlog_quota;
    assert_eq!(quota.unwrap().bytes, 9);
}

#[test]
fn handover_completion_and_replication_settings_follow_pulsar() {
    let ledger = Settings::default().broker.topic.ledger;
    assert_eq!(ledger.handover, Handover::Batched { items: 1_024, bytes: 5_242_880 });
    assert_eq!(ledger.completion, Policy::Inline);
    let text = "managedLedgerAddEntryHandoverMaxBatchItems=0\nmanagedLedgerAddEntryHandoverMaxBatchBytesSize=0\n\
                managedLedgerReadEntriesCallbackInline=false\nreplicationMaxReadProcessingStepsPerTurn=1\n\
                pulsar.managedLedger.maxReadCompletionDepth=-3";
    let settings = read(text).unwrap().settings;
    assert_eq!(settings.broker.topic.ledger.handover, Handover::Batched { items: 0, bytes: 0 });
    assert_eq!(settings.broker.topic.ledger.completion, Policy::Affine);
    assert_eq!((settings.replication_steps, settings.completion_depth), (1, Some(1)));
}

#[test]
fn files_are_read_however_they_were_saved() {
    let plain =
        "clusterName=eu\ntlsKeyFilePath=/clé/鍵.pem\nsuperUserRoles=a,b\nauthenticationEnabled=true\n";
    let expected = values(&read(plain).unwrap().settings);
    assert!(expected.contains(&("tlsKeyFilePath", "/clé/鍵.pem".to_owned())));
    let utf16 = |unit: fn(u16) -> [u8; 2]| format!("\u{feff}{plain}").encode_utf16().flat_map(unit).collect();
    let texts = [
        format!("\u{feff}{plain}").replace('\n', "\r\n"),
        plain.replace('\n', "\r"),
        plain.replace('\n', " \t\u{a0}\n\n\u{feff}\u{a0} ").replace('=', "\u{a0} =  "),
        plain.replace('=', ": ").replace("true", "TRUE"),
        plain.replace('=', " "),
        plain.replace("a,b", "b , \\\n    a,").replace('é', r"\u00e9"),
        format!("# C:\\users\\\n! note\nclusterName=us\n{}\\", plain.trim_end()),
    ];
    let others =
        [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), [b"# caf\xe9\n", plain.as_bytes()].concat()];
    for bytes in texts.map(String::into_bytes).into_iter().chain(others) {
        let config = read(&bytes).unwrap_or_else(|error| panic!("{error}: {}", bytes.escape_ascii()));
        assert_eq!(values(&config.settings), expected, "{}", bytes.escape_ascii());
        assert_eq!(config.ignored, BTreeSet::new());
    }
}

#[test]
fn errors_name_the_line_the_key_and_the_expected_form_but_not_the_value() {
    for (line, expected) in [
        ("brokerServicePort=65536", "`brokerServicePort` must be an integer from 0 to 65535, or nothing"),
        ("authenticationEnabled=", "`authenticationEnabled` must be true or false"),
        ("authenticationEnabled=yes", "`authenticationEnabled` must be true or false"),
        ("maxMessageSize=5MB", "`maxMessageSize` must be an integer from 1 to 33554432"),
        ("defaultRetentionSizeInMB=-2", "or -1 for no limit"),
        ("backlogQuotaDefaultLimitGB=NaN", "must be a number"),
        ("managedLedgerAddEntryHandoverMaxBatchItems=-1", "must be an integer from 0"),
        ("managedLedgerAddEntryHandoverMaxBatchBytesSize=-1", "must be an integer from 0"),
        ("replicationMaxReadProcessingStepsPerTurn=0", "must be an integer from 1"),
        ("advertisedAddress=localhost:6650", "without a scheme or port"),
        ("tlsProtocols=TLSv1.2", "`tlsProtocols` must be `TLSv1.3` or `TLSv1.3,TLSv1.2`"),
        ("superUserRoles=[a, b]", "without quotes or brackets"),
        ("someDir=C:\\data\\\nauthorizationEnabled=true", "makes `authorizationEnabled` part of this value"),
        ("q3Zr8LmW0xVbN7cYt1KfH5sDj9GaE2uPoI4RwX6hTnM=", "expected KEY=VALUE"),
        (
            "superUserRoles=a # the operators",
            "the comment after `superUserRoles` must be on a line of its own",
        ),
        ("tokenSecretKey=\"SECRET\"", "`tokenSecretKey` must be written without quotes"),
        ("tokenSecretKey=SECRET\\user", "must start a Unicode escape"),
        ("tokenSecretKey=SECRET\0", "must be encoded as UTF-8"),
        ("tokenSecretKey", "expected KEY=VALUE"),
        ("SECRET", "expected KEY=VALUE"),
        ("SECRET==", "expected KEY=VALUE"),
        ("SECRET/+=", "expected KEY=VALUE"),
        ("export tokenSecretKey=SECRET", "expected KEY=VALUE"),
        ("export numIOThreads=2", "expected KEY=VALUE"),
        ("myShell authenticationEnabled=true", "expected KEY=VALUE"),
        ("tlsKeyStorePassword SECRET", "looks like a security setting"),
        (r"statusFilePath=\ud83d\u0041", "must start a Unicode escape"),
        ("[broker]", "expected KEY=VALUE"),
        ("clustername=eu", "did you mean `clusterName`?"),
        ("tokenSecertKey=SECRET", "did you mean `tokenSecretKey`?"),
        ("athenticationEnabled=true", "did you mean `authenticationEnabled`?"),
        ("defaultRetentionTimeInMinute=-1", "did you mean `defaultRetentionTimeInMinutes`?"),
        ("default_retention_size_in_gb=1", "did you mean `defaultRetentionSizeInMB`?"),
        ("brokerDeduplicationEnable true", "did you mean `brokerDeduplicationEnabled`?"),
        ("dispatcherMaxReadBatchSiz=1", "did you mean `dispatcherMaxReadBatchSize`?"),
        ("etcdPrefx=/team", "did you mean `etcdPrefix`?"),
        ("brokerServicePortt=", "did you mean `brokerServicePort`?"),
        ("authenticationProviders=a.AuthenticationProviderTls", "must be any of Pulsar's"),
        ("authorizationAllowWildcardsMatching=true", "must be empty or `false`"),
        ("tlsKeyStorePassword=SECRET", "`tlsKeyStorePassword` looks like a security setting"),
        ("oidcAudiences=a", "looks like a security setting"),
        ("brokerClient_useTLSOnly=true", "looks like a security setting"),
        ("enable.auth=true", "looks like a security setting"),
    ] {
        let error = read(format!("# comment\n\n{}\n", line.replace("SECRET", SECRET))).unwrap_err();
        assert!(error.starts_with("FILE, line 3: ") && error.contains(expected), "{line}: {error}");
        assert!(!error.contains(SECRET), "{error}");
    }
    assert!(read(b"anonymousUserRole=caf\xe9").unwrap_err().contains("UTF-8"));
    assert!(read("#".repeat(2 << 20)).unwrap_err().contains("at most 1048576 bytes"));
}

#[test]
fn unsupported_security_settings_must_keep_their_defaults() {
    for fixed in FIXED {
        assert_eq!(read(format!("{}=", fixed.name)).unwrap().ignored, BTreeSet::new());
        let error = read(format!("{}={SECRET}", fixed.name)).unwrap_err();
        assert!(error.contains(fixed.name) && !error.contains(SECRET), "{error}");
    }
}

#[test]
fn values_that_pulsar_accepts_for_unused_features_are_accepted() {
    for (key, value, shown) in [
        ("defaultNumPartitions", "-1", "1"),
        ("allowAutoTopicCreationType", "NON_PARTITIONED", "non-partitioned"),
        ("brokerDeleteInactiveTopicsMaxInactiveDurationSeconds", "-1", "-1"),
    ] {
        assert_eq!(read(format!("{key}={value}")).unwrap().get(key).unwrap(), shown);
    }
}

#[test]
fn other_unknown_keys_are_ignored() {
    let keys = [
        "dispatcherMinReadBatchSize",
        "loadDataTTLSeconds",
        "metadataClassLoader",
        "numIOThreads",
        "subscriptionKeySharedEnable",
    ];
    for separator in ["=", " ", "\t"] {
        let config = read(keys.map(|key| format!("{key}{separator}1 # unchecked\n")).concat()).unwrap();
        assert_eq!(Vec::from_iter(config.ignored), keys);
    }
}

#[test]
fn escaped_surrogate_pairs_are_one_character() {
    for (value, expected) in [
        (r"ready-\ud83d\ude00\u00e9\u00e9", "ready-😀éé"),
        (r"\\\uD83D\uDE00", r"\😀"),
        (r"\\ud83d\\ude00", r"\ud83d\ude00"),
    ] {
        assert_eq!(read(format!("statusFilePath={value}")).unwrap().get("statusFilePath").unwrap(), expected);
    }
}

#[test]
fn settings_in_variables_without_a_prefix_are_reported_and_not_applied() {
    let config = environment(&[
        ("defaultRetentionTimeInMinutes", "0"),
        ("brokerDeduplicationEnabled", "true"),
        ("storageUrl", "s3://unrelated"),
        ("http_proxy", "unrelated"),
        ("CLUSTER_NAME", "unrelated"),
    ]);
    let Config { settings, unprefixed, .. } = config.unwrap();
    assert_eq!(values(&settings), values(&Settings::default()));
    assert_eq!(
        Vec::from_iter(unprefixed),
        ["brokerDeduplicationEnabled", "defaultRetentionTimeInMinutes", "storageUrl"]
    );
}

#[test]
fn variables_of_other_programs_that_resemble_a_setting_are_only_reported() {
    let names = ["FOLIO_CLUSTER_NODE", "FOLIO_MEMORY_BUDGET", "defaultRetentionTimeInMinute"];
    let Config { settings, ignored, .. } = environment(&names.map(|name| (name, "64"))).unwrap();

    assert_eq!(values(&settings), values(&Settings::default()));
    assert_eq!(Vec::from_iter(ignored), names);
}

#[test]
fn folios_variables_override_pulsars() {
    let config = environment(&[
        ("FOLIO_SET_CLUSTER_NAME", "folio"),
        ("PULSAR_PREFIX_clusterName", "pulsar"),
        ("PULSAR_PREFIX_maxMessageSize", "100"),
        ("FOLIO_SET_keepAliveIntervalSeconds", "5"),
        ("FOLIO_SET_PULSAR_MANAGED_LEDGER_MAX_READ_COMPLETION_DEPTH", "3"),
        ("PULSAR_PREFIX_numIOThreads", "2"),
        ("FOLIO_VERSION", "unrelated"),
        ("FOLIO_WEB_SERVICE_HOST", "unrelated"),
        ("FOLIO_WEB_SERVICE_PORT", "80"),
    ]);
    let Config { settings, ignored, .. } = config.unwrap();
    assert_eq!((settings.cluster.as_str(), settings.completion_depth), ("folio", Some(3)));
    assert_eq!((settings.limits.max_message_bytes, settings.limits.keep_alive.as_secs()), (100, 5));
    assert_eq!(Vec::from_iter(ignored), ["numIOThreads"]);
}

#[test]
fn errors_name_the_variable() {
    for (name, expected) in [
        ("FOLIO_SET_MAX_MSG_SIZE", "did you mean `maxMessageSize`?"),
        ("FOLIO_SET_DEFAULT_RETENTION_TIME_IN_MINUTE", "did you mean `defaultRetentionTimeInMinutes`?"),
        ("PULSAR_PREFIX_defaultRetentionTimeInMinute", "did you mean `defaultRetentionTimeInMinutes`?"),
        ("FOLIO_SET_COLOUR", "Folio has no setting `COLOUR`; docs/"),
        ("FOLIO_SET_WEB_SERVICE_PORT", "`webServicePort` must be an integer"),
        ("PULSAR_PREFIX_entryFilterNames", "`entryFilterNames` must be empty"),
        ("FOLIO_TOKEN_SECRET_KEY", "rename it to FOLIO_SET_TOKEN_SECRET_KEY"),
        ("FOLIO_AUTHENTICATON_ENABLED", "rename it to FOLIO_SET_"),
        ("FOLIO_WEB_SERVICE_PORT", "rename it to FOLIO_SET_WEB_SERVICE_PORT"),
        ("authenticationEnabled", "rename it to PULSAR_PREFIX_authenticationEnabled"),
    ] {
        let error = environment(&[(name, SECRET)]).unwrap_err();
        assert!(error.starts_with(&format!("environment variable {name}: ")), "{error}");
        assert!(error.contains(expected) && !error.contains(SECRET), "{error}");
    }
}

#[test]
fn conflicting_settings_are_named() {
    for text in ["webServicePort=", "brokerServicePort=", "managedLedgerMinLedgerRolloverTimeMinutes=241"] {
        let error = read(text).unwrap().finish(Store::Memory).unwrap_err();
        assert!(error.contains(text.split_once('=').unwrap().0), "{error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(28),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_text_is_read_or_refused_with_its_line(text in "(superUserRoles|[a-cu0é\\\\=: #!\"\t\r\n\u{c}\u{85}\u{feff}]){0,24}") {
        if let Err(error) = read(&text) {
            prop_assert!(error.starts_with("FILE, line "), "{error}");
        }
    }
}

#[test]
fn only_the_default_cache_of_a_cluster_grows_by_the_publish_buffer() {
    let mebibytes = |text: &str, store| read(text).unwrap().finish(store).unwrap().cache_bytes >> 20;

    assert_eq!(mebibytes("memoryBudgetMB=8192", Store::Memory), 64);
    assert_eq!(mebibytes("memoryBudgetMB=8192", Store::GivenCluster), 192);
    assert_eq!(mebibytes("memoryBudgetMB=256", Store::GivenCluster), 80);
    assert_eq!(mebibytes("managedLedgerCacheSizeMB=64", Store::GivenCluster), 64);
}
