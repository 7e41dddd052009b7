//! Applies the updates of one cluster to one subscription.

mod rule;

use folio_broker::ledger::Properties;
use folio_broker::{Position, Subscription};
use folio_wire::Entry;
use folio_wire::protocol::command::ErrorCode;
use tokio::time::Instant;

use self::rule::{Rule, Verdict};
use super::controller::Context;
use super::notes::Notes;
use super::{hold, place, refusal};
use crate::names::{COMPACTION_SUBSCRIPTION, TopicName};
use crate::refusal::Refusal;
use crate::replication::markers::{Claim, Place, Scan, Span, Update, has_advanced};

/// The snapshot intervals without consumers after which updates may end a replay. A seek itself disconnects them.
const REPLAY_GRACE_INTERVALS: u32 = 60;
/// The number of subscriptions at which a place that the topic does not recognize creates no further one.
///
/// Pulsar forwards updates that its producers have forged. A genuine one looks the same once its entry is trimmed.
const MAX_UNVERIFIED_SUBSCRIPTIONS: usize = 100;

/// A part of an update that one pass over the backlog applies.
#[derive(PartialEq)]
enum Part {
    Claim(Claim),
    /// `own` is the place of this cluster among `places`.
    Snapshot {
        own: Position,
        places: Vec<Place>,
    },
}

impl Part {
    /// Returns `true` if the parts differ only in where they end, and so agree about the entries before that.
    fn continues(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Claim(new), Self::Claim(old)) => {
                new.origin == old.origin && new.via == old.via && new.span.start >= old.span.start
            }
            (Self::Snapshot { places: new, .. }, Self::Snapshot { places: old, .. }) => {
                new.iter().map(|place| &place.cluster).eq(old.iter().map(|place| &place.cluster))
            }
            _ => false,
        }
    }
}

struct Pass {
    part: Part,
    /// The first entry that has not been judged. Entries that must stay unacknowledged are thus read only once.
    next: Position,
    is_finished: bool,
}

#[derive(Default)]
pub(super) struct Follower {
    passes: Vec<Pass>,
    /// The `start` of the latest update, if that is from Folio.
    start: Option<Position>,
    /// Whether the latest update has yet to find or create its subscription.
    is_new: bool,
    /// The entries that updates must leave alone because of a seek. Empty once the sender has overtaken it.
    replay: Option<Span>,
    /// Since when updates have found the replay without consumers, and its position in that time.
    idle_since: Option<(Instant, Position)>,
}

impl Follower {
    /// Replaces the update to apply. `cluster` is the local one.
    pub(super) fn receive(&mut self, update: Update, cluster: &str) {
        let parts = match update {
            Update::Claims { start, claims } => {
                self.start = (start != Position::EARLIEST).then_some(start);
                claims.into_iter().map(Part::Claim).collect()
            }
            Update::Places(places) => {
                let Some(own) = places.iter().find(|place| place.cluster == cluster) else { return };
                vec![Part::Snapshot { own: own.position, places }]
            }
        };

        let pass = |part: Part| {
            let earlier = self.passes.iter().rfind(|pass| part.continues(&pass.part));
            Pass {
                next: earlier.map_or(Position::EARLIEST, |pass| pass.next),
                is_finished: earlier.is_some_and(|pass| pass.is_finished && pass.part == part),
                part,
            }
        };
        self.passes = parts.into_iter().map(pass).collect();
        self.is_new = true;
    }

    pub(super) fn has_work(&self) -> bool {
        self.is_new || self.passes.iter().any(|pass| !pass.is_finished)
    }

    fn restart(&mut self) {
        for pass in &mut self.passes {
            pass.next = Position::EARLIEST;
            pass.is_finished = false;
        }
    }

    /// Acknowledges what the update covers. `reported` is the position that all other clusters know of.
    pub(super) async fn apply(
        &mut self,
        context: &Context,
        name: &str,
        sender: &str,
        reported: Option<Position>,
    ) -> Result<(), Refusal> {
        let subscription = match self.open(context, name, sender).await {
            Ok(Some(subscription)) => subscription,
            Err(failure) if failure.code != ErrorCode::NotAllowed => return Err(failure),
            // Only the next update tries again.
            missing => {
                *self = Self::default();
                return missing.map(drop);
            }
        };
        let Some(state) = subscription.replication() else { return Ok(()) };
        let topic = context.topic();
        let mut notes = Notes::load(context, &state);
        let before = subscription.first_unconsumed();

        if self.replay.is_none_or(|replay| replay.end != state.replay_end) {
            self.replay = Some(Span { start: Position::EARLIEST, end: state.replay_end });
            self.idle_since = None;
            self.restart();
        }
        let is_replaying = self.replay.is_some_and(|replay| replay.contains(before));
        let is_creator = |creator: &Place| creator.cluster == sender && Some(creator.position) == self.start;
        let mut target = Target {
            subscription: &subscription,
            first: if is_replaying { state.replay_end } else { Position::EARLIEST },
            replay_end: state.replay_end,
            inherits_start: notes.creator.as_ref().is_some_and(is_creator),
        };

        let acked = self.run_passes(context, sender, &target).await?;
        if is_replaying && self.track_idleness(context, &subscription) && acked > 0 {
            self.replay = Some(Span::empty_at(state.replay_end));
            self.restart();
            target.first = Position::EARLIEST;
            self.run_passes(context, sender, &target).await?;
        }

        // A subscription goes on reporting while it has acknowledgements that another cluster has not been sent.
        let known = reported.unwrap_or(state.start).max(notes.followed_to);
        let has_news = has_advanced(topic, known, before);
        let after = subscription.first_unconsumed();
        if acked > 0 && after > before && !has_news {
            notes.followed_to = after;
            notes.store(&subscription)?;
        }
        Ok(())
    }

