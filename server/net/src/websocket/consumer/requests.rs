//! Handles the JSON messages that the client of a consumer or reader sends.

use folio_service::refusal::Refusal;
use folio_service::util::lenient;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use serde_json::json;

use super::Consumer;
use super::sources::Source;
use crate::websocket::closure::Closure;
use crate::websocket::outbox::Outbox;

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Request {
    r#type: Option<String>,
    message_id: Option<String>,
    permit_messages: Option<u32>,
}

impl Consumer {
    pub(super) fn on_request(&mut self, text: &str, outbox: &mut Outbox) -> Result<(), Closure> {
        let request: Request = lenient::from_slice(text.as_bytes())
            .map_err(|cause| Closure::invalid(&format!("the message must be a JSON object: {cause}")))?;
        let message_id = request.message_id.as_deref();

        match request.r#type.as_deref() {
            Some("isEndOfTopic") => outbox.push(&json!({ "endOfTopic": self.is_at_end_of_topic() })),
            // The session acknowledges for a reader, so any other reply only lets the next message through.
            _ if self.options.is_reader() => {
                self.credit = (self.credit + 1).min(self.options.queue_size.into());
            }
            Some("permit") => {
                let Some(permits) = request.permit_messages else {
                    return Err(Closure::invalid("a permit needs `permitMessages`"));
                };
                self.credit = self.credit.saturating_add(permits.into());
            }
            Some("unsubscribe") => self.unsubscribe()?,
            Some("negativeAcknowledge") => {
                let receipt = self.take_receipt(message_id).map_err(Closure::invalid)?;
                self.schedule_redelivery(receipt);
            }
            None | Some("" | "ack" | "acknowledge") => {
                let receipt = self.take_receipt(message_id).map_err(Closure::invalid)?;
                self.acknowledge(&receipt);
            }
            // Acknowledging a misspelled negative acknowledgement would lose the message.
            Some(_) => {
                let reason =
                    "`type` must be absent, `negativeAcknowledge`, `permit`, `isEndOfTopic` or `unsubscribe`";
                return Err(Closure::invalid(reason));
            }
        }
        Ok(())
    }

    fn is_at_end_of_topic(&self) -> bool {
        // A pattern has no end, because a new topic may match it at any time.
        if self.options.pattern.is_some() {
            return false;
        }

        let is_drained = self.inbox.is_empty() && self.current.is_none();
        is_drained && self.sources.iter().all(|source| source.has_ended)
    }

    fn unsubscribe(&mut self) -> Result<(), Refusal> {
        if self.is_unsubscribing {
            return Ok(());
        }
        self.is_unsubscribing = true;

        // The request for a source without a broker would be dropped, leaving its subscription in place.
        if !self.sources.iter().all(Source::is_settled) {
            return Err(Refusal::temporary("cannot unsubscribe while the consumer is reconnecting"));
        }

        for index in 0..self.sources.len() {
            let id = index as u64;
            let request = message!(command::Unsubscribe { consumer_id: id, request_id: id });
            self.client.send(index, &Command::Unsubscribe(request), &[]);
        }
        Ok(())
    }
}
