//! Benchmarks of `BatchingExecutor` and `RangeCache` against their counterparts in Apache Pulsar.
//!
//! Folio's cases are those of the `handover` and `cache` groups. Pulsar's run the same workloads in the Java
//! harness that `benches/java/build` builds. Each kind of workload has its own JVM, so that the compiler
//! specializes the code for it, and that JVM is idle during all other trials.
//!
//! Both sides repeat the workload for at least [`TRIAL`] and report the CPU time of their whole process. The
//! harness then continues until its next garbage collection, so that a median of trials includes that cost.

use std::cell::RefCell;
use std::collections::HashMap;
use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::cache;
use super::handover::{Regime, Setting};
use crate::runner::{Block, Case, Effort, Group, Metric, Row, Sample, Target, to_f64};

/// The case names of Folio's executor and of the peers.
const EXECUTOR: &str = "BatchingExecutor";
const PULSAR_EXECUTOR: &str = "Pulsar BatchingExecutorWrapper";
const PULSAR_CACHE: &str = "Pulsar RangeCache";

/// The minimum duration of a full trial.
const TRIAL: Duration = Duration::from_millis(200);

/// How long the harness waits for a collection after the minimum duration. A workload that allocates so little
/// costs the collector next to nothing.
const COLLECTION_WAIT: Duration = Duration::from_secs(1);

/// The minimum duration of a Java case's first trial, which warms up the compiler and is discarded.
const WARM_UP: Duration = Duration::from_secs(2);

/// The cache workloads: the block and case in the `cache` group, the harness's workload, and the operations per
/// repetition.
const CACHES: [(&str, &str, &str, u64); 12] = [
    ("tail, 1k cached", "RangeCache", "tail 1000 100", 50_000),
    ("tail, 100k cached", "RangeCache", "tail 100000 100", 50_000),
    ("tail, trimmed at every insert", "RangeCache", "tail 1 1", 50_000),
    ("insert and evict 100", "RangeCache", "evict 100 0", 50_000),
    ("insert and evict 1000", "RangeCache", "evict 1000 0", 50_000),
    ("insert and evict 100, requeued once", "RangeCache", "evict 100 1", 50_000),
    ("insert and evict 1000, requeued once", "RangeCache", "evict 1000 1", 50_000),
    ("range of 100, all hits", "RangeCache, Arc entries", "range 100", 5_000),
    ("range of 100, all hits", "RangeCache, Arc entries, visited", "visit 100", 5_000),
    ("range of 100, 10 % hits", "RangeCache, Arc entries", "range 10", 50_000),
    ("range of 100, no hits", "RangeCache, Arc entries", "range 0", 200_000),
    ("get", "RangeCache, Arc entries", "get 1000000", 50_000),
];

/// Returns the `pulsar` group.
///
/// The environment variable `FOLIO_PULSAR_HARNESS` overrides the path of the harness.
///
/// # Errors
///
/// Returns a message that says how to build the harness if it is missing.
pub fn group() -> Result<Group, String> {
    let built = || Path::new(env!("CARGO_MANIFEST_DIR")).join("java/target/harness");
    let program = env::var_os("FOLIO_PULSAR_HARNESS").map_or_else(built, PathBuf::from);
    if !program.is_file() {
        return Err(format!("{} does not exist; run benches/java/build", program.display()));
    }
    let harness = Rc::new(RefCell::new(Harness { program, jvms: HashMap::new() }));
    let mean = |case: &str| Row::Mean(case.into());
    let name = "handover, mean of eight settings vs Pulsar";
    let mut targets = vec![Target::shown(name, mean(EXECUTOR), mean(PULSAR_EXECUTOR), Metric::Cpu)];
    let mut blocks = Vec::new();
    let mut compare = |block: String, ours: Case, peer: Case| {
        let row = |case: &Case| Row::case(&block, case.name());
        targets.push(Target::shown(format!("{block} vs Pulsar"), row(&ours), row(&peer), Metric::Cpu));
        blocks.push(Block::new(block, vec![repeated(ours), peer]));
    };

    for setting in Setting::ALL {
        let in_flight = match setting.regime {
            Regime::Unbounded => 0,
            Regime::Outstanding512 => 512,
        };
        let workload = format!("handover {} {in_flight}", setting.producers);
        let peer = java_case(&harness, PULSAR_EXECUTOR, workload, setting.tasks());
        compare(format!("handover, {}", setting.name()), setting.case(), peer);
    }
    let mut source = cache::group();
    for (block, case, workload, operations) in CACHES {
        let peer = java_case(&harness, PULSAR_CACHE, workload.into(), operations);
        let variant = if case.ends_with("visited") { ", visited" } else { "" };
        compare(format!("cache, {block}{variant}"), take(&mut source, block, case), peer);
    }
    Ok(Group { name: "pulsar", blocks, targets })
}

