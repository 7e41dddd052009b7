//! Counts instructions per operation with callgrind.
//!
//! The instruction count of single-threaded code is repeatable, unlike its run time. Each kernel runs under
//! `valgrind --tool=callgrind` with n and with 2n operations. The difference divided by n is the cost of one
//! operation, excluding process startup. The check compares the ratio of that cost to a reference kernel's,
//! because a change of compiler or standard library affects both.
//!
//! This module runs valgrind directly because gungraun would require a runner binary of exactly the same
//! version on every machine, and only the totals are needed.

mod expected;
mod kernels;
mod ledger;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::{env, fs, io};

use expected::{Compared, Expected, Figure};
use folio_sync::test_util::alloc;

use crate::runner::{Table, to_f64};

/// Number of operations in the shorter of a kernel's two runs.
const OPERATIONS: u64 = 100_000;

/// Returns the path of the baseline file.
fn expected_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("callgrind.expected")
}

/// Runs the kernel `name` in this process. Returns exit code 2 if there is no such kernel.
///
/// This is the entry point of the child process that runs under valgrind.
pub fn run_kernel(name: &str, operations: u64) -> ExitCode {
    let Some(kernel) = kernels::ALL.iter().find(|kernel| kernel.name == name) else {
        eprintln!("unknown kernel {name:?}");
        return ExitCode::from(2);
    };
    alloc::pause();
    (kernel.run)(operations);
    ExitCode::SUCCESS
}

/// Measures all kernels and compares them with their baselines. If `bless` is set, updates the baselines
/// first.
///
/// Returns failure if a kernel exceeds its baseline by more than 3% or has no baseline. If valgrind is not
/// installed, prints a notice and returns success.
pub fn run(bless: bool) -> ExitCode {
    let installed =
        Command::new("valgrind").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    if !installed.is_ok_and(|status| status.success()) {
        println!("callgrind skipped: valgrind is not installed");
        return ExitCode::SUCCESS;
    }
    if folio_sync::pause::COMPILED_IN {
        eprintln!("cannot measure a build with test pause points: rebuild with only `-p folio-benches`");
        return ExitCode::from(2);
    }
    match count_all().and_then(|figures| conclude(figures, bless)) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("callgrind: {error}");
            ExitCode::FAILURE
        }
    }
}

fn conclude(mut figures: Vec<Figure>, bless: bool) -> io::Result<ExitCode> {
    let build = expected::this_build();
    let mut expected = Expected::parse(&fs::read_to_string(expected_path())?).map_err(io::Error::other)?;
    if bless {
        expected.bless(build, &figures);
        fs::write(expected_path(), expected.to_text())?;
    }
    let worse = expected.compare(build, &figures).into_iter().filter(Compared::is_worse);
    let worse: Vec<_> = worse.map(|compared| compared.name().to_owned()).collect();
    for figure in figures.iter_mut().filter(|figure| worse.contains(&figure.name)) {
        // Memory layout and hash seeds can add instructions, so use the lower of two measurements.
        eprintln!("callgrind: {} exceeds its baseline, measuring again", figure.name);
        figure.lower(marginal(&figure.name)?);
    }
    let mut table = Table::new(&["kernel", "instructions/op", "vs reference", "expected", "verdict"]);
    let mut good = true;
    for verdict in expected.compare(build, &figures) {
        good &= verdict.is_good();
        table.row(verdict.cells());
    }
    print!("{table}");
    Ok(if good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns every kernel's instructions per operation and its ratio to the reference kernel.
fn count_all() -> io::Result<Vec<Figure>> {
    let mut counted = Vec::new();
    for kernel in kernels::ALL {
        eprintln!("callgrind: {}", kernel.name);
        counted.push((kernel.name, marginal(kernel.name)?));
    }
    let reference = counted.iter().find(|(name, _)| *name == kernels::REFERENCE).map(|&(_, count)| count);
    let Some(reference) = reference.filter(|&count| count > 0.0) else {
        return Err(io::Error::other("the reference kernel has no instruction count"));
    };
    let figure =
        |(name, instructions): (&str, f64)| Figure::new(name, instructions, instructions / reference);
    Ok(counted.into_iter().map(figure).collect())
}

/// Returns the instruction count of one additional operation of `kernel`.
fn marginal(kernel: &str) -> io::Result<f64> {
    let once = instructions(kernel, OPERATIONS)?;
    let twice = instructions(kernel, 2 * OPERATIONS)?;
    Ok(to_f64(twice.saturating_sub(once)) / to_f64(OPERATIONS))
}

/// Runs `kernel` under callgrind and returns the total instruction count.
fn instructions(kernel: &str, operations: u64) -> io::Result<u64> {
    let out = tempfile::NamedTempFile::with_prefix(format!("folio-callgrind-{kernel}-"))?.into_temp_path();
    let output = Command::new("valgrind")
        .arg("--tool=callgrind")
        .arg(format!("--callgrind-out-file={}", out.display()))
        .arg(env::current_exe()?)
        .args(["kernel", kernel, &operations.to_string()])
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "valgrind failed with {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        )));
    }
    let text = fs::read_to_string(&out)?;
    total(&text).ok_or_else(|| io::Error::other(format!("{} has no totals line", out.display())))
}

/// Returns the count on the last `totals:` line of a callgrind output file.
fn total(text: &str) -> Option<u64> {
    let line = text.lines().rev().find_map(|line| line.strip_prefix("totals:"))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_is_read_from_the_end_of_the_file() {
        assert_eq!(total("events: Ir\nfn=(1) main\n7 40\n\ntotals: 12345\n"), Some(12_345));
        assert_eq!(total("events: Ir\n"), None);
    }

    #[test]
    fn every_kernel_runs() {
        for kernel in kernels::ALL {
            (kernel.run)(2_500);
        }
    }

    #[test]
    fn every_kernel_has_a_committed_figure_and_every_figure_a_kernel() {
        let expected = Expected::parse(&fs::read_to_string(expected_path()).unwrap()).unwrap();
        let mut kernels: Vec<&str> = kernels::ALL.iter().map(|kernel| kernel.name).collect();
        kernels.sort_unstable();
        for build in expected::BUILDS {
            assert_eq!(expected.names(build).collect::<Vec<_>>(), kernels, "{build}");
        }
    }
}
