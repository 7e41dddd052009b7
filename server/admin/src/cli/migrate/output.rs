//! Writes the lines of a report. A name in a line can neither control the terminal nor start a line of its own.

use std::cell::Cell;
use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use super::api::{Error, Result};
use crate::cli::Escaped;

pub(in crate::cli) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

fn write_line(output: impl Write, line: &str) -> io::Result<()> {
    writeln!(Escaped(output), "{}", line.replace('\n', "\\n"))
}

pub(in crate::cli) fn print_progress(line: &str) {
    let _written = write_line(io::stderr(), line);
}

/// Standard output. A failed write does not interrupt the changes, and is reported at the end.
#[derive(Default)]
pub(in crate::cli) struct Output {
    error: Cell<Option<io::Error>>,
}

impl Output {
    pub(in crate::cli) fn print(&self, line: &str) {
        if let Err(error) = write_line(io::stdout(), line) {
            self.error.set(Some(error));
        }
    }

    pub(in crate::cli) fn line(&self, label: &str, subject: impl Display, text: impl Display) {
        self.print(&format!("{label:<8} {subject}: {text}"));
    }

    pub(in crate::cli) fn finish(&self) -> Result<()> {
        match self.error.take().filter(|error| error.kind() != io::ErrorKind::BrokenPipe) {
            Some(error) => Err(Error::new(format!("cannot write to standard output: {error}"))),
            None => Ok(()),
        }
    }
}
