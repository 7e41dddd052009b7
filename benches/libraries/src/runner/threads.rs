//! Trials with several threads.

use std::sync::Barrier;
use std::thread;

use super::{Mark, Sample, sample_between};

/// Runs each of `bodies` on its own thread and returns the cost per operation.
///
/// The measurement starts after the threads are spawned and ends when all have finished. `operations` is the
/// total over all bodies.
///
/// # Panics
///
/// Panics if a body panics or `operations` is 0.
pub fn together(operations: u64, bodies: Vec<Box<dyn FnOnce() + Send + '_>>) -> Sample {
    let start_line = Barrier::new(bodies.len() + 1);
    thread::scope(|scope| {
        let threads: Vec<_> = bodies
            .into_iter()
            .map(|body| {
                let start_line = &start_line;
                scope.spawn(move || {
                    start_line.wait();
                    body();
                })
            })
            .collect();
        let start = Mark::now();
        start_line.wait();
        for thread in threads {
            thread.join().expect("a benchmark thread panicked");
        }
        sample_between(start, Mark::now(), operations)
    })
}
