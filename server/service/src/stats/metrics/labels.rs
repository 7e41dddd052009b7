//! Renders the labels of samples.

use crate::stats::{ServerSnapshot, TopicSnapshot};

/// Renders a set of labels, with its braces and the space before the value.
pub(super) fn labelled(labels: &[(&str, &str)]) -> String {
    let mut text =
        String::with_capacity(labels.iter().map(|(name, value)| name.len() + value.len() + 6).sum());
    for (name, value) in labels {
        text.extend([if text.is_empty() { "{" } else { "," }, name, "=\""]);
        for character in value.chars() {
            match character {
                '\\' | '"' => text.extend(['\\', character]),
                '\n' => text.push_str("\\n"),
                _ => text.push(character),
            }
        }
        text.push('"');
    }
    text + "} "
}

/// Renders the labels of `topic`, followed by `extra`.
pub(super) fn topic_labels(server: &ServerSnapshot, topic: &TopicSnapshot, extra: &[(&str, &str)]) -> String {
    let (name, partition) = if !server.settings.splits_partitions {
        (topic.name.to_string(), None)
    } else if let Some((parent, index)) = topic.name.parent() {
        (parent.to_string(), Some(index.to_string()))
    } else {
        (topic.name.to_string(), Some("-1".to_owned()))
    };

    let common = [("cluster", &*server.cluster), ("namespace", &topic.name.namespace), ("topic", &name)];
    let partition = partition.as_deref().map(|index| ("partition", index));
    labelled(&[&common[..], partition.as_slice(), extra].concat())
}
