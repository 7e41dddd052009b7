//! Refuses requests with values that the server would otherwise have to ignore or to replace by a default.

use folio_service::refusal::Refusal;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, AccessMode, InitialPosition, SubscriptionType, TopicFilter};

/// Returns the request ID of `command` and the reason to refuse it, if there is one.
#[inline]
pub(super) fn refusal(command: &Command) -> Option<(u64, Refusal)> {
    let (request_id, checked) = match command {
        Command::Subscribe(request) => (request.request_id, check_subscribe(request)),
        Command::Producer(request) => {
            (request.request_id, check_known::<AccessMode>("access mode", request.access_mode))
        }
        Command::GetTopics(request) => {
            (request.request_id, check_known::<TopicFilter>("listing mode", request.filter))
        }
        _ => return None,
    };
    checked.err().map(|refusal| (request_id, refusal))
}

fn check_subscribe(request: &command::Subscribe) -> Result<(), Refusal> {
    check_known::<SubscriptionType>("subscription type", Some(request.subscription_type))?;
    check_known::<InitialPosition>("initial position", request.initial_position)?;

    if request.key_shared.as_ref().is_some_and(command::KeySharedPolicy::entry_bucket_dispatch) {
        return Err(Refusal::permanent("entry buckets need scalable topics, which Folio does not support"));
    }
    Ok(())
}

/// Fails if `value` is not a variant of `E`. The field's accessor would return the default variant for it.
fn check_known<E: TryFrom<i32>>(name: &str, value: Option<i32>) -> Result<(), Refusal> {
    match value {
        Some(value) if E::try_from(value).is_err() => {
            Err(Refusal::permanent(format!("unknown {name} {value}")))
        }
        _ => Ok(()),
    }
}
