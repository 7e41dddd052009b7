//! Runs random operations on three clusters, and checks that none acknowledges a message that nobody has consumed.
//!
//! `FOLIO_FIRST_SEED` and `FOLIO_SEEDS` select the seeds. A seed fixes the operations, but not their timing.

use std::collections::BTreeSet;
use std::time::Duration;

use folio_cluster::test_util::MemoryEngines;
use folio_test_support::{Random, count, env_number, wait_until};
use folio_wire::message;
use folio_wire::protocol::command;

use super::site::{Site, acknowledge, close, connect, mesh};

const STEPS: usize = 120;
const DAMAGED_KEY: &[u8] = b"(damaged)";
const RESTRICTIONS: [&[&str]; 4] = [&["__local__"], &["us"], &["eu"], &["asia"]];

struct World {
    sites: [Site; 3],
    random: Random,
    letters: std::ops::RangeFrom<char>,
    consumed: BTreeSet<char>,
    /// The messages that an operator has skipped or expired, in each site.
    skipped: [BTreeSet<char>; 3],
    /// Whether an update may have created the site's subscription, which then starts where the sender's does.
    is_recreated: [bool; 3],
}

impl World {
    fn letters(&mut self, count: usize) -> String {
        self.letters.by_ref().take(count).collect()
    }

    /// Acknowledges `count` messages of a backlog, after leaving a hole of `hole` messages.
    fn consume(&mut self, index: usize, hole: usize, count: usize) {
        let mut consumer = self.sites[index].consumer();
        let backlog = self.sites[index].messages().into_iter().filter(|message| !message.is_acked);

        let mut ids = Vec::new();
        for stored in backlog.skip(hole).take(count) {
            self.consumed.insert(stored.letter);
            ids.push(message!(command::MessageId {
                ledger: stored.position.ledger,
                entry: stored.position.entry
            }));
        }
        acknowledge(&mut consumer, ids);
        close(consumer);
    }

    fn step(&mut self) {
        let index = self.random.below(3_usize);
        let count = 1 + self.random.below(3_usize);
        let letters = self.letters(count);
        let site = &mut self.sites[index];
        if !site.is_running() {
            return site.start();
        }

        let operation = self.random.below(42_u32);
        println!("{}: operation {operation} with {letters}", site.name);
        match operation {
            0 | 1 => site.stop(),
            2 => site.back_up(),
            3 => site.restore(),
            4 => site.restore_with_new_ids(),
            5 => site.repair(),
            6 => {
                site.recreate_topic();
                self.is_recreated[index] = true;
            }
            7 if site.subscription().is_some() => site.admin("POST", "/resetcursor", r#""earliest""#),
            8 if site.subscription().is_some() => {
                site.admin("POST", "/skip_all", "");
                self.skipped[index].extend(site.messages().iter().map(|message| message.letter));
            }
            9 if site.subscription().is_some() => {
                // The request must name a message, and the topic may have none.
                site.publish_with(&letters, |metadata| metadata.set_replicate_to(RESTRICTIONS[0]));
                let last = site.messages().last().unwrap().position;
                let id = serde_json::json!({ "ledgerId": last.ledger, "entryId": last.entry });
                site.admin("POST", "/expireMessages", &id.to_string());
                self.skipped[index].extend(site.messages().iter().map(|message| message.letter));
            }
            10 => {
                // Another site loses the copy, so that the origin must retain the message.
                site.publish_with(&letters, |metadata| metadata.partition_key = Some(DAMAGED_KEY));
                std::thread::sleep(Duration::from_millis(100));
                let other = &mut self.sites[(index + 1) % 3];
                other.damage(DAMAGED_KEY);
                other.repair();
            }
            11..=14 => {
                let clusters = self.random.pick(RESTRICTIONS).unwrap();
                site.publish_with(&letters, |metadata| metadata.set_replicate_to(clusters));
            }
            15 => self.consume(index, 1, count),
            // Most consumers stay in one cluster, so that the others retain messages which it has never had.
            16 => self.consume(index, 0, count),
            17..=25 if self.sites[0].is_running() => self.consume(0, 0, 2 * count),
            26..=30 => std::thread::sleep(Duration::from_millis(100)),
            _ => self.sites[index].publish(&letters),
        }
    }

    fn check(&self) {
        for (index, site) in self.sites.iter().enumerate().filter(|(_, site)| site.is_running()) {
            let skipped =
                if self.is_recreated[index] { &self.skipped[..] } else { &self.skipped[index..=index] };
            for message in site.messages().iter().filter(|message| message.is_acked) {
                let letter = message.letter;
                let is_explained = skipped.iter().chain([&self.consumed]).any(|set| set.contains(&letter));
                assert!(is_explained, "{} has skipped {letter} at {}", site.name, message.position);
            }
        }
    }

    /// Checks that all clusters follow the first one again, for the messages of every origin.
    fn finish(&mut self) {
        self.sites.iter_mut().filter(|site| !site.is_running()).for_each(Site::start);
        let last = self.letters(3);
        for (site, letter) in self.sites.iter().zip(last.chars()) {
            site.share(&letter.to_string());
        }

        self.consume(0, 0, usize::MAX);
        for site in &self.sites {
            wait_until("the last update arrives", || {
                !site.backlog().contains(|letter| last.contains(letter))
            });
        }
        self.check();
    }
}

fn run(start: fn() -> [Site; 3]) {
    for seed in (env_number("FOLIO_FIRST_SEED").unwrap_or(1)..).take(count("FOLIO_SEEDS", 1, 30)) {
        println!("seed {seed}");
        let mut world = World {
            sites: start(),
            random: Random::split_mix(seed),
            letters: '\u{100}'..,
            consumed: BTreeSet::new(),
            skipped: Default::default(),
            is_recreated: [false; 3],
        };
        for site in &mut world.sites {
            close(site.consumer());
            site.back_up();
        }

        for _ in 0..STEPS {
            world.step();
            world.check();
        }
        world.finish();
    }
}

#[test]
#[ignore = "slow"]
fn no_cluster_skips_a_message() {
    run(|| mesh(["us", "eu", "asia"]));
}

#[test]
#[ignore = "slow"]
fn no_cluster_skips_a_message_when_the_consumers_use_object_storage() {
    run(|| {
        connect([Site::with_engines("us", Some(MemoryEngines::new())), Site::new("eu"), Site::new("asia")])
    });
}
