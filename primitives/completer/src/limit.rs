//! The process-wide default depth limit.
//!
//! # Guarantees
//! Every call in a process returns the same limit. Once the limit is cached, a call is one atomic load and
//! does not allocate. No thread waits for another to initialize it.
//!
//! # Protocol
//! A thread that finds `UNREAD` reads the environment variable and tries to store the limit and its source
//! with a compare-and-set. The first store is final, and only that thread warns about a malformed value.
//! `set_depth_limit` takes part in the same race, with its argument in place of the variable.
//!
//! # Orderings
//! All accesses are Relaxed, because the word publishes no other data.
//!
//! # Limits
//! As an exception, this module uses a `std` atomic instead of one from `folio_sync`. A `static` needs a
//! `const` constructor, which `folio_sync` atomics lack under a model checker, and a process-wide value
//! outlives each model execution. Only this module's own model replaces it with a loom atomic.

use std::ffi::OsStr;
use std::io::Write;

use folio_sync::atomic::Ordering;

/// The name of the environment variable that sets the process-wide depth limit.
pub const DEPTH_LIMIT_VARIABLE: &str = "FOLIO_MAX_COMPLETION_DEPTH";

/// The depth limit used if [`DEPTH_LIMIT_VARIABLE`] is unset or malformed.
pub const DEFAULT_DEPTH_LIMIT: u32 = 10;

/// How the process-wide depth limit was determined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DepthLimitSource {
    /// The environment variable is unset, so the limit is [`DEFAULT_DEPTH_LIMIT`].
    Default,
    /// The limit is the value of the environment variable.
    Environment,
    /// The environment variable is zero or negative, so the limit was raised to 1.
    Raised,
    /// The environment variable is not a valid `i32`, so the limit is [`DEFAULT_DEPTH_LIMIT`].
    Malformed,
    /// The limit was given to [`set_depth_limit`].
    Program,
}

/// Returns the depth limit for completers that do not set their own.
///
/// The limit is read from the `FOLIO_MAX_COMPLETION_DEPTH` environment variable on first use and cached for
/// all threads. Defaults to 10.
///
/// The value must be an `i32` with an optional sign, in decimal, hexadecimal (prefix `0x`) or octal (prefix
/// `0` or `0o`). Zero and negative values are treated as 1. A malformed value selects the default and prints
/// one warning to standard error.
///
/// ```
/// assert!(folio_completer::depth_limit() >= 1);
/// ```
pub fn depth_limit() -> u32 {
    process_limit().0
}

/// Sets the process-wide [`depth_limit`], in place of the environment variable. 0 is treated as 1.
///
/// Call this before any completer is built, because the limit cannot change once it has been read.
///
/// # Errors
/// Returns the current limit if it has already been read or set, and differs from `limit`.
///
/// ```standalone_crate
/// assert_eq!(folio_completer::set_depth_limit(4), Ok(()));
/// assert_eq!(folio_completer::set_depth_limit(5), Err(4));
/// assert_eq!(folio_completer::depth_limit(), 4);
/// ```
pub fn set_depth_limit(limit: u32) -> Result<(), u32> {
    let limit = limit.max(1);
    let word = pack(limit, DepthLimitSource::Program);

    // Relaxed, also on failure: the word publishes no other data.
    match LIMIT.compare_exchange(UNREAD, word, Ordering::Relaxed, Ordering::Relaxed).map_err(unpack) {
        Err((current, _)) if current != limit => Err(current),
        _ => Ok(()),
    }
}

/// Returns how [`depth_limit`] was determined.
pub fn depth_limit_source() -> DepthLimitSource {
    process_limit().1
}

/// The value of `LIMIT` before initialization. [`pack`] never returns it.
const UNREAD: u64 = 0;

/// The cached limit and source, encoded by [`pack`].
#[cfg(not(all(test, loom)))]
#[allow(
    clippy::disallowed_types,
    reason = "a static needs a const constructor, which `folio_sync` atomics lack under a model checker"
)]
static LIMIT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(UNREAD);

