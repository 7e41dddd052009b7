//! Decides which entries of the local topic a part of an update covers.

use folio_broker::Position;
use folio_wire::Metadata;

use super::Part;
use crate::refusal::Refusal;
use crate::replication::markers::{
    Claim, Coverage, Origin, Place, Span, may_go_to, pulsar_position, remote_cursors, stamp,
};
use crate::service::replicated::controller::Context;
use crate::service::replicated::place;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The sender has acknowledged the message.
    Consumed,
    /// The sender's subscription has started after the message, or has discarded it.
    BeforeStart,
    /// The message is of another origin, or the sender may never have had it.
    Unrelated,
    /// The update covers neither this entry nor any later one.
    Beyond,
}

/// The entries that a rule is about.
enum Subject<'a> {
    /// Those that were published here.
    Originals {
        span: Span,
        to_sender: Coverage,
    },
    /// Copies from Folio. `to_sender` is `None` if they are the sender's own.
    FolioCopies {
        span: Span,
        to_here: Coverage,
        to_sender: Option<&'a Coverage>,
    },
    PulsarCopies {
        span: Span,
        stream: u64,
    },
    /// Those of any cluster that has taken part in a snapshot.
    Snapshot {
        places: &'a [Place],
        to_sender: Coverage,
    },
}

pub(super) struct Rule<'a> {
    sender: &'a str,
    subject: Subject<'a>,
    /// The rule applies only to the local entries before this position.
    pub(super) end: Position,
    /// Whether the part can cover no entries other than those that the rule finds now.
    pub(super) is_final: bool,
}

impl<'a> Rule<'a> {
    /// Returns the rule for `part`, or `None` if its positions cannot be related to the local entries at present.
    pub(super) async fn new(
        context: &Context,
        sender: &'a str,
        part: &'a Part,
    ) -> Result<Option<Self>, Refusal> {
        Ok(match part {
            Part::Claim(claim) if claim.origin == context.cluster() => {
                Self::for_originals(context, sender, claim)
            }
            Part::Claim(claim) => Self::for_copies(context, sender, claim),
            Part::Snapshot { own, places } => {
                let end = place::end(context.topic(), *own).await?.unwrap_or(Position::EARLIEST);
                let coverage = Coverage::stored(context.topic(), sender);
                let subject = coverage.map(|to_sender| Subject::Snapshot { places, to_sender });
                subject.map(|subject| Self { sender, subject, end, is_final: true })
            }
        })
    }

    fn for_originals(context: &Context, sender: &'a str, claim: &Claim) -> Option<Self> {
        // A restored topic may have reused positions that it has not sent yet. It records a new stream before it
        // sends them, so the cursor must be read first.
        let first_unsent = *remote_cursors(context.topic()).get(sender)?;
        let to_sender = Coverage::stored(context.topic(), sender)?;
        if claim.via.as_ref()?.coverage.stream != to_sender.stream {
            return None;
        }

        let span = claim.span;
        let subject = Subject::Originals { span, to_sender };
        Some(Self { sender, subject, end: span.end.min(first_unsent), is_final: first_unsent >= span.end })
    }

    fn for_copies(context: &Context, sender: &'a str, claim: &'a Claim) -> Option<Self> {
        let source = context.exchange.sources().remove(&claim.origin)?;
        let span = claim.span;

        let (subject, is_final) = match (source.origin, &claim.via) {
            (_, Some(via)) if claim.origin == sender => {
                (Subject::FolioCopies { span, to_here: via.coverage.clone(), to_sender: None }, true)
            }
            (Origin::Folio(here), Some(via)) if here.session == via.session => {
                let stored = context.topic().source_positions()?;
                let has_all =
                    stored.iter().any(|(stream, last)| *stream == source.stream && last.next() >= span.end);
                (
                    Subject::FolioCopies { span, to_here: here.coverage, to_sender: Some(&via.coverage) },
                    has_all,
                )
            }
            (Origin::Pulsar, None) => (Subject::PulsarCopies { span, stream: source.stream }, false),
            _ => return None,
        };
        Some(Self { sender, subject, end: Position::LATEST, is_final })
    }

    pub(super) fn judge(&self, position: Position, metadata: &Metadata<'_>) -> Verdict {
        let in_stream =
            |id| stamp(metadata).filter(|(stream, _)| *stream == id).map(|(_, position)| position);

        let (span, at_origin, is_shared) = match &self.subject {
            Subject::Originals { span, to_sender } => {
                (*span, position, metadata.replicated_from.is_none() && to_sender.contains(position))
            }
            Subject::FolioCopies { span, to_here, to_sender } => {
                let Some(at_origin) = in_stream(to_here.stream) else { return Verdict::Unrelated };
                let has_reached_sender = to_sender.is_none_or(|coverage| coverage.contains(at_origin));
                (*span, at_origin, has_reached_sender && !to_here.has_gap_at(at_origin))
            }
            Subject::PulsarCopies { span, stream } => {
                let Some(at_origin) = in_stream(*stream).and(pulsar_position(metadata)) else {
                    return Verdict::Unrelated;
                };
                (*span, at_origin, at_origin >= span.start)
            }
            Subject::Snapshot { places, to_sender } => {
                let is_shared = match metadata.replicated_from {
                    None => to_sender.contains(position),
                    Some(_) if stamp(metadata).is_none() => false,
                    Some(origin) if origin == self.sender => true,
                    Some(origin) => {
                        position >= to_sender.start && places.iter().any(|place| place.cluster == origin)
                    }
                };
                (Span { start: Position::EARLIEST, end: self.end }, position, is_shared)
            }
        };

        if at_origin >= span.end {
            Verdict::Beyond
        } else if !is_shared || !self.is_addressed_to_sender(metadata) {
            Verdict::Unrelated
        } else if at_origin < span.start {
            Verdict::BeforeStart
        } else {
            Verdict::Consumed
        }
    }

    /// Returns `false` if the message's producer has kept it from the sender's cluster.
    fn is_addressed_to_sender(&self, metadata: &Metadata<'_>) -> bool {
        metadata.replicated_from == Some(self.sender) || may_go_to(metadata, self.sender)
    }
}
