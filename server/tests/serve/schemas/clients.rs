//! What producers and consumers see.

use folio_wire::protocol::command::ErrorCode::{IncompatibleSchema, TopicNotFound};
use folio_wire::{Entry, Metadata};

use super::*;
use crate::client::{send_entry, server};

#[test]
fn producers_register_compatible_schemas_that_all_partitions_share() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/t/partitions", "2");
    assert_eq!(produce(&server, "t-partition-0", Some(avro("a"))), Ok(Some(0)));
    assert_eq!(produce(&server, "t-partition-1", Some(avro("a b"))), Err(IncompatibleSchema));
    assert_eq!(get_or_create(&server, "t-partition-1", avro("a b")), Err(IncompatibleSchema));
    assert_eq!(get_or_create(&server, "t-partition-1", avro("a b?")), Ok(Some(1)));
    assert_eq!(produce(&server, "t-partition-1", Some(avro("a"))), Ok(Some(0)));
    assert_eq!(produce(&server, "non-persistent://public/default/t", Some(avro("a b?"))), Ok(Some(1)));
    assert_eq!(produce(&server, "t-partition-1", None), Ok(None));
    assert_eq!(get_or_create(&server, "missing", avro("a")), Err(TopicNotFound));

    for (topic, version, expected, fields) in
        [("t", None, 1, "a b?"), ("t-partition-1", Some(&[0; 8][..]), 0, "a")]
    {
        let response = get_schema(&server, topic, version);
        assert_eq!(number(response.schema_version), Some(expected));
        assert_eq!(
            response.schema.map(|schema| (schema.schema_type, schema.data)),
            Some((AVRO, avro(fields).data))
        );
    }
    for version in [&[][..], &[0], &[255; 8]] {
        assert_eq!(get_schema(&server, "t", Some(version)).error(), TopicNotFound);
    }
    // With `TopicNotFound`, clients would decode the message with their own schema.
    assert_eq!(get_schema(&server, "t", Some(&2_u64.to_be_bytes())).error(), IncompatibleSchema);
}

#[test]
fn concurrent_producers_get_consistent_versions() {
    let server = server();
    let register_all = |offset: usize| {
        let mut numbers = [0; 8];
        for index in (0..8).map(|step| (step + offset) % 8) {
            numbers[index] = produce(&server, "t", Some(avro(&format!("f{index}?")))).unwrap().unwrap();
        }
        numbers
    };
    let results = std::thread::scope(|scope| {
        [0, 2, 4, 6]
            .map(|offset| scope.spawn(move || register_all(offset)))
            .map(|thread| thread.join().unwrap())
    });
    assert_eq!(results, [results[0]; 4]);
    assert_eq!(versions(&server, "t"), [0, 1, 2, 3, 4, 5, 6, 7]);
    for (index, number) in results[0].into_iter().enumerate() {
        let stored = get_schema(&server, "t", Some(&number.to_be_bytes())).schema.unwrap();
        assert_eq!(stored.data, avro(&format!("f{index}?")).data);
    }
}

#[test]
fn a_consumer_registers_its_schema_only_on_an_unused_topic() {
    let server = server();
    assert_eq!(consume(&server, "t", avro("a b")), Ok(()));
    // It only has to read the latest version, so it may leave out a field, but not add one.
    assert_eq!(consume(&server, "t", avro("a")), Ok(()));
    assert_eq!(consume(&server, "t", avro("a b c")), Err(IncompatibleSchema));
    assert_eq!(versions(&server, "t"), [0]);
    let automatic = || message!(command::Schema { schema_type: 21 });
    assert_eq!(["t", "new"].map(|topic| consume(&server, topic, automatic())), [Ok(()); 2]);

    let mut producer = Client::producer(&server, "bytes");
    assert_eq!(consume(&server, "bytes", avro("a")), Err(IncompatibleSchema));
    let entry = Entry::new(Metadata::new("producer", 0, u64::MAX >> 2), b"raw").encode().unwrap();
    producer.write(&send_entry(0, &entry));
    producer.receipt(0);
    producer.succeed(&Command::CloseProducer(message!(command::CloseProducer { producer_id: ID })));
    assert_eq!(consume(&server, "bytes", avro("a")), Err(IncompatibleSchema));
    set_strategy(&server, "ALWAYS_COMPATIBLE");
    assert_eq!(consume(&server, "bytes", avro("a")), Ok(()));
    assert_eq!([versions(&server, "new"), versions(&server, "bytes")], [[0; 0]; 2]);
}

