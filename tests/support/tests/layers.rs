//! Checks that the modules of the larger crates import only from lower layers.

use std::fs;
use std::io;
use std::path::Path;

/// Layers from the bottom up. Modules joined by `+` form one unit and may import each other.
const BROKER: &str = "error util < consumer memory < options < stall < snapshot transaction \
                      < backlog delivery_limits publish_time < publish dispatch replicate \
                      < compact subscription < topic < broker < client < compat unstable lib";
const EXECUTOR: &str = "delegate failure frame inline pacing budget < waiter < progress < models \
                        < queue signal < delay line < shared < settings producer pool \
                        < adapters channel handler < serial < lib";
const RANGE_CACHE: &str = "bits entry near options size weigh < generations page range < error history \
                           < index < ranking < overhead < budget < core < edge truncate < eviction \
                           < registration < insert < inserter < log < cache < lib";
const LEDGER: &str = "backoff entry encoding payload tail < storage < error storage_reader < future < append \
                      < managed+cursor < catalog < inspect < repair < directory main_error < compat unstable lib";
const LOG: &str = "position done encoding failures task wait < future < storage < wal < unstable lib";
const SERVICE: &str = "error refusal limits transport util < memory names transient < catalog \
                       < policy security < config < cluster schema < topics < replication stats < service \
                       < lib";
const NET: &str = "connection linger pipe < relay < socket < accept < websocket < lib";
const ADMIN: &str = "admin cli < lib";
const SERVER: &str = "server+builder < import repair < lib";
const CLUSTER: &str = "kv objects < error < census threads options < etcd s3 identity metadata < losses \
                       < log < cluster+builder < lock ownership repair < import < test_util < server_tests \
                       < simulation < lib";

/// Returns the level and the unit of a top-level module.
fn locate<'a>(layers: &'a str, module: &str) -> Option<(usize, &'a str)> {
    let units = layers.split('<').enumerate();
    let mut units = units.flat_map(|(level, layer)| layer.split_whitespace().map(move |unit| (level, unit)));
    units.find(|(_, unit)| unit.split('+').any(|name| name == module))
}

/// Returns the lines of `source` with a `crate::` path that `module` must not use.
///
/// Paths through the crate root's re-exports are reported too, because they hide the layer.
fn violations<'a>(layers: &str, module: &str, source: &'a str) -> Vec<&'a str> {
    let own = locate(layers, module).unwrap_or_else(|| panic!("add module `{module}` to a layer"));
    let is_allowed = |path: &str| {
        let target = path.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next();
        target.and_then(|target| locate(layers, target)).is_some_and(|other| other == own || other.0 < own.0)
    };
    let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.filter(|line| !line.split("crate::").skip(1).all(is_allowed)).collect()
}

fn check_path(layers: &str, module: &str, path: &Path) -> io::Result<()> {
    // A unit test may start a whole server or cluster, and a loom model may use its crate as a whole.
    if path.file_stem().is_some_and(|name| name == "tests" || name == "models") {
        return Ok(());
    }
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| check_path(layers, module, &entry?.path()));
    }
    assert_eq!(violations(layers, module, &fs::read_to_string(path)?), [""; 0], "in {}", path.display());
    Ok(())
}

#[test]
fn modules_import_only_from_lower_layers() -> io::Result<()> {
    for (sources, layers) in [
        ("../../broker/src", BROKER),
        ("../../primitives/executor/src", EXECUTOR),
        ("../../primitives/range-cache/src", RANGE_CACHE),
        ("../../ledger/src", LEDGER),
        ("../../log/src", LOG),
        ("../../server/service/src", SERVICE),
        ("../../server/net/src", NET),
        ("../../server/admin/src", ADMIN),
        ("../../server/src", SERVER),
        ("../../cluster/src", CLUSTER),
    ] {
        for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(sources))? {
            let path = entry?.path();
            let module = path.file_stem().unwrap_or_default().to_string_lossy();
            // The binaries use the crate as a whole.
            if module != "bin" && !module.starts_with('.') {
                check_path(layers, &module, &path)?;
            }
        }
    }
    Ok(())
}

#[test]
fn upward_and_sideways_imports_are_reported() {
    let rejected = ["use crate::topic::Topic;", "use crate::dispatch::FLOW;", "use crate::{Topic};"];
    let source = rejected.join("\n") + "\nuse crate::error::A;\nuse crate::publish::B;\n/// [`crate::Topic`]";
    assert_eq!(violations(BROKER, "publish", &source), rejected);
}
