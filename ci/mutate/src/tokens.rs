//! Splits Rust code into tokens.

use std::ops::Range;

use rustc_lexer::TokenKind;

/// An identifier, a literal or one character of punctuation.
pub(crate) struct Token<'a> {
    pub(crate) text: &'a str,
    /// The token's bytes in the source.
    pub(crate) span: Range<usize>,
}

/// Returns the tokens of `source`, without comments and whitespace.
pub(crate) fn tokenize(source: &str) -> Vec<Token<'_>> {
    let mut end = 0;
    rustc_lexer::tokenize(source)
        .filter_map(|token| {
            let span = end..end + token.len;
            end = span.end;
            match token.kind {
                TokenKind::Whitespace | TokenKind::LineComment | TokenKind::BlockComment { .. } => None,
                _ => Some(Token { text: &source[span.clone()], span }),
            }
        })
        .collect()
}
