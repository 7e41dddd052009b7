//! JSON text as Pulsar's parsers accept it.

/// Removes white space and comments outside strings, and keeps everything else in order.
///
/// A space remains between two adjacent words, so that invalid JSON stays invalid.
pub fn compact(text: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(text.len());
    let (mut rest, mut is_after_gap) = (text, false);
    while let Some(&first) = rest.first() {
        let gap = match rest {
            [b' ' | b'\t' | b'\r' | b'\n', ..] => Some(1),
            [b'/', b'/', ..] => Some(rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len())),
            [b'/', b'*', body @ ..] => match body.windows(2).position(|pair| pair == b"*/") {
                Some(end) => Some(end + 4),
                None => return [&output, rest].concat(),
            },
            _ => None,
        };
        let (token, after) = rest.split_at(gap.unwrap_or_else(|| token_length(rest)));
        if gap.is_none() {
            if is_after_gap
                && first.is_ascii_alphanumeric()
                && output.last().is_some_and(u8::is_ascii_alphanumeric)
            {
                output.push(b' ');
            }
            output.extend_from_slice(token);
        }
        (rest, is_after_gap) = (after, gap.is_some());
    }
    output
}

/// Returns the length of the string at the start of `text`, or 1 if there is none.
fn token_length(text: &[u8]) -> usize {
    let mut index = 1;
    while text[0] == b'"' && index < text.len() {
        match text[index] {
            b'"' => return index + 1,
            b'\\' => index += 2,
            _ => index += 1,
        }
    }
    index.min(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_white_space_and_comments_are_removed() {
        for (text, expected) in [
            ("{ \"b\" : 1, // one\n \"a\": /* two */ [ ] }", r#"{"b":1,"a":[]}"#),
            (r#"[ "a // \" /* b */ \\" , 2 ]"#, r#"["a // \" /* b */ \\",2]"#),
            ("[1  2]", "[1 2]"),
            ("1 /* open", "1/* open"),
            ("\"open\\", "\"open\\"),
        ] {
            assert_eq!(String::from_utf8(compact(text.as_bytes())).unwrap(), expected);
        }
    }
}
