//! Follows the copies of one topic or partition, carries over the acknowledgements, and compares the backlogs.
//!
//! Entries are acknowledged one by one and never cumulatively, because Folio's own messages lie between the copies.

use std::collections::BTreeMap;

use folio_broker::Position;
use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};
use folio_service::service::browse::{Copies, Run, Span};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::api::{Error, Result, encode, subscription_path, topic_path};
use super::catalog::strings;
use super::change::Change;
use super::cutover::Compared;
use super::options::Loss;
use super::source::{Ledger, Observed, Positions, Stats, count, without};
use super::subscriptions::subject;
use super::{Migration, POLL_INTERVAL};

/// The number of spans that fit in the body of a request.
const MAX_SPANS: usize = 500;
/// How often a topic is compared, if it gains subscriptions meanwhile.
const MAX_PASSES: usize = 3;

/// The copies that stay in a subscription's backlog on Folio.
#[derive(Default)]
struct Backlog {
    /// Their positions in Pulsar.
    sources: Positions,
    is_reordered: bool,
    /// The number of unacknowledged entries that are not copies from Pulsar.
    others: u64,
    /// The number of acknowledgements that did not fit in the stored cursor.
    unpersisted: u64,
}

impl Backlog {
    /// Adds the copies in `runs` that are `unacked` on Folio, and not `acked` on Pulsar.
    ///
    /// Returns the other `unacked` copies, which are to be acknowledged. They include a second copy of an entry whose
    /// first copy stays, which Pulsar sends after a lost connection.
    fn add(&mut self, runs: &[Run], unacked: &Positions, acked: &Positions) -> Vec<Span> {
        let copies = runs.iter().flat_map(|run| run.local.positions().zip(run.source.positions()));
        let mut surplus = Vec::new();

        for (local, source) in copies.filter(|(local, _)| unacked.contains(local)) {
            if acked.contains(&source) || self.sources.contains(&source) {
                surplus.push(local);
            } else {
                self.is_reordered |= self.sources.last().is_some_and(|last| source < last.end);
                self.sources.insert(source..source.next());
            }
        }
        Span::join(surplus)
    }

    /// Returns the sources of the copies whose entries `ledger` does not have.
    fn unknown_to(&self, ledger: &Ledger) -> Positions {
        without(&self.sources, &ledger.entries())
    }
}

/// What one read of a topic on Folio has found.
#[derive(Default)]
struct Pass {
    backlogs: BTreeMap<String, Backlog>,
    /// The positions in Pulsar of all copies. It is filled only for a topic without subscriptions.
    retained: Positions,
    /// The number of entries that are not copies from Pulsar.
    others: u64,
}

fn total(spans: &[Span]) -> u64 {
    spans.iter().map(|span| u64::from(span.count)).sum()
}

/// Describes the entries that cannot be paired. Folio's copies on Pulsar do not state the positions of their originals.
fn describe_unmatched(on_folio: u64, on_pulsar: u64) -> Option<String> {
    (on_folio + on_pulsar > 0).then(|| {
        format!(
            "{on_folio} entries on Folio that have no original on Pulsar, and {on_pulsar} on Pulsar that came \
             from Folio"
        )
    })
}

