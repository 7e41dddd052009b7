use folio_service::policy::command::Opt;
use folio_service::policy::{AnyPolicy, table};
use serde_json::{Value, json};

use super::print::{Layout, indent};
use super::*;

/// Returns the method, the path and the body of the first request of a command.
fn request(line: &str) -> Result<(String, Value), String> {
    let (groups, words) = (groups(), line.split(' ').map(OsString::from).collect::<Vec<_>>());
    let parsed = parser::parse(&groups, &words, "1").map_err(|failure| failure.to_string())?;
    let request = &parsed.spec.requests[0];
    let (method, path) = parsed.arguments.expand(&request.template)?;
    Ok((format!("{method} {path}"), parsed.arguments.body(&request.body)))
}

#[test]
fn every_route_of_every_policy_has_commands() {
    for row in table::all().map(AnyPolicy::row).filter(|row| row.namespace.or(row.topic).is_some()) {
        let command = row.command.unwrap_or_else(|| panic!("add `.command(..)` to the row {}", row.name));
        assert!(row.namespace.is_none() || command.namespaces.is_some(), "{}", row.name);
        assert!(row.topic.is_none() || command.topic_policies.or(command.topics).is_some(), "{}", row.name);
    }
}

#[test]
fn the_tables_are_consistent() {
    command().debug_assert();
    for spec in groups().into_iter().flat_map(|group| group.commands) {
        let mut names: Vec<_> = spec.options.iter().flat_map(Opt::names).collect();
        names.sort_unstable();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "{}: {names:?}", spec.name);
        for request in &spec.requests {
            let path = request.template.split('?').next().unwrap();
            for id in path.split(['{', '}']).skip(1).step_by(2) {
                let is_known = ["N", "T", "S", "topic", "namespace", "target"].contains(&id);
                assert!(
                    is_known || spec.options.iter().any(|option| option.id() == id),
                    "{}: {id}",
                    spec.name
                );
            }
        }
    }
}

#[test]
fn options_become_the_requests_of_pulsar_admin() {
    for (line, expected, body) in [
        ("namespaces set-message-ttl a/b -ttl 1H", "POST /admin/v2/namespaces/a/b/messageTTL", json!(3600)),
        (
            "topics set-message-ttl -t=2m t",
            "POST /admin/v2/persistent/public/default/t/messageTTL?messageTTL=120",
            json!(null),
        ),
        (
            "namespaces set-retention a/b -t 90 --size -1",
            "POST /admin/v2/namespaces/a/b/retention",
            json!({ "retentionTimeInMinutes": 2, "retentionSizeInMB": -1 }),
        ),
        (
            "namespaces set-retention a/b -t 30s -s 500K",
            "POST /admin/v2/namespaces/a/b/retention",
            json!({ "retentionTimeInMinutes": 1, "retentionSizeInMB": 1 }),
        ),
        ("namespaces set-deduplication a/b -d", "POST /admin/v2/namespaces/a/b/deduplication", json!(false)),
        (
            "topicPolicies set-schema-compatibility-strategy a/b/c -s full",
            "PUT /admin/v2/persistent/a/b/c/schemaCompatibilityStrategy",
            json!("FULL"),
        ),
        (
            "topics create non-persistent://a/b/c+d? -m a=b=c -m d=",
            "PUT /admin/v2/non-persistent/a/b/c%2Bd%3F",
            json!({ "a": "b=c", "d": "" }),
        ),
        (
            "topics unsubscribe a/b/c -s -x/y -f",
            "DELETE /admin/v2/persistent/a/b/c/subscription/-x%252Fy?force=true",
            json!(null),
        ),
    ] {
        assert_eq!(request(line), Ok((expected.to_owned(), body)), "{line}");
    }
}

#[test]
fn invalid_arguments_name_the_cause() {
    for (line, cause) in [
        ("namespaces set-retention a/b -t 1.5h -s 1G", "such as 90s"),
        ("namespaces set-retention a/b -t 1h -s 9999999999T", "below 2^63"),
        ("namespaces set-deduplication a/b", "--enable"),
        ("namespaces set-deduplication a/b -e -d", "cannot be used with"),
        ("namespaces policies a", "expected `tenant/namespace`"),
        ("topics unsubscribe t -s ..", "cannot be used as a name"),
        ("topics unsubscribe t -s --force", "a value is required"),
        ("topics offload t", "`topics offload` is not a command of folio admin"),
        ("functions list", "see `folio admin --help`"),
    ] {
        let error = request(line).unwrap_err();
        assert!(error.contains(cause), "{line}: {error}");
    }
}

#[test]
fn json_keeps_its_order_and_its_strings() {
    let json = r#"{"z":[{"a":1.0},{}],"a":"\"{,: ","e":[ ]}"#;
    let jackson = "{\n  \"z\" : [ {\n    \"a\" : 1.0\n  }, { } ],\n  \"a\" : \"\\\"{,: \",\n  \"e\" : [ ]\n}";
    assert_eq!(indent(json, Layout::Jackson), jackson);
    assert_eq!(indent(r#"{"z":[1,{}]}"#, Layout::Gson), "{\n  \"z\": [\n    1,\n    {}\n  ]\n}");
}

#[test]
fn times_can_have_an_offset() {
    for time in ["2000-12-31T22:00:00Z", "2001-01-01T00:00:00+02:00", "2000-12-31T20:30:00.000-01:30"] {
        assert_eq!(messages::unix_millis(time), Some(978_300_000_000), "{time}");
    }
    assert_eq!(messages::unix_millis("2001-01-01T00:00:00"), None);
}
