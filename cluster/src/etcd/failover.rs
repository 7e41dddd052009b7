//! Chooses the etcd member for each request, and decides when to repeat or abandon it.
//!
//! Requests go to the member that answered last. A request that is safe to repeat is *hedged*: if it is slow or
//! fails, it is also sent to the next member. A write goes only to a member that has answered recently, and is
//! repeated only if it is known not to have been applied.

use std::time::Duration;

use folio_sync::Mutex;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::kv::KvError;

/// The time limit for finding a member that answers, and then for the reply to a write. With etcd's default
/// settings, an election takes 1 to 2 seconds.
pub(super) const DEADLINE: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long after its last answer a member gets writes without being probed first.
const VERIFIED_TIME: Duration = Duration::from_secs(2);
/// How long a write is still awaited after its member or the leader has been replaced.
const GRACE_TIME: Duration = Duration::from_secs(1);

/// The failure of one attempt at one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    NotApplied(String),
    /// The request may have been applied, or may still be.
    Uncertain(String),
    /// etcd has refused the request, and every member would.
    Refused(KvError),
}

/// Sends a request to the member with the given index. Returns the reply and its Raft term.
pub(super) type Attempt<'a, T> = dyn Fn(usize) -> BoxFuture<'a, Result<(T, u64), Failure>> + Send + Sync + 'a;

/// When a slow request is also sent to the next member.
#[derive(Clone, Copy)]
pub(super) struct Hedge {
    interval: Duration,
    /// The maximum number of attempts in flight at one member.
    per_member: usize,
}

impl Hedge {
    /// A member fails its reads when the leader changes, so a second attempt there would only add load.
    pub(super) const READ: Self = Self { interval: Duration::from_secs(1), per_member: 1 };
    /// A member forwards lease calls to the leader. If that hangs, only a new attempt reaches its successor.
    pub(super) const LEASE: Self = Self { interval: Duration::from_millis(500), per_member: usize::MAX };
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Route {
    member: usize,
    term: u64,
}

#[derive(Default)]
struct State {
    route: Route,
    /// When the route's member last answered, or `None` if it has failed or been slow since.
    verified_at: Option<Instant>,
    /// The cause of each member's last failure, unless it has answered since.
    causes: Vec<Option<String>>,
}

pub(super) struct Failover {
    urls: Vec<String>,
    state: Mutex<State>,
    /// Held during a probe, so that concurrent writes share one.
    probing: tokio::sync::Mutex<()>,
}

impl Failover {
    pub(super) fn new(urls: Vec<String>) -> Self {
        let state = Mutex::new(State { causes: vec![None; urls.len()], ..State::default() });
        Self { urls, state, probing: tokio::sync::Mutex::default() }
    }

    /// Sends a request that is safe to repeat, and returns the first answer of any member.
    pub(super) async fn hedged<T>(&self, hedge: Hedge, attempt: &Attempt<'_, T>) -> Result<T, KvError> {
        let (first, members) = (self.state.lock().route.member, self.urls.len());
        let (mut next_at, deadline) = (Instant::now(), Instant::now() + DEADLINE);
        let start = |member| async move { (member, attempt(member).await) };
        let mut attempts = FuturesUnordered::from_iter([start(first)]);
        let mut in_flight = vec![0; members];
        in_flight[first] = 1;
        next_at += hedge.interval;
        let mut turns = 1;
        loop {
            tokio::select! {
                biased;
                Some((member, result)) = attempts.next() => match result {
                    Ok((reply, term)) => {
                        self.record_answer(first, Route { member, term });
                        return Ok(reply);
                    }
                    Err(Failure::Refused(error)) => return Err(error),
                    Err(Failure::NotApplied(cause) | Failure::Uncertain(cause)) => {
                        self.suspect(member, Some(cause));
                        in_flight[member] -= 1;
                        let pause = if turns < members { Duration::ZERO } else { RETRY_PAUSE };
                        next_at = next_at.min(Instant::now() + pause);
                    }
                },
                () = sleep_until(deadline) => return Err(self.unavailable()),
                () = sleep_until(next_at) => {
                    self.suspect(first, None);
                    let has_room = |turn: &usize| in_flight[(first + turn) % members] < hedge.per_member;
                    if let Some(turn) = (turns..turns + members).find(has_room) {
                        let member = (first + turn) % members;
                        in_flight[member] += 1;
                        attempts.push(start(member));
                        turns = turn + 1;
                    }
                    next_at = Instant::now() + hedge.interval;
                }
            }
        }
    }