impl Migration<'_> {
    /// Brings the subscriptions of a part to their positions on Pulsar. `prepared` is its state during the preparation.
    pub(super) async fn copy_backlogs(&self, prepared: &Observed) -> Result<Compared> {
        if !self.options.apply {
            if let Some(ledger) = &prepared.ledger {
                self.plan_backlogs(&prepared.name, &prepared.stats, ledger);
            }
            self.copy_compaction(prepared).await?;
            return Ok(Compared::new(prepared));
        }

        // The clients have stopped, and the last check of a final run notices any change since the preparation.
        if self.options.is_final && !self.lacks_replicator(prepared) {
            return self.copy_observed(prepared).await;
        }

        let mut part = self.observe(prepared.name.clone()).await?;
        for _ in 0..MAX_PASSES {
            self.create_subscriptions(&part.name, &part.stats).await?;
            let compared = self.copy_observed(&part).await?;

            part = self.observe(part.name).await?;
            if part.stats.durable().all(|(name, _)| compared.has_subscription(name)) {
                return Ok(compared);
            }
        }
        Err(Error::new("it keeps gaining subscriptions on Pulsar, so repeat the command"))
    }

    async fn copy_observed(&self, part: &Observed) -> Result<Compared> {
        let mut compared = Compared::new(part);
        let Some(mut ledger) = part.ledger.clone() else { return Ok(compared) };
        if !self.lacks_replicator(part) {
            self.remove_guard(&part.name, &ledger).await?;
        }
        self.check_termination(&part.name, &ledger).await?;

        let last = ledger.last;
        let pass = self.follow(&part.name, &part.stats, &mut ledger).await?;
        let has_newer_copies = pass.backlogs.values().any(|backlog| !backlog.unknown_to(&ledger).is_empty());
        if has_newer_copies || !self.options.is_final {
            ledger = self.existing_ledger(&part.name).await?;
        }

        if pass.backlogs.is_empty() {
            self.compare_retained(part, &pass, &ledger.entries_through(last)).await?;
        } else {
            compared.is_in_use |= self.compare(&part.name, &pass, ledger, last).await?;
        }
        self.copy_compaction(part).await?;
        Ok(compared)
    }

    async fn check_termination(&self, part: &TopicName, ledger: &Ledger) -> Result<()> {
        let found: Value = self.folio.find(&format!("{}/internalStats", topic_path(part))).await?;
        if found["state"] == "Terminated" && ledger.state != "Terminated" {
            self.report.differ(part, "it is terminated only on Folio");
        }
        Ok(())
    }

    fn plan_backlogs(&self, part: &TopicName, stats: &Stats, ledger: &Ledger) {
        let uncopied =
            ledger.backlog(&self.replicator_cursor(), ledger.last).unwrap_or_else(|| ledger.entries());
        self.report.line(
            "copy",
            part,
            format!("{} of {} entries", count(&uncopied), count(&ledger.entries())),
        );

        for (name, _) in stats.durable() {
            let backlog = count(&ledger.backlog(name, ledger.last).unwrap_or_default());
            self.report.line(
                "copy",
                subject(part, name),
                format!("its position, with a backlog of {backlog}"),
            );
        }
    }

    /// Reads and acknowledges copies as they arrive, until Pulsar has replicated the entries of `ledger`.
    ///
    /// Updates `ledger` whenever it asks Pulsar again.
    async fn follow(&self, part: &TopicName, stats: &Stats, ledger: &mut Ledger) -> Result<Pass> {
        let last = ledger.last;
        let mut pass = Pass::default();
        pass.backlogs = stats.durable().map(|(name, _)| (name.clone(), Backlog::default())).collect();
        let cluster = encode(&self.pulsar.cluster);
        let route =
            format!("{}/copies?cluster={cluster}&backlog={}", topic_path(part), !pass.backlogs.is_empty());

        let mut start = String::new();
        let mut fewest_uncopied = u64::MAX;
        let mut advanced_at = Instant::now();
        loop {
            // Pulsar is read first, so that the page includes every copy that has had its receipt.
            let uncopied = ledger.backlog(&self.replicator_cursor(), last);
            let uncopied = count(&uncopied.unwrap_or_else(|| ledger.entries_through(last)));
            let page: Copies = self.folio.get(&format!("{route}{start}")).await?;
            self.apply_page(part, &page, ledger, &mut pass).await?;
            start = format!("&start={}", encode(&page.next));

            if uncopied < fewest_uncopied {
                fewest_uncopied = uncopied;
                advanced_at = Instant::now();
            }

            // While producers publish quickly, a page may never reach the end of the topic.
            let is_past_last = page.runs.last().is_some_and(|run| run.source.range().start > last);
            if uncopied == 0 && (page.complete || is_past_last) {
                return Ok(pass);
            }
            if page.complete {
                if advanced_at.elapsed() > self.timeout() {
                    return Err(self.explain_stall(&self.stats(part).await?, uncopied));
                }
                sleep(POLL_INTERVAL).await;
            }
            if uncopied > 0 || !self.options.is_final {
                *ledger = self.existing_ledger(part).await?;
            }
        }
    }

    fn explain_stall(&self, stats: &Stats, uncopied: u64) -> Error {
        let cause = if stats.ongoing_txn_count > 0 {
            "an open transaction holds them back"
        } else if stats.replication[&self.folio.cluster]["connected"] == true {
            "it is connected, so see the logs of both servers, or unload the topic on Pulsar"
        } else {
            "it is not connected, so look for a refusal in Folio's log, and then check the --replicator options"
        };
        Error::new(format!(
            "Pulsar's replicator has not advanced for {} s, with {uncopied} entries left; {cause}",
            self.options.connection.timeout
        ))
    }

    async fn apply_page(
        &self,
        part: &TopicName,
        page: &Copies,
        ledger: &Ledger,
        pass: &mut Pass,
    ) -> Result<()> {
        if page.without_position > 0 {
            return Err(Error::new(
                "its copies do not state their positions, because this Pulsar is too old",
            ));
        }

        let spans = Span::join(page.runs.iter().flat_map(|run| run.local.positions()));
        self.report.count_compared(total(&spans));
        pass.others += total(&page.others);
        if pass.backlogs.is_empty() {
            pass.retained.extend(page.runs.iter().map(|run| run.source.range()));
        }

        for (name, backlog) in &mut pass.backlogs {
            // The subscription may have been deleted. Otherwise, the comparison reports it.
            let Some(acked) = ledger.cursors.get(name) else { continue };
            let path = subscription_path(part, name);
            backlog.others += count(&self.unacknowledged(&path, &page.others).await?);
            let surplus = backlog.add(&page.runs, &self.unacknowledged(&path, &spans).await?, acked);
            if !surplus.is_empty() {
                self.stop_replicating(part, name).await?;
            }

            for spans in surplus.chunks(MAX_SPANS) {
                let result: Value = self.folio.post(&format!("{path}/acknowledge"), &json!(spans)).await?;
                backlog.unpersisted = result["unpersisted"].as_u64().unwrap_or_default();
            }
            if !self.unacknowledged(&path, &surplus).await?.is_empty() {
                return Err(Error::new(format!("{name:?} was moved back on Folio meanwhile")));
            }
            self.report.count_acknowledged(total(&surplus));
        }
        Ok(())
    }

    /// Returns the entries among `spans` that the subscription at `path` has not acknowledged on Folio.
    async fn unacknowledged(&self, path: &str, spans: &[Span]) -> Result<Positions> {
        let mut unacked = Positions::new();
        for spans in spans.chunks(MAX_SPANS) {
            let found: Vec<Span> = self.folio.post(&format!("{path}/unacknowledged"), &json!(spans)).await?;
            unacked.extend(found.into_iter().map(Span::range));
        }
        Ok(unacked)
    }

    /// Compares a topic without subscriptions, which retains `entries` on Pulsar.
    async fn compare_retained(&self, part: &Observed, pass: &Pass, entries: &Positions) -> Result<()> {
        let absent = without(entries, &pass.retained);
        let gaps = self.explain_gaps(&part.name, &absent).await?;
        for text in gaps.describe(&absent) {
            let text = format!("it has no subscription, and readers on Folio would miss {text}");
            // Compaction retains the values whatever the retention.
            if part.is_compacted() || self.has_retention(&part.name).await? {
                self.report_loss(Loss::Retained, part, text);
            } else {
                self.report.warn(part, text);
            }
        }

        if let Some(text) = describe_unmatched(pass.others, count(&gaps.from_folio)) {
            self.report.warn(part, format!("it retains {text}"));
        }
        Ok(())
    }

    /// Compares the backlogs through `last`. Returns `true` if Pulsar has had acknowledgements since they were copied.
    async fn compare(
        &self,
        part: &TopicName,
        pass: &Pass,
        mut ledger: Ledger,
        last: Position,
    ) -> Result<bool> {
        let absent_from = |ledger: &Ledger, name: &str| {
            without(&ledger.backlog(name, last).unwrap_or_default(), &pass.backlogs[name].sources)
        };
        let absent: Positions = pass.backlogs.keys().flat_map(|name| absent_from(&ledger, name)).collect();
        let gaps = self.explain_gaps(part, &absent).await?;

        // Pulsar may have acknowledged and trimmed entries while they were examined.
        if !gaps.describe(&absent).is_empty() {
            ledger = self.existing_ledger(part).await?;
        }
        let mut has_changed = false;
        for (name, backlog) in &pass.backlogs {
            let subject = subject(part, name);
            let Some(acked) = ledger.cursors.get(name) else {
                self.report.differ(subject, "it was deleted on Pulsar meanwhile, so repeat the command");
                continue;
            };
            let outdated = count(&(&backlog.sources & acked));
            has_changed |= outdated > 0;

            let absent = absent_from(&ledger, name);
            let only_on_folio = backlog.others + count(&without(&backlog.unknown_to(&ledger), acked));
            let unmatched = describe_unmatched(only_on_folio, count(&(&gaps.from_folio & &absent)));
            self.report_backlog(&subject, backlog, &gaps.describe(&absent), unmatched.as_deref(), outdated);
        }
        Ok(has_changed)
    }

    fn report_backlog(
        &self,
        subject: &str,
        backlog: &Backlog,
        missing: &[String],
        unmatched: Option<&str>,
        outdated: u64,
    ) {
        if let Some(text) = unmatched {
            self.report_loss(Loss::Unmatched, subject, format!("its backlog has {text}"));
        }
        for text in missing {
            self.report.differ(subject, format!("its backlog on Folio lacks {text}"));
        }
        if backlog.unpersisted > 0 {
            let text = "acknowledgements do not fit in its stored cursor, and a restart of Folio undoes them";
            self.report.warn(subject, format!("{} {text}", backlog.unpersisted));
        }

        if backlog.is_reordered {
            self.report.differ(subject, "its backlog has another order on Folio");
        } else if outdated > 0 {
            self.report.warn(subject, format!("Pulsar has acknowledged {outdated} more entries meanwhile"));
        } else if missing.is_empty() && unmatched.is_none() {
            self.report.line("equal", subject, format!("a backlog of {}", count(&backlog.sources)));
        }
    }

    /// Compacts `part` if Pulsar has done so. Its copies must have arrived.
    async fn copy_compaction(&self, part: &Observed) -> Result<()> {
        let path = topic_path(&part.name);
        if part.is_compacted() {
            // From its first compaction on, a topic keeps the last value of each key, whatever its retention.
            let change = Change::new(part, "compact it", "PUT", &format!("{path}/compaction"));
            let is_compacted = |found: &Value| strings(found).contains(COMPACTION_SUBSCRIPTION);
            self.ensure(&change, &format!("{path}/subscriptions"), &is_compacted).await?;
        }
        Ok(())
    }
}
