//! Applies random operations to one `folio serve` process or a cluster of two, and compares that with
//! a [model](state::Model).
//!
//! The test checks that:
//!
//! - a message that has a receipt, and that no policy may have dropped, is delivered to each subscription,
//!   in order where the subscription's type promises that, and to the remote cluster;
//! - an acknowledged message is redelivered only after a seek, or after a crash if it had no receipt;
//! - [concurrent consumers](workers) of partly acknowledged batches lose no message, and commit none twice;
//! - after any history, a consumer with permits receives a new message;
//! - a [compacted read](compaction) has the last value of each key;
//! - a [transaction](transactions) has one outcome on all topics, and nothing uncommitted is ever shown;
//! - [WebSocket sessions](websocket) get the same messages, also across an unload;
//! - the catalogue equals the model;
//! - after everything is deleted, a data directory has no topic and no entry.
//!
//! To add an operation, write a function and list it in [`OPERATIONS`]. It changes the server and the model
//! alike, and returns `None` if it does not apply to the current state.
//!
//! A seed fixes the server's settings and the random choices. What those select from can depend on timing,
//! such as the messages that a consumer has received, so a failure prints the operations that ran.
//! `FOLIO_SEED` runs one seed. Otherwise, `FOLIO_SEEDS` sets their number and `FOLIO_FIRST_SEED` the first.
//! `FOLIO_BIN` names another binary. To narrow a failure down, list operations to leave out in `FOLIO_OMIT`,
//! separated by commas.

mod admission;
mod ages;
mod backup;
mod browse;
mod catalog;
mod cluster;
mod compaction;
mod consumer;
mod consuming;
mod delivery;
mod disasters;
mod dynamic;
mod expiry;
mod failback;
mod import;
mod key_ranges;
mod lifecycle;
mod link;
mod memory;
mod migration;
mod process;
mod properties;
mod proxies;
mod publishing;
mod relay;
mod replication;
mod settings;
mod shedding;
mod state;
mod subscriptions;
mod tools;
mod topics;
mod transactions;
mod watchers;
mod websocket;
mod workers;
mod world;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::thread;

use folio_test_support::{count, env_number};

use self::world::World;

type Operation = fn(&mut World) -> Option<()>;

/// The name, the relative frequency and the function of each operation.
const OPERATIONS: &[(&str, usize, Operation)] = &[
    ("publish", 24, publishing::publish),
    ("interrupted publish", 5, publishing::publish_interrupted),
    ("resend", 4, publishing::resend),
    ("publish over quota", 2, publishing::publish_over_quota),
    ("evict by age", 5, ages::evict),
    ("refuse by age", 4, ages::refuse),
    ("close producer", 2, publishing::close),
    ("subscribe", 14, consuming::subscribe),
    ("open reader", 4, consuming::open_reader),
    ("receive", 16, consuming::receive),
    ("acknowledge", 10, consuming::acknowledge),
    ("negative ack", 5, consuming::redeliver),
    ("seek", 4, consuming::seek),
    ("hang", 3, consuming::hang),
    ("close consumer", 3, consuming::close),
    ("unsubscribe", 1, consuming::unsubscribe),
    ("drain", 7, consuming::drain_one),
    ("create subscription", 3, subscriptions::create),
    ("peek", 3, subscriptions::peek),
    ("delete subscription", 1, subscriptions::delete),
    ("skip", 6, subscriptions::skip),
    ("acknowledge entry", 6, migration::acknowledge_entry),
    ("list entries that are not copies", 3, migration::list_others),
    ("list policy names", 2, migration::list_policy_names),
    ("expire", 3, subscriptions::expire),
    ("reset", 3, subscriptions::reset),
    ("set subscription properties", 4, properties::set_of_subscription),
    ("create topic", 4, topics::create),
    ("add partitions", 1, topics::grow),
    ("delete topic", 2, topics::delete),
    ("watch topics", 2, watchers::watch),
    ("unload", 3, topics::unload),
    ("truncate", 2, subscriptions::truncate),
    ("terminate", 1, topics::terminate),
    ("check trimming", 3, topics::check_trimming),
    ("read key ranges", 3, key_ranges::read),
    ("browse", 4, browse::browse),
    ("analyze backlog", 4, tools::analyze_backlog),
    ("trim", 2, tools::trim),
    ("grant on topics", 1, tools::grant_on_topics),
    ("compact", 7, compaction::compact),
    ("change compaction threshold", 2, compaction::change_threshold),
    ("drop compacted values", 1, compaction::drop_values),
    ("read compacted", 7, compaction::read),
    ("consume compacted", 3, compaction::consume),
    ("transact", 6, transactions::transact),
    ("transact on a reader", 3, transactions::transact_on_reader),
    ("process batches concurrently", 3, workers::process_batches),
    ("use non-persistent topic", 1, topics::use_non_persistent),
    ("consume over WebSocket", 4, websocket::consume),
    ("read over WebSocket", 3, websocket::read),
    ("publish over HTTP", 2, websocket::publish),
    ("change setting", 12, settings::change),
    ("change dynamic setting", 4, dynamic::change),
    ("change admission", 4, admission::change),
    ("reach limits", 4, admission::reach_limits),
    ("exhaust memory", 2, memory::exhaust),
    ("fill catalogue", 2, memory::fill_catalogue),
    ("stall consumers", 2, memory::stall_consumers),
    ("decompress for many sessions", 2, memory::decompress_for_many_sessions),
    ("change delivery policy", 6, delivery::change),
    ("change expiry policy", 4, expiry::change),
    ("delete inactive topic", 1, expiry::delete_inactive),
    ("create namespace", 2, catalog::create_namespace),
    ("set namespace property", 2, properties::set_of_namespace),
    ("delete namespace", 1, catalog::delete_namespace),
    ("update tenant", 1, catalog::update_tenant),
    ("list through a proxy", 2, proxies::list_topics),
    ("check catalogue", 2, catalog::check),
    ("stop", 2, lifecycle::stop),
    ("crash", 3, lifecycle::crash),
    ("stop remote", 2, replication::interrupt_remote),
    ("failback needs", 4, failback::check_needs),
    ("check remote", 2, replication::check_remote),
];

