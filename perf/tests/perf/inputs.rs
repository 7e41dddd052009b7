//! Tests the spellings, units, encodings and limits of scenario input.

use folio_perf::{Changes, Scenario};
use tempfile::TempDir;

/// Returns the resolved settings of a file as YAML, or the error message.
fn show(contents: impl AsRef<[u8]>, changes: &Changes) -> Result<String, String> {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("mine.yaml");
    std::fs::write(&path, contents).unwrap();
    Ok(Scenario::find(path.to_str().unwrap(), changes).map_err(|error| error.to_string())?.to_yaml())
}

/// Applies one value through a file, `--set` and the environment.
fn in_each_source(path: &str, value: &str) -> [Result<String, String>; 3] {
    let base = "extends: key-shared-500x20\n";
    let variable = format!("FOLIO_PERF_{}", path.replace('.', "_").to_uppercase());
    [
        show(format!("{base}{}: {value}", path.replace('.', ":\n  ")), &Changes::default()),
        show(base, &Changes::set([&format!("{path}={value}")])),
        show(base, &Changes { environment: vec![(variable, value.to_owned())], ..Changes::default() }),
    ]
}

#[test]
fn values_mean_the_same_in_every_source() {
    for (path, typed, expected) in [
        ("consumers.kind", "Key_Shared", "key-shared"),
        ("consumers.kind", "KeyShared", "key-shared"),
        ("broker.storage", "Memory", "memory"),
        ("consumers.count", "null", "1"),
        ("messages", "1e6", "1000000"),
        ("messages", "1.1k", "1100"),
        ("messages", "1.000e3", "1000"),
        ("broker.cache", "0.125GiB", "128"),
        ("consumers.slowMicros", "1.500ms", "1500"),
        ("messages", "\"100\"", "100"),
        ("seed", "9223372036854775807", "9223372036854775807"),
        ("rate", "30k/s", "30000"),
        ("seconds", "30s", "30.0"),
        ("seconds", "500 ms", "0.5"),
        ("timeoutSeconds", "2min", "120.0"),
        ("consumers.slowMicros", "2ms", "2000"),
        ("payloadBytes", "1KiB", "1024"),
        ("broker.cache", "64MiB", "64"),
        ("broker.cache", "1.5 GiB", "1536"),
        ("restarts.fraction", "25%", "0.25"),
        ("description", "2024", "\"2024\""),
        ("description", "1.10", "\"1.10\""),
        ("broker.folder", "Data", "Data"),
        ("broker.deduplication", "yes", "true"),
        ("consumers.durable", "Off", "false"),
    ] {
        let line = format!("{}: {expected}\n", path.rsplit('.').next().unwrap());
        let [file, set, environment] = in_each_source(path, typed).map(Result::unwrap);
        assert!(file.contains(&line) && file == set && file == environment, "{path}={typed}: {file}");
    }
}

#[test]
fn errors_name_the_setting_the_input_and_the_unit() {
    for (path, typed, hint) in [
        ("messages", "1.5", "10k"),
        ("messages", "1.000", "10k"),
        ("messages", "1,000", "10k"),
        ("messages", "1e-1", "10k"),
        ("messages", "1e99", "too large"),
        ("messages", "1e14", "too large"),
        ("messages", "1.000k", "ambiguous"),
        ("broker.cache", "1.000GiB", "ambiguous"),
        ("messages", "30s", "10k"),
        ("rate", "30.000/s", "per second"),
        ("seconds", "1,5", "500ms"),
        ("payloadBytes", "1KB", "KiB"),
        ("payloadBytes", "5MiB", "bytes"),
        ("broker.cache", "1KiB", "MiB"),
        ("broker.cache", "67108864", "MiB"),
        ("broker.storage", "Tape", "synced"),
    ] {
        for error in in_each_source(path, typed).map(Result::unwrap_err) {
            let (_, why) = error.split_once(&format!("`{path}`")).unwrap();
            assert!(why.contains(typed) && why.contains(hint), "{error}");
        }
    }
}