    /// Records whether the replay is idle. Returns `true` once it has been for [`REPLAY_GRACE_INTERVALS`].
    fn track_idleness(&mut self, context: &Context, subscription: &Subscription) -> bool {
        if !subscription.statistics().consumers.is_empty() {
            self.idle_since = None;
            return false;
        }

        let position = subscription.first_unconsumed();
        let unmoved = self.idle_since.filter(|(_, earlier)| *earlier == position);
        let since = unmoved.map_or_else(Instant::now, |(since, _)| since);
        self.idle_since = Some((since, position));
        since.elapsed() >= context.service.settings.snapshot_interval.saturating_mul(REPLAY_GRACE_INTERVALS)
    }

    /// Returns the place of this cluster in the update, if that is from Pulsar.
    fn own_place(&self) -> Option<Position> {
        match &self.passes.first()?.part {
            Part::Snapshot { own, .. } => Some(*own),
            Part::Claim(_) => None,
        }
    }

    /// Returns the subscription. Only a new update creates a missing one.
    async fn open(
        &mut self,
        context: &Context,
        name: &str,
        sender: &str,
    ) -> Result<Option<Subscription>, Refusal> {
        let service = &context.service;
        let topic = context.topic();
        if name == COMPACTION_SUBSCRIPTION || service.transient.contains(topic, name) {
            return Err(Refusal::permanent("compaction or a non-durable subscription has this name"));
        }

        let own_place = self.own_place();
        let passed_by_pulsar = match own_place {
            Some(own) => place::end(topic, own).await?,
            None => None,
        };

        let mut is_created = false;
        if self.is_new && service.subscription(topic, name).await?.is_none() {
            let is_unverified = own_place.is_some() && passed_by_pulsar.is_none();
            if is_unverified && topic.subscriptions().len() >= MAX_UNVERIFIED_SUBSCRIPTIONS {
                return Err(Refusal::permanent(
                    "Pulsar's update names no retained entry, and the topic has many subscriptions; create it here",
                ));
            }

            let topic_name = TopicName::parse(topic.name())?;
            let _reserved = service.reserve_subscription((&topic_name, topic), name).await?;
            is_created =
                service.create_subscription(topic, name, Position::EARLIEST, &Properties::new()).await?;
        }
        let Some(subscription) = service.subscription(topic, name).await? else { return Ok(None) };

        if subscription.replication().is_none() {
            hold::join(service, topic, &subscription, passed_by_pulsar)?;
            self.restart();
        }
        if is_created && let Some(state) = subscription.replication() {
            let mut notes = Notes::load(context, &state);
            notes.followed_to = state.start;
            notes.creator = self.start.map(|position| Place { cluster: sender.to_owned(), position });
            notes.store(&subscription)?;
            service.set_replicated(topic, &subscription, true).await?;
        }

        self.is_new = false;
        service.stats.activity.record(topic.name(), Some(name));
        Ok(Some(subscription))
    }

    /// Continues the unfinished passes, and returns the number of entries that they have acknowledged.
    async fn run_passes(
        &mut self,
        context: &Context,
        sender: &str,
        target: &Target<'_>,
    ) -> Result<u64, Refusal> {
        let mut acked = 0;
        for pass in self.passes.iter_mut().filter(|pass| !pass.is_finished) {
            acked += pass.run(context, sender, target).await?;
        }
        Ok(acked)
    }
}

/// The subscription that passes acknowledge entries of.
struct Target<'a> {
    subscription: &'a Subscription,
    /// The first entry that may be acknowledged.
    first: Position,
    replay_end: Position,
    /// Whether the subscription was created to start where the sender's does.
    inherits_start: bool,
}

impl Pass {
    async fn run(&mut self, context: &Context, sender: &str, target: &Target<'_>) -> Result<u64, Refusal> {
        let Some(rule) = Rule::new(context, sender, &self.part).await? else { return Ok(0) };
        let subscription = target.subscription;
        let mut next = self.next.max(target.first).max(subscription.first_unacked());
        let scan = Scan::new(context.topic(), next, rule.end);

        let mut acked = 0;
        let mut is_beyond = false;
        while !is_beyond && let Some(entries) = scan.next().await? {
            let mut covered = Vec::new();
            let mut unconsumed_end = None;
            for entry in entries {
                let parsed = Entry::parse_trusted(&entry.payload);
                match parsed.map_or(Verdict::Unrelated, |parsed| rule.judge(entry.position, &parsed.metadata))
                {
                    Verdict::Consumed => covered.push(entry.position),
                    Verdict::BeforeStart if target.inherits_start => {
                        covered.push(entry.position);
                        unconsumed_end = Some(entry.position.next());
                    }
                    Verdict::BeforeStart | Verdict::Unrelated => {}
                    Verdict::Beyond => {
                        is_beyond = true;
                        break;
                    }
                }
                next = entry.position.next();
            }

            // A third cluster may have an older subscription of this name, which still needs these messages.
            if let Some(end) = unconsumed_end {
                subscription.exclude_from_replication(end).map_err(refusal)?;
            }
            if !covered.is_empty() {
                acked += subscription.acknowledge_replicated(covered, target.replay_end).map_err(refusal)?;
            }
            self.next = next;
        }

        self.is_finished = is_beyond || rule.is_final;
        Ok(acked)
    }
}
