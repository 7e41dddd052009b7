//! A consume-and-produce loop through aborts, unloads, and crashes after each possible metadata commit.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use folio_broker::client::{Consumer, Producer};
use folio_broker::{Error, TopicOptions};
use folio_test_support::{Random, count};

use crate::helpers::{MINUTE, SECOND, payloads};
use crate::support::node::TestNode;

const INPUTS: u32 = 30;
const OUTPUTS: [&str; 2] = ["debits", "credits"];

/// Processes a few inputs in one transaction. Returns `true` if it has committed.
async fn process(
    node: &TestNode,
    inputs: &Consumer,
    outputs: &[Producer],
    random: &mut Random,
) -> Result<bool, Error> {
    let transaction = node.broker.transaction().await?;
    let is_cumulative =
        inputs.subscription().is_some_and(|found| found.properties().contains_key("cumulative"));
    for _ in 0..=random.below(3) {
        let Some(input) = inputs.receive_timeout(SECOND).await? else { break };
        if is_cumulative {
            inputs.acknowledge_up_to_in(&transaction, &input)?;
        } else {
            inputs.acknowledge_in(&transaction, &input)?;
        }
        for output in outputs {
            output.message(input.payload.clone()).transaction(&transaction).enqueue().await?;
        }
        if random.below(8) == 0 {
            node.broker.unload_topic(["orders", OUTPUTS[0]][random.below(2)]).await?;
        }
    }
    match random.below(6) {
        0 => transaction.abort().await.map(|()| false),
        1 => Ok(false),
        _ => transaction.commit().await.map(|()| true),
    }
}

/// Runs a worker until the inputs are used up, or it fails or stalls. Returns its number of commits.
fn work(node: &TestNode, seed: u64, random: &mut Random) -> usize {
    let builder = node.broker.consumer("orders", "billing");
    let inputs = node.ok(if seed.is_multiple_of(3) { builder.shared() } else { builder });
    let outputs = OUTPUTS.map(|topic| node.ok(node.broker.producer(topic)));
    *node.commits_left.lock() = random.below(60);
    let mut commits = 0;
    while *node.commits_left.lock() > 0 {
        let mut step = pin!(process(node, &inputs, &outputs, random));
        let result = (0..100).find_map(|_| {
            let Poll::Ready(result) = node.poll(step.as_mut()) else {
                node.advance(SECOND / 10);
                return None;
            };
            Some(result)
        });
        commits += usize::from(matches!(result, Some(Ok(true))));
    }
    commits
}

#[test]
#[ignore = "slow"]
fn each_input_yields_one_output_on_each_topic() {
    let (mut crashes, mut commits) = (0, 0);
    for seed in 0..count("FOLIO_SEEDS", 30, 600) {
        let mut options = TopicOptions::default();
        let mut random = Random::new(seed);
        (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (4, Duration::ZERO);
        let mut node = TestNode::built(options);
        let label = (seed % 3 == 1).then(|| ("cumulative".to_owned(), String::new()));
        let inputs = node.consumer();
        inputs.subscription().unwrap().set_properties(&label.into_iter().collect()).unwrap();
        node.ok(inputs.close());
        for topic in OUTPUTS {
            node.ok(node.broker.consumer(topic, "audit"));
        }
        node.send_numbers(&node.producer(), 0..INPUTS);
        while node.topic().subscriptions()[0].backlog > 0 {
            commits += work(&node, seed, &mut random);
            node = node.next_at_same_time();
            // Long enough for records to be forgotten while their topics are closed.
            node.pass(MINUTE * 8 * u32::from(random.below(3) == 0), MINUTE);
            crashes += 1;
            assert!(crashes < 1_000 * (seed + 1), "seed {seed} makes no progress");
        }
        for topic in OUTPUTS {
            let received = payloads(&node.available(&node.ok(node.broker.consumer(topic, "audit"))));
            let mut numbers: Vec<u32> = received.iter().map(|text| text.parse().unwrap()).collect();
            numbers.sort_unstable();
            assert_eq!(numbers, (0..INPUTS).collect::<Vec<_>>(), "seed {seed}, {topic}");
        }
        node.pass(MINUTE * 10, MINUTE);
        assert_eq!(node.records(), 0, "seed {seed}");
    }
    assert!(crashes > 100 && commits > 100, "{crashes} crashes, {commits} commits");
}