#[cfg(all(test, loom))]
folio_sync::__private::loom::lazy_static! {
    static ref LIMIT: folio_sync::atomic::AtomicU64 = folio_sync::atomic::AtomicU64::new(UNREAD);
}

fn process_limit() -> (u32, DepthLimitSource) {
    // Relaxed: the word publishes no other data.
    match LIMIT.load(Ordering::Relaxed) {
        UNREAD => init_from_environment(),
        word => unpack(word),
    }
}

/// Initializes `LIMIT` from the environment and returns the cached limit and source.
///
/// If threads race, the first store wins, and only that thread warns about a malformed value.
#[cold]
fn init_from_environment() -> (u32, DepthLimitSource) {
    let value = std::env::var_os(DEPTH_LIMIT_VARIABLE);
    let (limit, source) = interpret(value.as_deref());

    // Relaxed, also on failure: the word publishes no other data.
    if let Err(first) =
        LIMIT.compare_exchange(UNREAD, pack(limit, source), Ordering::Relaxed, Ordering::Relaxed)
    {
        return unpack(first);
    }

    if source == DepthLimitSource::Malformed {
        let value = value.unwrap_or_default();
        // Ignore write errors. `depth_limit_source` still reports that the value is malformed.
        let _ignored = writeln!(
            std::io::stderr(),
            "{DEPTH_LIMIT_VARIABLE}: `{}` is not a valid i32; using a depth limit of {limit}",
            value.display()
        );
    }

    (limit, source)
}

/// Encodes `source` in the lowest three bits and the non-zero `limit` above them.
fn pack(limit: u32, source: DepthLimitSource) -> u64 {
    let source = match source {
        DepthLimitSource::Default => 0,
        DepthLimitSource::Environment => 1,
        DepthLimitSource::Raised => 2,
        DepthLimitSource::Malformed => 3,
        DepthLimitSource::Program => 4,
    };
    (u64::from(limit) << 3) | source
}

fn unpack(word: u64) -> (u32, DepthLimitSource) {
    let source = match word & 7 {
        0 => DepthLimitSource::Default,
        1 => DepthLimitSource::Environment,
        2 => DepthLimitSource::Raised,
        3 => DepthLimitSource::Malformed,
        _ => DepthLimitSource::Program,
    };
    (u32::try_from(word >> 3).expect("the packed limit fits in a u32"), source)
}

fn interpret(value: Option<&OsStr>) -> (u32, DepthLimitSource) {
    let Some(value) = value else { return (DEFAULT_DEPTH_LIMIT, DepthLimitSource::Default) };
    match value.to_str().and_then(parse) {
        None => (DEFAULT_DEPTH_LIMIT, DepthLimitSource::Malformed),
        Some(number) => match u32::try_from(number) {
            Ok(limit) if limit > 0 => (limit, DepthLimitSource::Environment),
            _ => (1, DepthLimitSource::Raised),
        },
    }
}

/// Parses a decimal, hexadecimal or octal `i32`. Returns `None` if `text` is malformed or out of range.
fn parse(text: &str) -> Option<i32> {
    let (negative, unsigned) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };

    let (digits, radix) = if let Some(digits) = strip_either(unsigned, "0x", "0X") {
        (digits, 16)
    } else if let Some(digits) = strip_either(unsigned, "0o", "0O") {
        (digits, 8)
    } else if unsigned.len() > 1 && unsigned.starts_with('0') {
        (&unsigned[1..], 8)
    } else {
        (unsigned, 10)
    };

    // `from_str_radix` would accept a second sign.
    if !digits.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        return None;
    }

    let magnitude = i64::from_str_radix(digits, radix).ok()?;
    i32::try_from(if negative { -magnitude } else { magnitude }).ok()
}

fn strip_either<'a>(text: &'a str, one: &str, other: &str) -> Option<&'a str> {
    text.strip_prefix(one).or_else(|| text.strip_prefix(other))
}

#[cfg(test)]
mod tests;
