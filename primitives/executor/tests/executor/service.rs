//! The tower `Service` adapter.

use std::error::Error;
use std::future::poll_fn;
use std::time::Duration;

use folio_executor::{BatchingExecutor, Builder, RejectReason};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use tokio::sync::oneshot;
use tower_service::Service;

use crate::support::polled::{Polled, now};

type BoxError = Box<dyn Error + Send + Sync>;
type Task = (u32, oneshot::Sender<u32>);

/// Returns an executor that replies with half of each request and fails on an odd one, and its delegate.
fn halver(
    configure: impl FnOnce(Builder<Task>) -> Builder<Task>,
) -> (BatchingExecutor<Task>, ManualExecutor) {
    let builder = BatchingExecutor::try_builder(|(request, reply): Task| {
        if request % 2 == 1 {
            return Err("the request is odd");
        }
        let _cancelled = reply.send(request / 2);
        Ok(())
    });
    let delegate = ManualExecutor::new();
    (configure(builder).build(delegate.clone()).unwrap(), delegate)
}

fn service(
    executor: &BatchingExecutor<Task>,
) -> impl Service<u32, Response = u32, Error = BoxError> + Clone + Send + Sync + 'static {
    executor.sender().into_service(|request| {
        let (reply, response) = oneshot::channel();
        ((request, reply), response)
    })
}

fn ready<S: Service<u32>>(service: &mut S) -> impl Future<Output = Result<(), S::Error>> {
    poll_fn(|context| service.poll_ready(context))
}

#[track_caller]
fn reason<R: std::fmt::Debug>(result: Result<R, BoxError>) -> RejectReason {
    *result.unwrap_err().downcast().unwrap()
}

#[test]
fn requests_share_a_delayed_batch_and_each_gets_its_response() {
    let timers = ManualTimers::new(&ManualClock::new());
    let (executor, delegate) = halver(|builder| builder.max_items(3).max_delay(Duration::MAX).timers(timers));
    let mut service = service(&executor);

    let responses = [2, 4, 6].map(|request| {
        delegate.run_all();
        now(ready(&mut service)).unwrap();
        Polled::waiting(service.call(request))
    });
    assert_eq!(executor.queued(), 3);

    delegate.run_all();
    assert_eq!(responses.map(|response| response.resume().unwrap()), [1, 2, 3]);
}

#[test]
fn ready_service_holds_one_slot_that_its_clones_do_not_share() {
    let (executor, delegate) = halver(|builder| builder.max_queued(1));
    let mut first = service(&executor);
    now(ready(&mut first)).unwrap();
    now(ready(&mut first)).unwrap();
    let mut second = first.clone();
    assert_eq!(reason(now(second.call(2))), RejectReason::Full);

    let waiting = Polled::waiting(ready(&mut second));
    drop(first);
    waiting.resume().unwrap();

    // The task is queued although its response is never polled.
    drop(second.call(2));
    let waiting = Polled::waiting(ready(&mut second));
    delegate.run_all();
    waiting.resume().unwrap();
}

#[test]
fn service_with_capacity_is_always_ready() {
    let (executor, _) = halver(|builder| builder);
    let mut service = service(&executor);
    for _ in 0..300 {
        now(ready(&mut service)).unwrap();
        drop(service.call(2));
    }
    assert_eq!(executor.queued(), 300);
    executor.shutdown_now();
}

#[test]
fn failure_of_the_handler_fails_queued_waiting_and_later_requests() {
    let (executor, delegate) = halver(|builder| builder.max_queued(3));
    let [mut caller, mut ready_service] = [(); 2].map(|()| service(&executor));
    now(ready(&mut ready_service)).unwrap();
    let responses = [1, 2].map(|request| {
        now(ready(&mut caller)).unwrap();
        Polled::waiting(caller.call(request))
    });
    let waiting = Polled::waiting(ready(&mut caller));

    delegate.run_all();
    for response in responses {
        assert!(response.resume().unwrap_err().is::<oneshot::error::RecvError>());
    }
    assert_eq!(reason(waiting.resume()), RejectReason::Closed);
    assert_eq!(reason(now(ready_service.call(2))), RejectReason::Closed);
}