#[test]
fn blank_values_change_nothing_and_null_resets() {
    let base = "extends: key-shared-500x20\n";
    let with = |more: &str| show(format!("{base}{more}"), &Changes::default().small()).unwrap();
    for empty in [
        "consumers:\n#  count: 5\n",
        "consumers:\n  count:  # 5",
        "messages:",
        "small:\n  messages:",
        "consumers: {}",
        "small:",
        "small:\n  broker:\n",
    ] {
        assert_eq!(with(empty), with(""), "{empty}");
    }
    for null in ["null", "~"] {
        assert_eq!(with(&format!("consumers:\n  count: {null}")), with("consumers:\n  count: 1"));
        assert!(with(&format!("consumers: {null}")).contains("kind: exclusive"));
    }
    for value in ["", "null", "{count: 1k}", "{count: null}", "{count: }"] {
        let set = Changes::set([&format!("consumers={value}")]).small();
        assert_eq!(show(base, &set).unwrap(), with(&format!("consumers: {value}")));
    }
}

#[test]
fn byte_order_marks_are_accepted_and_the_description_defaults_to_the_name() {
    let text = "\u{feff}messages: 5\r\n";
    let utf16 = |encode: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(encode).collect::<Vec<_>>();
    for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        assert!(show(bytes, &Changes::default()).unwrap().starts_with("description: mine\nmessages: 5\n"));
    }
}

#[test]
fn other_encodings_are_refused() {
    for bytes in [&b"s\0e\0e\0d\0:\0 \x001\0"[..], b"description: caf\xe9"] {
        let error = show(bytes, &Changes::default()).unwrap_err();
        assert!(error.contains("save the file as UTF-8"), "{error}");
    }
}

#[test]
fn malformed_and_oversized_files_are_rejected_with_the_cause() {
    let keys: Vec<_> = (0..100_000).map(|key| format!("k{key}: 1")).collect();
    for (text, expected) in [
        ("rate:5", "mine.yaml:1: expected `name: value`, with a space"),
        ("seed: 1\nrate = 5\ntopics: 2", "mine.yaml:2: expected `name: value`"),
        ("consumers:\n  count:5", "with a space"),
        ("consumers:\n  count:5", "mine.yaml:2: "),
        ("consumers:\n  count:5\n  kind: shared", "mine.yaml:2: expected `name: value`"),
        ("small:\n  consumers:\n\n    # five\n    count:5", "mine.yaml:5: "),
        ("description: |\n  rate=5 test\nrate: 1\nrate: 2", "mine.yaml:4: duplicate key"),
        ("description:\n  rate=5 test\nrate: 1\nrate: 2", "mine.yaml:4: duplicate key"),
        ("description: |\n  rate=5 test\nrate:1\nseed: 2", "mine.yaml:3: expected `name: value`"),
        ("rate: 1\nrate: 2\ntopics: 1\nseed=2", "mine.yaml:2: duplicate key"),
        ("# nothing yet", "the file has no settings"),
        (&keys.join("\n"), "at most 1000 keys"),
        (&"#".repeat((1 << 20) + 1), "at most 1 MiB"),
    ] {
        let error = show(text, &Changes::default()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn exponential_extends_is_rejected() {
    let folder = TempDir::new().unwrap();
    let path = |number: u32| folder.path().join(format!("f{number}.yml"));
    for number in 0..25 {
        std::fs::write(path(number), format!("extends: [f{0}, f{0}]", number + 1)).unwrap();
    }
    std::fs::write(path(25), "seed: 7").unwrap();
    let find = |number| Scenario::find(path(number).to_str().unwrap(), &Changes::default());
    assert_eq!(find(22).unwrap().settings.seed, 7);
    assert!(find(0).unwrap_err().to_string().contains("at most 256 files"));
}

#[test]
fn null_in_an_extends_option_file_keeps_the_scenario_value() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("more.yaml");
    std::fs::write(&path, "topics: null").unwrap();
    let changes = Changes { extends: vec![path.display().to_string()], ..Changes::default() };
    assert!(show("topics: 7", &changes).unwrap().contains("topics: 7\n"));
}

#[test]
fn sync_probe_conflict_suggests_disabling_the_probe() {
    let error = show("extends: moderate-load", &Changes::set(["broker.storage=memory"])).unwrap_err();
    assert!(error.contains("--set syncProbe=false"), "{error}");
}