#[test]
fn none_is_a_type_except_in_a_request_for_a_further_schema() {
    let (server, none) = (server(), command::Schema::default);
    assert_eq!(produce(&server, "raw", Some(none())), Ok(Some(0)));
    assert_eq!(get_schema(&server, "raw", Some(&[0; 8])).schema.unwrap().schema_type, 0);
    assert_eq!(
        [none(), avro("a")].map(|schema| consume(&server, "raw", schema)),
        [Ok(()), Err(IncompatibleSchema)]
    );
    assert_eq!(
        [None, Some(avro("a"))].map(|schema| produce(&server, "raw", schema)),
        [Ok(None), Err(IncompatibleSchema)]
    );

    assert_eq!(produce(&server, "typed", Some(avro("a"))), Ok(Some(0)));
    assert_eq!(produce(&server, "typed", Some(none())), Err(IncompatibleSchema));
    assert_eq!(consume(&server, "typed", none()), Err(IncompatibleSchema));
    assert_eq!(get_or_create(&server, "typed", none()), Ok(None));

    let _producer = Client::producer(&server, "used");
    assert_eq!(["unused", "used"].map(|topic| consume(&server, topic, none())), [Ok(()); 2]);
    assert_eq!([versions(&server, "unused"), versions(&server, "used")], [vec![0], vec![]]);
}

#[test]
fn an_external_schema_cannot_follow_another_type() {
    let (server, external) = (server(), || message!(command::Schema { schema_type: 22 }));
    assert_eq!(produce(&server, "t", Some(external())), Ok(Some(0)));
    assert_eq!(request(&server, "GET", "t/schema", "").1["type"], "EXTERNAL");
    assert_eq!(
        [external(), avro("a")].map(|schema| consume(&server, "t", schema)),
        [Ok(()), Err(IncompatibleSchema)]
    );
    set_strategy(&server, "ALWAYS_COMPATIBLE");
    assert_eq!(["t", "u"].map(|topic| register(&server, topic, "a")), [Ok(1), Ok(0)]);
    assert_eq!(produce(&server, "u", Some(external())), Err(IncompatibleSchema));
    assert_eq!(request(&server, "POST", "u/compatibility", &payload("EXTERNAL", "")).0, 409);
}

#[test]
fn without_auto_update_only_administrators_register_schemas() {
    let server = server();
    change(&server, "POST", &format!("{NAMESPACE}/isAllowAutoUpdateSchema"), "false");
    assert_eq!(consume(&server, "t", avro("a")), Err(IncompatibleSchema));
    assert_eq!(produce(&server, "t", Some(avro("a"))), Err(IncompatibleSchema));
    assert_eq!(register(&server, "t", "a"), Ok(0));
    assert_eq!(produce(&server, "t", Some(avro("a"))), Ok(Some(0)));
    assert_eq!(get_or_create(&server, "t", avro("a b?")), Err(IncompatibleSchema));
}

#[test]
fn enforced_validation_refuses_producers_without_a_schema() {
    let server = server();
    change(&server, "POST", &format!("{NAMESPACE}/schemaValidationEnforced"), "true");
    assert_eq!(produce(&server, "t", None), Ok(None));
    assert_eq!(register(&server, "t", "a"), Ok(0));
    assert_eq!(produce(&server, "t", None), Err(IncompatibleSchema));
    assert_eq!(get_or_create(&server, "t", command::Schema::default()), Err(IncompatibleSchema));
    change(&server, "POST", "persistent/public/default/t/schemaValidationEnforced", "false");
    assert_eq!(produce(&server, "t", None), Ok(None));
}

#[test]
fn server_settings_are_the_default_policies() {
    let settings = [
        ("schemaCompatibilityStrategy", "ALWAYS_COMPATIBLE"),
        ("isAllowAutoUpdateSchemaEnabled", "false"),
        ("isSchemaValidationEnforced", "true"),
    ];
    let builder =
        settings.iter().try_fold(Server::builder(), |builder, (key, value)| builder.set(key, value));
    let server = builder.unwrap().in_memory().unwrap();
    assert_eq!(["a", "b"].map(|fields| register(&server, "t", fields)), [Ok(0), Ok(1)]);
    assert_eq!(
        [None, Some(avro("c"))].map(|schema| produce(&server, "t", schema)),
        [Err(IncompatibleSchema); 2]
    );
}
