//! Definitions that are built to exhaust the stack, memory or time. server/tests/serve/schemas has verdicts.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::Avro;
use crate::schema::Error;
use crate::schema::check::{Budget, Strictness};

fn record(name: &str, types: impl IntoIterator<Item = Value>) -> Value {
    let fields = types
        .into_iter()
        .enumerate()
        .map(|(index, kind)| json!({ "name": format!("f{index}"), "type": kind }));
    json!({ "type": "record", "name": name, "fields": fields.collect::<Vec<_>>() })
}

fn parse(definition: &Value) -> Result<Avro, Error> {
    Avro::parse(definition.to_string().as_bytes())
}

fn can_read(reader: &Value, writer: &Value) -> Result<(), String> {
    parse(reader).unwrap().can_read(&parse(writer).unwrap(), Strictness::New, &mut Budget::default())
}

/// Returns a record that defines `length` records, each of which refers to the one before it `width` times.
fn chain(length: usize, width: usize, innermost: &str) -> Value {
    let link = |index: usize| record(&format!("T{index}"), vec![json!(format!("T{}", index - 1)); width]);
    record("Root", [record("T0", [json!(innermost)])].into_iter().chain((1..length).map(link)))
}

#[test]
#[ignore = "slow"]
fn long_and_exponential_chains_of_references_are_checked_to_their_end() {
    for (length, width) in [(5_000, 1), (100, 8)] {
        let [narrow, wide] = ["int", "long"].map(|innermost| chain(length, width, innermost));
        assert_eq!(can_read(&wide, &narrow), Ok(()));
        assert_eq!(can_read(&narrow, &wide).unwrap_err(), "in field `f0`, long cannot be read as int");
    }
}

#[test]
#[ignore = "slow"]
fn a_check_that_takes_too_many_steps_is_refused() {
    // Each record of one union is tried against the records of the other, and only the last one fits.
    let union = |prefix: &str, kind: &str| {
        let branches = (0..1_000).map(|index| record(&format!("{prefix}{index}"), [json!(kind)]));
        record("Root", [branches.chain([record(prefix, [json!("int")])]).collect()])
    };
    assert_eq!(
        can_read(&union("A", "string"), &union("B", "int")).unwrap_err(),
        "the check takes more than 2000000 steps"
    );
}

#[test]
fn oversized_definitions_are_refused() {
    let nest =
        |depth: usize, inner| (0..depth).fold(inner, |inner, index| record(&format!("T{index}"), [inner]));
    let mut aliased = record(&"n".repeat(1_000), []);
    aliased["aliases"] = (0..20_000).map(|index| format!("a{index}")).collect();
    for (definition, cause) in [
        ("[".repeat(500_000), "recursion limit"),
        (nest(43, json!("int")).to_string(), "recursion limit"),
        (nest(30, record("Wide", vec![json!("int"); 4_000])).to_string(), "at most 200000 elements"),
        (aliased.to_string(), "at most 200000 elements"),
        (record(&"n".repeat(1_025), []).to_string(), "1 to 1024 bytes"),
    ] {
        let error = Avro::parse(definition.as_bytes()).err().unwrap().to_string();
        assert!(error.contains(cause) && error.len() < 600, "{error}");
    }
}

#[test]
fn types_that_are_used_before_their_definition_count_as_nested() {
    let reversed = |length| {
        let mut definition = chain(length, 1, "int");
        definition["fields"].as_array_mut().unwrap().reverse();
        definition
    };
    assert_eq!(can_read(&reversed(41), &chain(41, 1, "int")), Ok(()));
    assert!(parse(&reversed(5_000)).err().unwrap().to_string().contains("at most 127 levels"));
}

#[test]
fn a_default_that_expands_exponentially_exhausts_the_budget() {
    let mut definition = chain(40, 2, "null");
    for (index, field) in definition["fields"].as_array_mut().unwrap().iter_mut().enumerate() {
        field["default"] = json!({});
        for inner in field["type"]["fields"].as_array_mut().unwrap() {
            inner["default"] = if index == 0 { Value::Null } else { json!({}) };
        }
    }
    assert!(can_read(&definition, &record("Root", [])).unwrap_err().contains("more than 2000000 steps"));
}

#[test]
fn errors_have_names_as_they_were_written() {
    let with_fields = |names: &[&str]| {
        let fields: Vec<_> = names.iter().map(|name| json!({ "name": name, "type": "int" })).collect();
        json!({ "type": "record", "name": "R", "fields": fields })
    };
    let error = |definition| parse(&definition).err().unwrap().to_string();
    assert!(error(record("my-récord", [])).contains(r#"the name "my-récord" must"#));
    assert!(error(with_fields(&["é_u$", "é_u$"])).contains("é_u$"));
    assert!(can_read(&with_fields(&["$é"]), &with_fields(&[])).unwrap_err().contains("field `$é`"));
}

/// Generates definitions that are often valid, with few names so that references and clashes are common.
fn definitions() -> impl Strategy<Value = Value> {
    let name = || prop::sample::select(vec!["A", "B", "C", "x.A", "é", ""]);
    let leaf = prop_oneof![
        6 => prop::sample::select(vec!["null", "int", "long", "string", "bytes"]).prop_map(Value::from),
        1 => name().prop_map(Value::from),
        1 => name().prop_map(|name| json!({ "type": "enum", "name": name, "symbols": ["S"] })),
        1 => name().prop_map(|name| json!({ "type": "fixed", "name": name, "size": 1 })),
    ];
    leaf.prop_recursive(4, 16, 3, move |inner| {
        let several = || prop::collection::vec(inner.clone(), 0..3);
        prop_oneof![
            several().prop_map(Value::from),
            inner.clone().prop_map(|items| json!({ "type": "array", "items": items })),
            (name(), several()).prop_map(|(name, types)| record(name, types)),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn a_valid_schema_reads_itself_and_ignores_layout(definition in definitions()) {
        if let Ok(avro) = parse(&definition) {
            prop_assert_eq!(avro.can_read(&avro, Strictness::New, &mut Budget::default()), Ok(()));
            let [compact, pretty] = [format!("{definition}"), format!("{definition:#}")]
                .map(|text| super::fingerprint(text.as_bytes()).unwrap().digest);
            prop_assert_eq!(compact, pretty);
        }
    }
}
