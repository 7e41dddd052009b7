//! Error messages, source chains and retry classification.

use std::error::Error;

use folio_broker::client::{ReceiveError, SendError};
use folio_broker::{
    AckError, CloseReason, OptionsError, ProducerError, ProducerOptions, PublishError, SubscribeError,
    TopicError, TopicOptions,
};
use folio_ledger::storage::StoreError;
use folio_ledger::{AppendError, CursorError, LedgerError, LedgerOpenError, ReadError, ScanError};

use crate::support::node::{TestNode, request_producer, retain_all, watch};

/// Wraps `cause` in every way that it can reach an application. Returns each error and its `is_retryable`.
fn wrapped(cause: &StoreError) -> Vec<(bool, Box<dyn Error>)> {
    macro_rules! classified {
        ($($error:expr),*) => { vec![$(($error.is_retryable(), Box::new($error))),*] };
    }
    let ledger = || LedgerError::Storage(cause.clone());
    let read = || ReadError::Storage(cause.clone());
    classified![
        SendError::Refused(PublishError::NotStored(AppendError::Storage(cause.clone()))),
        SendError::Topic(TopicError::Open(LedgerOpenError::Storage(cause.clone()))),
        ReceiveError::Topic(TopicError::Deduplication(ScanError::new(None, Some(read())))),
        ReceiveError::Subscribe(SubscribeError::Cursor(CursorError::Read(read()))),
        TopicError::Cursor(CursorError::Ledger(ledger())),
        TopicError::Ledger(ledger()),
        AckError::Cursor(CursorError::Ledger(ledger()))
    ]
}

#[test]
fn storage_errors_keep_their_cause_and_classification_when_wrapped() {
    for (cause, expected) in [(StoreError::Full, true), (StoreError::ReadOnly, false)] {
        for (is_retryable, error) in wrapped(&cause) {
            assert!(error.source().is_none(), "{error}");
            assert!(error.to_string().ends_with(&cause.to_string()), "{error}");
            assert_eq!(is_retryable, expected, "{error}");
        }
    }
}

#[test]
fn producer_errors_are_retryable_if_a_retry_succeeds() {
    let node = TestNode::new(retain_all());
    let connect = |topic| request_producer(&topic, ProducerOptions::named("one")).1.result();
    let topic = node.topic();
    let first = connect(topic.clone()).unwrap();
    assert!(connect(topic.clone()).unwrap_err().is_retryable(), "the name is in use");
    drop(first);
    node.unload();
    assert!(connect(topic).unwrap_err().is_retryable(), "the topic is unloaded");
    connect(node.topic()).unwrap();

    watch(node.topic().terminate());
    let error = connect(node.topic()).unwrap_err();
    assert_eq!((&error, error.is_retryable()), (&ProducerError::Closed(CloseReason::Terminated), false));
    assert_eq!(error.to_string(), "the topic is terminated and accepts no more messages");
}

#[test]
fn invalid_options_name_the_requirement() {
    let error = TopicOptions { max_producers: 0, ..retain_all() }.validate().unwrap_err();
    assert_eq!(error, OptionsError::Nothing);
    assert!(error.to_string().ends_with("`max_producers` must be greater than 0"), "{error}");

    let mut options = retain_all();
    options.ledger.max_queued = 0;
    assert_eq!(
        options.validate().unwrap_err().to_string(),
        "invalid ledger options: `max_queued` must be between 1 and 268435455, got 0"
    );
}
