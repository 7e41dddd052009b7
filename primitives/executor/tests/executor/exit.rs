//! The tasks of a dropped executor that has its own thread.

use std::process::{self, Command};
use std::time::Duration;
use std::{env, thread};

use folio_executor::BatchingExecutor;
use folio_sync::unwind;

const CHILD: &str = "FOLIO_TEST_EXIT";

/// Runs `program` as this test in a new process. Returns its exit code, and whether it has printed the last task.
fn run_as_child(test: &str, program: fn()) -> Option<(Option<i32>, bool)> {
    if env::var_os(CHILD).is_some() {
        program();
        return None;
    }

    let mut child = Command::new(env::current_exe().unwrap());
    let output =
        child.args(["--exact", "--nocapture", &format!("exit::{test}")]).env(CHILD, "1").output().unwrap();
    Some((output.status.code(), String::from_utf8_lossy(&output.stdout).contains("task 2 has run")))
}

/// Returns an executor whose batch takes longer than its drop waits.
fn spawn_slow() -> BatchingExecutor<u32> {
    let handler = |task| {
        thread::sleep(Duration::from_millis(500));
        println!("task {task} has run");
    };
    let executor = BatchingExecutor::builder(handler).spawn().unwrap();
    executor.submit_all(&mut vec![0, 1, 2]).unwrap();
    executor
}

#[test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the lock of the standard output")]
fn end_of_main_waits_for_the_tasks() {
    let outcome = run_as_child("end_of_main_waits_for_the_tasks", || drop(spawn_slow()));
    assert!(outcome.is_none_or(|outcome| outcome == (Some(0), true)), "{outcome:?}");
}

#[test]
#[cfg_attr(not(unix), ignore = "needs Unix: elsewhere, `exit` runs no hooks")]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the lock of the standard output")]
fn exit_waits_for_the_tasks() {
    let outcome = run_as_child("exit_waits_for_the_tasks", || {
        drop(spawn_slow());
        process::exit(3);
    });
    assert!(outcome.is_none_or(|outcome| outcome == (Some(3), true)), "{outcome:?}");
}

#[test]
fn exit_does_not_wait_after_finish_or_shutdown_or_a_panic() {
    let outcome = run_as_child("exit_does_not_wait_after_finish_or_shutdown_or_a_panic", || {
        let endings: [fn(BatchingExecutor<()>); 3] = [
            |executor| drop(executor.finish()),
            |executor| executor.shutdown_now(),
            |executor| assert!(unwind::catch(move || assert!(executor.is_closed(), "planted")).is_err()),
        ];
        for end in endings {
            let (start, started) = std::sync::mpsc::channel();
            let block = move |()| {
                start.send(()).unwrap();
                thread::sleep(Duration::MAX);
            };
            let executor = BatchingExecutor::builder(block).spawn().unwrap();
            executor.submit(()).unwrap();
            started.recv().unwrap();
            end(executor);
        }
    });
    assert!(outcome.is_none_or(|outcome| outcome == (Some(0), false)), "{outcome:?}");
}

#[test]
fn handler_that_exits_does_not_wait_for_itself() {
    let outcome = run_as_child("handler_that_exits_does_not_wait_for_itself", || {
        let (resume, dropped) = std::sync::mpsc::channel();
        let executor = BatchingExecutor::builder(move |()| process::exit(dropped.recv().unwrap()));
        executor.spawn().unwrap().submit(()).unwrap();
        resume.send(5).unwrap();
        thread::sleep(Duration::MAX);
    });
    assert!(outcome.is_none_or(|outcome| outcome == (Some(5), false)), "{outcome:?}");
}

#[tokio::test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in tokio")]
async fn drop_on_a_runtime_that_the_handler_needs_returns_and_loses_nothing() {
    let (results, mut received) = tokio::sync::mpsc::channel(1);
    let executor =
        BatchingExecutor::builder(move |task| results.blocking_send(task).unwrap()).spawn().unwrap();
    executor.submit_all(&mut vec![1, 2, 3]).unwrap();
    drop(executor);

    for expected in [Some(1), Some(2), Some(3), None] {
        assert_eq!(received.recv().await, expected);
    }
}
