//! The causes of errors, and their conversions.

use std::error::Error as _;

use folio_broker::client::{Full, ReceiveError, SendError};
use folio_broker::ledger::storage::{OpenError, StoreError};
use folio_broker::ledger::{
    AppendError, CursorError, LedgerError, LedgerOpenError, ReadError, ScanError, StartError,
};
use folio_broker::{
    AckError, BackupError, Broker, CloseReason, Error, ErrorKind, OptionsError, ProducerError, PublishError,
    RemoteError, ReplicationError, SubscribeError, TopicError,
};

use crate::{TOPIC, start_broker};

#[test]
fn converted_error_keeps_its_text_and_type_and_has_no_source() {
    fn check<E: std::error::Error + Clone + PartialEq + Into<Error> + 'static>(cause: &E) {
        let error: Error = cause.clone().into();
        assert_eq!((error.to_string(), error.downcast_ref()), (cause.to_string(), Some(cause)));
        assert!(cause.source().is_none() && error.source().is_none(), "{error}");
    }

    let append = AppendError::EarlierAppendFailed(Box::new(AppendError::Storage(StoreError::Full)));
    let read = ReadError::Storage(StoreError::Full);
    let cursor = CursorError::Ledger(LedgerError::Append(append.clone()));
    let open = LedgerOpenError::Storage(StoreError::Full);
    check(&append);
    check(&read);
    check(&cursor);
    check(&open);
    check(&LedgerError::Storage(StoreError::Full));
    check(&ScanError::new(None, Some(read.clone())));
    check(&AckError::Cursor(cursor.clone()));
    check(&SubscribeError::Cursor(cursor));
    check(&ProducerError::Busy);
    check(&PublishError::NotStored(append));
    check(&TopicError::Open(open.clone()));
    check(&SendError::Topic(TopicError::Open(open)));
    check(&ReceiveError::Read(read));
    check(&RemoteError::permanent("refused"));
    check(&ReplicationError::Remote(RemoteError::permanent("refused")));
    check(&OptionsError::Nothing);
    let _: fn(Full) -> Error = Error::from;
}

#[test]
fn io_error_is_named_once_and_keeps_its_type() {
    let error = Broker::open(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml/data")).unwrap_err();
    let Some(StartError::Store(OpenError::Io { error: cause, .. })) = error.downcast_ref() else {
        panic!("{error}");
    };
    assert!(error.to_string().contains(&cause.to_string()) && error.source().is_none(), "{error}");
}

#[test]
fn backup_error_converts() {
    let error = Error::from(start_broker().backup("unused").unwrap_err());
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(matches!(error.downcast_ref(), Some(BackupError::Unsupported)));
}

#[tokio::test]
async fn stopped_producer_shows_why_it_has_stopped() {
    let broker = start_broker();
    let producer = broker.producer(TOPIC).await.unwrap();
    producer.close().await.unwrap();

    let error = producer.message("one").send().await.unwrap_err();
    assert_eq!(error.downcast_ref(), Some(&SendError::Closed(CloseReason::ByOwner)));
    assert!(error.source().is_none() && !error.is_send_outcome_unknown());
}