    /// Sends a request that must be applied at most once. `probe` is a linearizable read.
    pub(super) async fn write<T, P>(
        &self,
        attempt: &Attempt<'_, T>,
        probe: &Attempt<'_, P>,
    ) -> Result<T, KvError> {
        let deadline = Instant::now() + DEADLINE;
        while Instant::now() < deadline {
            let Ok(route) = timeout_at(deadline, self.verified_route(probe)).await else { break };
            let route = route?;
            let result = tokio::select! {
                biased;
                result = attempt(route.member) => result,
                () = self.replaced(route, probe) => {
                    Err(Failure::Uncertain("no response, and the member or the leader has changed".to_owned()))
                }
                () = sleep(DEADLINE) => Err(Failure::Uncertain("no response".to_owned())),
            };
            match result {
                Ok((reply, term)) => {
                    self.record_answer(route.member, Route { term, ..route });
                    return Ok(reply);
                }
                Err(Failure::Refused(error)) => return Err(error),
                Err(Failure::NotApplied(cause)) => self.suspect(route.member, Some(cause)),
                Err(Failure::Uncertain(cause)) => {
                    let error = KvError::Unknown(format!("{}: {cause}", self.urls[route.member]));
                    self.suspect(route.member, Some(cause));
                    return Err(error);
                }
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(self.unavailable())
    }

    /// Returns the route to a member that has answered recently, after probing for one if necessary.
    async fn verified_route<P>(&self, probe: &Attempt<'_, P>) -> Result<Route, KvError> {
        let verified = || {
            let state = self.state.lock();
            state.verified_at.filter(|at| at.elapsed() < VERIFIED_TIME).map(|_| state.route)
        };
        if let Some(route) = verified() {
            return Ok(route);
        }
        let _probing = self.probing.lock().await;
        if verified().is_none() {
            self.hedged(Hedge::READ, probe).await?;
        }
        Ok(self.state.lock().route)
    }

    /// Completes once a write on `route` is unlikely to be answered.
    ///
    /// A member does not notice that a dead leader has lost its proposal, and would wait 7 seconds for it.
    async fn replaced<P>(&self, route: Route, probe: &Attempt<'_, P>) {
        loop {
            sleep(Hedge::READ.interval).await;
            self.suspect(route.member, None);
            if self.verified_route(probe).await.is_ok_and(|current| current != route) {
                return sleep(GRACE_TIME).await;
            }
        }
    }

    /// Adopts the route of an answer, unless another request has already moved away from member `first`.
    fn record_answer(&self, first: usize, route: Route) {
        let mut state = self.state.lock();
        state.causes[route.member] = None;
        if state.route.member == first || state.route.member == route.member {
            state.route = route;
            state.verified_at = Some(Instant::now());
        }
    }

    /// Makes the next write probe first, if it would go to `member`.
    fn suspect(&self, member: usize, cause: Option<String>) {
        let mut state = self.state.lock();
        if state.route.member == member {
            state.verified_at = None;
        }
        if cause.is_some() {
            state.causes[member] = cause;
        }
    }

    fn unavailable(&self) -> KvError {
        let state = self.state.lock();
        let causes = self.urls.iter().zip(&state.causes);
        let causes =
            causes.map(|(url, cause)| format!("{url}: {}", cause.as_deref().unwrap_or("no response")));
        KvError::Unavailable(causes.collect::<Vec<_>>().join("; "))
    }
}
