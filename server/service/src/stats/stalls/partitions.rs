//! Combines the reasons of a topic's partitions. They are JSON, because they may come from other brokers.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// The maximum number of different messages that are retained for each code.
const MAX_MESSAGES: usize = 3;
/// The maximum number of partitions that one message names.
const MAX_NAMED: usize = 8;

/// Names the partitions with `indexes`, which must not be empty.
fn name(indexes: &[usize]) -> String {
    let mut items: Vec<_> = indexes.iter().take(MAX_NAMED).map(ToString::to_string).collect();
    items.extend((indexes.len() > MAX_NAMED).then(|| format!("{} more", indexes.len() - MAX_NAMED)));
    let last = items.pop().unwrap_or_default();
    if items.is_empty() {
        format!("Partition {last}")
    } else {
        format!("Each of partitions {} and {last}", items.join(", "))
    }
}

/// The partitions that have one code.
#[derive(Default)]
struct Group<'a> {
    by_message: Vec<(&'a str, Vec<usize>)>,
    /// Those whose message is not retained.
    others: Vec<usize>,
}

/// Returns one array of reasons from those that `select` finds in each partition, in the order of their indexes.
pub(in crate::stats) fn merge_partitions(partitions: &[Value], select: impl Fn(&Value) -> &Value) -> Value {
    let mut groups = BTreeMap::<_, Group<'_>>::new();
    for (index, reasons) in partitions.iter().map(select).enumerate() {
        for reason in reasons.as_array().into_iter().flatten() {
            let (Some(code), Some(message)) = (reason["code"].as_str(), reason["message"].as_str()) else {
                continue;
            };
            let Group { by_message, others } = groups.entry(code).or_default();
            match by_message.iter().position(|(known, _)| *known == message) {
                Some(found) => by_message[found].1.push(index),
                None if by_message.len() < MAX_MESSAGES => by_message.push((message, vec![index])),
                None => others.push(index),
            }
        }
    }
    let reasons = groups.into_iter().flat_map(|(code, Group { mut by_message, others })| {
        if !others.is_empty() {
            by_message.push(("The same reason, with other details in each partition's statistics.", others));
        }
        let reason = move |(message, indexes): (_, Vec<_>)| {
            json!({ "code": code, "message": format!("{}: {message}", name(&indexes)) })
        };
        by_message.into_iter().map(reason)
    });
    reasons.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_messages_are_merged_and_the_result_is_bounded() {
        let reason = |code: &str, message: &str| json!({ "code": code, "message": message });
        let mut partitions: Vec<_> = (0..1_000)
            .map(|index| json!([reason("a", "Same."), reason("b", &format!("{index}."))]))
            .collect();
        (partitions[1], partitions[2]) = (Value::Null, json!([reason("b", "0.")]));
        let others = "Each of partitions 5, 6, 7, 8, 9, 10, 11, 12 and 987 more: The same reason, with other details \
                      in each partition's statistics.";
        let expected = json!([
            reason("a", "Each of partitions 0, 3, 4, 5, 6, 7, 8, 9 and 990 more: Same."),
            reason("b", "Each of partitions 0 and 2: 0."),
            reason("b", "Partition 3: 3."),
            reason("b", "Partition 4: 4."),
            reason("b", others),
        ]);
        assert_eq!(merge_partitions(&partitions, |reasons| reasons), expected);
    }
}