/// On a cluster, these replace the operations on a data directory.
const CLUSTER_OPERATIONS: &[(&str, usize, Operation)] = &[
    ("move bundle", 8, cluster::move_bundle),
    ("publish and read through a relay", 8, relay::publish_and_read),
    ("fail over", 3, cluster::fail_over),
    ("fail over at a full budget", 2, memory::fail_over_while_exhausted),
    ("repair cluster", 2, disasters::repair),
    ("repair outdated etcd", 4, disasters::repair_outdated),
    ("shed load", 1, shedding::shed_load),
];

const DIRECTORY_OPERATIONS: &[(&str, usize, Operation)] = &[
    ("repair", 2, lifecycle::repair),
    ("archive", 1, lifecycle::archive),
    ("damage a record", 1, lifecycle::damage_record),
    ("back up", 2, lifecycle::back_up),
    ("back up while running", 4, backup::back_up),
    ("restore", 2, lifecycle::restore),
];

const STEPS: u64 = 200;

/// The number of seeds that run at once on data directories. A seed spends much of its time waiting for syncs.
const CONCURRENT_SEEDS: usize = 4;

/// How often each operation was applied.
type Counts = BTreeMap<&'static str, u64>;

fn run(
    world: &mut World,
    operations: &[(&'static str, usize, Operation)],
    counts: &Mutex<Counts>,
    imports: bool,
) {
    // Each seed omits some of the rarer operations, so that states which they would reset can build up.
    let enabled = operations.iter().filter(|(_, weight, _)| *weight > 5 || !world.random.one_in(5));
    let enabled: Vec<_> = enabled.flat_map(|operation| vec![operation; operation.1]).collect();
    let omitted = std::env::var("FOLIO_OMIT").unwrap_or_default();
    cluster::start_peer(world);
    catalog::set_up(world);
    for step in 0..STEPS {
        world.next_step();
        if imports && step == STEPS / 2 {
            import::import(world);
        }
        let (name, _, operation) = world.random.pick(&enabled).unwrap();
        if world.cluster.is_none() && CLUSTER_OPERATIONS.iter().any(|(listed, ..)| listed == name) {
            continue;
        }
        if !omitted.split(',').any(|omitted| omitted == *name) && operation(world).is_some() {
            *counts.lock().unwrap().entry(name).or_default() += 1;
        }
    }
    world.next_step();
    catalog::check(world);
    settings::stop_dropping(world);
    for (log, subscription) in world.model.subscriptions() {
        consuming::drain(world, &log, &subscription);
    }
    replication::check_remote(world);
    catalog::delete_all(world);
    if world.cluster.is_none() {
        lifecycle::check_store_is_empty(world);
    }
}

#[test]
fn the_server_matches_the_model() {
    run_seeds(false);
}

#[test]
#[ignore = "needs servers; run it with `ci/cluster model`"]
fn a_cluster_matches_the_model() {
    run_seeds(true);
}

fn run_seeds(is_cluster: bool) {
    let operations =
        [OPERATIONS, if is_cluster { CLUSTER_OPERATIONS } else { DIRECTORY_OPERATIONS }].concat();
    let first = env_number::<u64>("FOLIO_FIRST_SEED").unwrap_or(0);
    let seeds = match env_number::<u64>("FOLIO_SEED") {
        Some(seed) => seed..seed + 1,
        None => first..first + count("FOLIO_SEEDS", if is_cluster { 4 } else { 1 }, 20),
    };

    let counts = Mutex::new(Counts::new());
    let fails = |&seed: &u64| {
        let imports = is_cluster && import::begins_on_one_server(seed);
        let mut world = World::new(seed, is_cluster && !imports);
        let result = catch_unwind(AssertUnwindSafe(|| run(&mut world, &operations, &counts, imports)));
        if result.is_err() {
            println!("{}\nreplay it with FOLIO_SEED={seed}\n", world.report());
        }
        result.is_err()
    };

    // Clusters share one etcd and one object store, where the load of other seeds could make a lease expire.
    let threads = if is_cluster { 1 } else { CONCURRENT_SEEDS };
    let failed = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for offset in 0..threads {
            let share = seeds.clone().skip(offset).step_by(threads);
            scope.spawn(|| {
                for seed in share.filter(fails) {
                    failed.lock().unwrap().push(seed);
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");

    let counts = counts.into_inner().unwrap();
    println!("{counts:?}");
    let minimum = (seeds.end - seeds.start) / 20;
    for (name, ..) in operations {
        assert!(counts.get(name).copied().unwrap_or(0) >= minimum, "`{name}` ran fewer than {minimum} times");
    }
}
