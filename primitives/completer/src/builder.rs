//! Completer configuration.

use std::fmt;

use folio_sync::unwind::{self, Payload};
use folio_sync::{Arc, Executor, SerialExecutor, arc_dyn};

use crate::completer::{InlineCompleter, Overflow, Policy, Shared};
use crate::limit::depth_limit;
use crate::spawner::Spawner;

/// The default of [`TrampolineBuilder::max_deferred`].
const DEFAULT_MAX_DEFERRED: usize = 1 << 20;

/// Configures and builds an [`InlineCompleter`].
///
/// Created by [`InlineCompleter::builder`] or [`InlineCompleter::builder_with_spawner`].
///
/// ```
/// use folio_completer::{InlineCompleter, unwind};
///
/// let completer = InlineCompleter::builder_with_spawner(|job| std::thread::spawn(|| job.run()))
///     .depth_limit(4)
///     .on_panic(|payload| eprintln!("a callback panicked: {}", unwind::message(&*payload)))
///     .build();
/// assert_eq!(completer.depth_limit(), 4);
/// ```
#[must_use = "a builder does nothing until `build` is called"]
pub struct Builder {
    policy: Policy,
    serial: Arc<dyn SerialExecutor>,
    limit: Option<u32>,
    overflow: Option<Arc<dyn Executor>>,
    on_panic: Box<dyn Fn(Payload) + Send + Sync>,
}

impl Builder {
    pub(crate) fn new(policy: Policy, serial: Arc<dyn SerialExecutor>) -> Self {
        Self { policy, serial, limit: None, overflow: None, on_panic: Box::new(unwind::discard) }
    }

    /// Sets the maximum nesting depth of completions on one thread.
    ///
    /// 0 is treated as 1. Defaults to the process-wide [`depth_limit`].
    pub fn depth_limit(mut self, limit: u32) -> Self {
        self.limit = Some(limit.max(1));
        self
    }

    /// Sets the executor for completions that would exceed the depth limit.
    ///
    /// Ignored with [`Policy::Affine`], which always uses the serial executor. See [`build`](Self::build) for
    /// the default.
    pub fn overflow(mut self, executor: impl Executor + 'static) -> Self {
        self.overflow = Some(arc_dyn!(executor => dyn Executor));
        self
    }

    /// Sets the callback that receives panics caught in completions.
    ///
    /// The callback runs on the thread that panicked. By default, panics are only counted and reported by the
    /// process's panic hook.
    pub fn on_panic(mut self, sink: impl Fn(Payload) + Send + Sync + 'static) -> Self {
        self.on_panic = Box::new(sink);
        self
    }

    /// Builds the completer.
    ///
    /// With [`Policy::Inline`], the [`overflow`](Self::overflow) executor defaults to rayon's global pool.
    /// The serial executor is used instead if the `rayon` feature is disabled, or if the pool cannot start or
    /// has only one worker.
    ///
    /// # Threads
    /// Checking the global pool starts its threads if they are not already running. No threads are started if
    /// an overflow executor is set, the policy is [`Policy::Affine`], the feature is disabled, or the caller
    /// is a worker of another rayon pool.
    pub fn build(mut self) -> InlineCompleter {
        let overflow = match (self.policy, self.overflow.take()) {
            (Policy::Affine, _) => Overflow::Serial,
            (Policy::Inline, Some(executor)) => Overflow::Given(executor),
            (Policy::Inline, None) => Overflow::by_default(),
        };
        self.build_with(overflow)
    }

    fn build_with(self, overflow: Overflow) -> InlineCompleter {
        let limit = self.limit.unwrap_or_else(depth_limit);
        InlineCompleter::new(Shared::new(self.policy, limit, self.serial, overflow, self.on_panic))
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("policy", &self.policy)
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}

/// Configures and builds an [`InlineCompleter`] that overflows to a [trampoline](InlineCompleter::trampoline).
///
/// Created by [`InlineCompleter::builder_with_trampoline`]. It takes no policy and no executor, because a
/// trampoline cannot move a completion to another thread, as [`Policy::Affine`] requires.
///
/// ```
/// use folio_completer::{InlineCompleter, unwind};
///
/// let completer = InlineCompleter::builder_with_trampoline()
///     .depth_limit(4)
///     .max_deferred(1_000)
///     .on_panic(|payload| eprintln!("a callback panicked: {}", unwind::message(&*payload)))
///     .build();
/// assert_eq!(completer.depth_limit(), 4);
/// ```
#[derive(Debug)]
#[must_use = "a builder does nothing until `build` is called"]
pub struct TrampolineBuilder {
    common: Builder,
    max_deferred: usize,
}

impl TrampolineBuilder {
    pub(crate) fn new() -> Self {
        // An inline completer uses its serial executor only for jobs, and a trampoline creates none.
        let unused = arc_dyn!(Spawner(drop) => dyn SerialExecutor);
        Self { common: Builder::new(Policy::Inline, unused), max_deferred: DEFAULT_MAX_DEFERRED }
    }

    /// Sets the maximum nesting depth of completions on one thread.
    ///
    /// 0 is treated as 1. Defaults to the process-wide [`depth_limit`].
    pub fn depth_limit(mut self, limit: u32) -> Self {
        self.common = self.common.depth_limit(limit);
        self
    }

    /// Sets how many deferred completions may wait on one thread.
    ///
    /// Once that many are waiting, from any completer, this completer rejects a completion over the depth limit
    /// with [`RejectReason::Full`](crate::RejectReason::Full). A chain needs only one. Defaults to 1,048,576.
    pub fn max_deferred(mut self, max: usize) -> Self {
        self.max_deferred = max;
        self
    }

    /// Sets the callback that receives panics caught in completions. See [`Builder::on_panic`].
    pub fn on_panic(mut self, sink: impl Fn(Payload) + Send + Sync + 'static) -> Self {
        self.common = self.common.on_panic(sink);
        self
    }

    /// Builds the completer. No threads are started.
    pub fn build(self) -> InlineCompleter {
        self.common.build_with(Overflow::Trampoline { max_deferred: self.max_deferred })
    }
}
