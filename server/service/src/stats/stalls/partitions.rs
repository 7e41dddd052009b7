//! Combines the reasons of a topic's partitions. They are JSON, because they may come from other brokers.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// The maximum number of different messages that are retained for each code.
const MAX_MESSAGES: usize = 3;
/// The maximum number of partitions that one message names.
const MAX_NAMED: usize = 8;

/// Names the partitions with `indexes`, which must not be empty.
fn name_partitions(indexes: &[usize]) -> String {
    let mut items: Vec<_> = indexes.iter().take(MAX_NAMED).map(ToString::to_string).collect();
    if indexes.len() > MAX_NAMED {
        items.push(format!("{} more", indexes.len() - MAX_NAMED));
    }

    let last = items.pop().unwrap_or_default();
    if items.is_empty() {
        format!("Partition {last}")
    } else {
        format!("Each of partitions {} and {last}", items.join(", "))
    }
}

/// The partitions that report the same message.
struct SameMessage {
    message: String,
    indexes: Vec<usize>,
}

/// The partitions that report the same code.
#[derive(Default)]
struct Group {
    by_message: Vec<SameMessage>,
    /// The partitions whose message is not among the first [`MAX_MESSAGES`].
    others: Vec<usize>,
}

/// The reasons of the partitions so far, by code.
#[derive(Default)]
pub(in crate::stats) struct MergedReasons(BTreeMap<String, Group>);

impl MergedReasons {
    /// Adds the `reasons` of the partition `index`. Partitions must be added in the order of their indexes.
    pub(in crate::stats) fn add(&mut self, index: usize, reasons: &Value) {
        for reason in reasons.as_array().into_iter().flatten() {
            let Some(code) = reason["code"].as_str() else { continue };
            let Some(message) = reason["message"].as_str() else { continue };

            let Group { by_message, others } = self.0.entry(code.to_owned()).or_default();
            match by_message.iter().position(|known| known.message == message) {
                Some(found) => by_message[found].indexes.push(index),
                None if by_message.len() < MAX_MESSAGES => {
                    by_message.push(SameMessage { message: message.to_owned(), indexes: vec![index] });
                }
                None => others.push(index),
            }
        }
    }

    pub(in crate::stats) fn into_json(self) -> Value {
        let mut merged = Vec::new();
        for (code, Group { mut by_message, others }) in self.0 {
            if !others.is_empty() {
                let message =
                    "The same reason, with other details in each partition's statistics.".to_owned();
                by_message.push(SameMessage { message, indexes: others });
            }

            for SameMessage { message, indexes } in by_message {
                let message = format!("{}: {message}", name_partitions(&indexes));
                merged.push(json!({ "code": code, "message": message }));
            }
        }
        Value::Array(merged)
    }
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
        partitions[1] = Value::Null;
        partitions[2] = json!([reason("b", "0.")]);

        let others = "Each of partitions 5, 6, 7, 8, 9, 10, 11, 12 and 987 more: The same reason, with other details \
                      in each partition's statistics.";
        let expected = json!([
            reason("a", "Each of partitions 0, 3, 4, 5, 6, 7, 8, 9 and 990 more: Same."),
            reason("b", "Each of partitions 0 and 2: 0."),
            reason("b", "Partition 3: 3."),
            reason("b", "Partition 4: 4."),
            reason("b", others),
        ]);
        let mut merged = MergedReasons::default();
        for (index, reasons) in partitions.iter().enumerate() {
            merged.add(index, reasons);
        }
        assert_eq!(merged.into_json(), expected);
    }
}