/// Removes a case from `group` and returns it.
fn take(group: &mut Group, block: &str, case: &str) -> Case {
    let mut blocks = group.blocks.iter_mut().filter(|candidate| candidate.name == block);
    let taken = blocks.find_map(|block| block.cases.extract_if(.., |found| found.name() == case).next());
    taken.unwrap_or_else(|| panic!("the {} group should have the case {block}/{case}", group.name))
}

/// Returns a case that repeats `case` for the duration of a trial and reports its mean times.
fn repeated(mut case: Case) -> Case {
    Case::new(case.name().to_owned(), move |effort| {
        let start = Instant::now();
        let mut samples = vec![case.trial(effort)];
        while effort == Effort::Full && start.elapsed() < TRIAL {
            samples.push(case.trial(effort));
        }
        [Metric::Cpu, Metric::Wall].into_iter().fold(Sample::new(), |mean, metric| {
            let sum: f64 = samples.iter().filter_map(|sample| sample.get(metric)).sum();
            mean.with(metric, sum / to_f64(samples.len() as u64))
        })
    })
}

fn java_case(harness: &Rc<RefCell<Harness>>, name: &str, workload: String, operations: u64) -> Case {
    let harness = Rc::clone(harness);
    let mut warm_up = Some(WARM_UP);
    Case::new(name, move |effort| {
        let min = warm_up.take().unwrap_or(TRIAL);
        let (min, max) = effort.pick((min.as_millis(), (min + COLLECTION_WAIT).as_millis()), (0, 0));
        let request = format!("{min} {max} {} {workload}\n", effort.scale(operations));
        let kind = workload.split(' ').next().unwrap_or_default();
        let sample = harness.borrow_mut().trial(kind, &request);
        sample.unwrap_or_else(|error| panic!("the Java harness failed on `{workload}`: {error}"))
    })
}

/// The harness program, and its running JVMs by kind of workload.
struct Harness {
    program: PathBuf,
    jvms: HashMap<String, Jvm>,
}

impl Harness {
    /// Sends `request` to the JVM for `kind`, which starts on first use, and returns the cost per operation.
    fn trial(&mut self, kind: &str, request: &str) -> io::Result<Sample> {
        if !self.jvms.contains_key(kind) {
            self.jvms.insert(kind.to_owned(), Jvm::start(&self.program)?);
        }
        let jvm = self.jvms.get_mut(kind).expect("the JVM was started above");
        jvm.child.stdin.as_mut().expect("stdin is piped").write_all(request.as_bytes())?;
        let mut reply = String::new();
        if jvm.replies.read_line(&mut reply)? == 0 {
            return Err(io::Error::other(format!("it ended with {}", jvm.child.wait()?)));
        }
        parse(&reply).ok_or_else(|| io::Error::other(format!("invalid reply {reply:?}")))
    }
}

/// Converts a reply of total operations, CPU time and wall time to the cost per operation.
fn parse(reply: &str) -> Option<Sample> {
    let totals: Vec<u64> = reply.split_whitespace().map(|field| field.parse().ok()).collect::<Option<_>>()?;
    let [operations @ (1..), cpu, wall] = totals[..] else { return None };
    let each = |total| to_f64(total) / to_f64(operations);
    Some(Sample::new().with(Metric::Cpu, each(cpu)).with(Metric::Wall, each(wall)))
}

struct Jvm {
    child: Child,
    replies: BufReader<ChildStdout>,
}

impl Jvm {
    fn start(program: &Path) -> io::Result<Self> {
        let mut child = Command::new(program).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let replies = BufReader::new(child.stdout.take().expect("stdout is piped"));
        Ok(Self { child, replies })
    }
}

impl Drop for Jvm {
    fn drop(&mut self) {
        // `wait` closes the harness's standard input, which makes it exit.
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_divided_by_its_operations() {
        let expected = Sample::new().with(Metric::Cpu, 25.0).with(Metric::Wall, 12.5);
        assert_eq!(parse("4 100 50\n"), Some(expected));
    }

    #[test]
    fn malformed_replies_are_rejected() {
        for reply in ["", "4 100", "4 100 50 1", "0 100 50", "4 -1 50", "warning: 4 100 50"] {
            assert_eq!(parse(reply), None, "{reply:?}");
        }
    }
}
