//! Makes a broker give up its topics if it cannot use the bucket, but another broker can.
//!
//! A broker that suspects this *asks*, by writing an empty key. Any broker that can then write to the bucket
//! answers, by filling that key. The first resigns only if it still fails after it has seen the answer, so an
//! outage of the bucket itself moves nothing.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::host::TopicHost;
use super::membership::Task;
use super::record::{Member, QUESTIONS, question_key};
use crate::kv::{Compare, KvError, LeaseId, Op, Txn};
use crate::objects::{ObjectError, ROLL_CALL};

/// The folder of the empty objects that are written as a test.
const PROBES: &str = "probes";
/// The time between two checks, and the time limit of each.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIME: Duration = Duration::from_secs(4);
const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// How long writes must fail before the broker resigns, and then succeed before it rejoins.
const OUTAGE_TIME: Duration = Duration::from_secs(8);
const RECOVERY_TIME: Duration = Duration::from_secs(3);

impl<H: TopicHost> Task<H> {
    /// Returns the cause once this broker should resign.
    pub(super) async fn watch_bucket(&self, lease: LeaseId) -> String {
        let (log, mut has_asked) = (&self.shared.log, false);
        loop {
            sleep(CHECK_INTERVAL).await;
            // Unlike a write, this is almost free.
            let found = timeout(CHECK_INTERVAL, log.objects().exists(ROLL_CALL)).await;
            if matches!(found, Ok(Ok(true))) {
                let _repeated = timeout(PROBE_TIME, log.objects().delete(vec![ROLL_CALL.to_owned()])).await;
            }
            if !matches!(found, Ok(Ok(_))) || log.are_uploads_failing() {
                has_asked = true;
                if let Some(cause) = self.ask(lease).await {
                    return cause;
                }
            }
            has_asked = has_asked && self.shared.kv.apply([Op::Delete(question_key(lease))]).await.is_err();
            let _repeated = self.answer().await;
        }
    }

    /// Checks that the bucket accepts a write.
    async fn probe(&self) -> Result<(), ObjectError> {
        let objects = self.shared.log.objects();

        // Some stores allow only one write a second to each name.
        let name = format!("{PROBES}/{:016x}", RandomState::new().hash_one(PROBES));
        let silent = |_| ObjectError::Failed(format!("no response within {PROBE_TIME:?}"));
        timeout(PROBE_TIME, objects.put(&name, Bytes::new())).await.map_err(silent)??;

        // Earlier probes may have been stored although they failed.
        let delete_all = async {
            let names = objects.list(PROBES).await?;
            objects.delete(names.iter().map(|name| format!("{PROBES}/{name}")).collect()).await
        };
        let _repeated = timeout(PROBE_PAUSE, delete_all).await;
        Ok(())
    }

    /// Probes until that succeeds. Returns the cause if it keeps failing although another broker has answered.
    async fn ask(&self, lease: LeaseId) -> Option<String> {
        let (key, started) = (question_key(lease), Instant::now());
        let question = Txn {
            when: vec![Compare::Revision(key.clone(), 0)],
            then: vec![Op::Put(key.clone(), Bytes::new(), Some(lease))],
            otherwise: vec![Op::Get(key)],
        };
        loop {
            let found =
                self.shared.kv.txn(question.clone()).await.ok().and_then(|mut reply| reply.take_one(0));
            let error = self.probe().await.err()?;
            if found.is_some_and(|found| !found.value.is_empty()) && started.elapsed() >= OUTAGE_TIME {
                return Some(format!("it cannot write to the bucket, but another broker can: {error}"));
            }
            sleep(PROBE_PAUSE).await;
        }
    }

    async fn answer(&self) -> Result<(), KvError> {
        let mut questions = self.shared.kv.scan(QUESTIONS, false).await?;
        questions.retain(|question| question.value.is_empty());
        if questions.is_empty() || self.probe().await.is_err() {
            return Ok(());
        }
        for question in questions {
            let when = vec![Compare::Revision(question.key.clone(), question.revision)];
            let then = vec![Op::Put(question.key, Bytes::from_static(b"reached"), question.lease)];
            self.shared.kv.txn(Txn { when, then, otherwise: Vec::new() }).await?;
        }
        Ok(())
    }

    /// Waits until the bucket works again, or no other broker is left to serve the topics.
    pub(super) async fn wait_for_bucket(&self) {
        let mut working_since = None;
        while working_since.is_none_or(|since: Instant| since.elapsed() < RECOVERY_TIME)
            && !Member::read_all(&*self.shared.kv).await.is_ok_and(|members| members.is_empty())
        {
            sleep(PROBE_PAUSE).await;
            working_since = self.probe().await.ok().map(|()| working_since.unwrap_or_else(Instant::now));
        }
    }
}
