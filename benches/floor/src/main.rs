//! The floors of `benches/pulsar/compare`: a server that only forwards, and a raw sync loop.
#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "benchmarks are not model-checked, so they use std clocks"
)]

mod consumer;
mod forward;
mod probe;
mod socket;
mod stream;
mod sync;

use std::error::Error;
use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

const USAGE: &str = "usage: folio-benches-floor forward ADDRESS [TLS_ADDRESS CERTIFICATE KEY]
       folio-benches-floor buffered|direct DIRECTORY BYTES_PER_SYNC INTERVAL_MICROS MILLIS
       folio-benches-floor probe DIRECTORY MILLIS";

fn parse<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T, String> {
    text.parse().map_err(|error| format!("{name} `{text}`: {error}"))
}

fn run(arguments: &[&str]) -> Result<(), Box<dyn Error>> {
    match *arguments {
        ["forward", address] => Ok(forward::serve(parse("ADDRESS", address)?, None)?),
        ["forward", address, tls_address, certificate, key] => {
            let config = stream::tls_config(Path::new(certificate), Path::new(key))?;
            Ok(forward::serve(
                parse("ADDRESS", address)?,
                Some((parse("TLS_ADDRESS", tls_address)?, config)),
            )?)
        }
        [mode @ ("buffered" | "direct"), directory, bytes, interval, millis] => {
            let bytes = parse("BYTES_PER_SYNC", bytes)?;
            let interval = Duration::from_micros(parse::<u32>("INTERVAL_MICROS", interval)?.into());
            let time = Duration::from_millis(parse("MILLIS", millis)?);
            let report = sync::measure(Path::new(directory), mode == "direct", bytes, interval, time);
            println!("{}", report.map_err(|error| format!("{directory}: {error}"))?);
            Ok(())
        }
        ["probe", directory, millis] => {
            let report =
                probe::measure(Path::new(directory), Duration::from_millis(parse("MILLIS", millis)?));
            println!("{}", report.map_err(|error| format!("{directory}: {error}"))?);
            Ok(())
        }
        _ => Err(USAGE.into()),
    }
}

fn main() -> ExitCode {
    let arguments: Vec<_> =
        std::env::args_os().skip(1).map(|text| text.to_string_lossy().into_owned()).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}
