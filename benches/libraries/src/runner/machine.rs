//! Describes the hardware in reports.

use std::fs;
use std::thread;

/// Returns the number of available CPUs and their model, formatted as `COUNT x MODEL`.
pub fn machine() -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let count = thread::available_parallelism().map_or(1, usize::from);
    format!("{count} x {}", model_name(&cpuinfo).unwrap_or("unknown processor"))
}

fn model_name(cpuinfo: &str) -> Option<&str> {
    let line = cpuinfo.lines().find(|line| line.starts_with("model name"))?;
    line.split_once(':').map(|(_, name)| name.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_name_is_parsed_from_cpuinfo_if_present() {
        let cpuinfo = "processor\t: 0\nmodel name\t: Some CPU @ 1.0GHz\nflags\t: a b\n";
        assert_eq!(model_name(cpuinfo), Some("Some CPU @ 1.0GHz"));
        assert_eq!(model_name("processor\t: 0\n"), None);
    }
}
